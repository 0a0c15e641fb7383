"""Differences between correct nodes eject none of them. Whole rounds, in simulated time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from nodegate.chains.evm import checks as evm
from nodegate.chains.evm.blooms import bloom_of, entries_of
from nodegate.health.consensus.doubts import FINALITY_GRACE
from nodegate.lab.evm.node import logs_of
from nodegate.model import Check, Evidence, Instant, Reading, Seconds
from support.daemon.consensus import Pool
from support.daemon.volunteers import with_owners

SYSTEM_ADDRESS = "0x" + "10" * 20

BLOOMS: dict[str, Callable[[int], int]] = {
    "exact": lambda height: bloom_of(entries_of(logs_of(height, ""))),
    "zero": lambda height: 0,
    "saturated": lambda height: 2**2048 - 1,
}


def pool_with(bloom: str, size: int = 3, block_time: float = 2.0) -> Pool:
    def with_bloom(block: Any) -> Any:
        return block and {**block, "logsBloom": f"0x{BLOOMS[bloom](int(block['number'], 16)):0512x}"}

    pool = Pool(size, block_time, tick=1.0)
    pool.override("eth_getBlockByNumber", with_bloom, *pool.lab)
    return pool


def with_system_log(logs: list[Any]) -> list[Any]:
    return [*logs, {**logs[0], "address": SYSTEM_ADDRESS}] if logs else []


@pytest.mark.parametrize("bloom", BLOOMS)
@pytest.mark.parametrize("size", [2, 3])
def test_a_node_with_more_logs_than_its_peers_raises_a_doubt_and_stays_verified(
    bloom: str, size: int
) -> None:
    pool = pool_with(bloom, size)
    pool.override("eth_getLogs", with_system_log, "n0")
    pool.run(30)
    assert (pool.ever_ejected, pool.consensus.verified) == (set(), pool.lab.keys())
    assert pool.consensus.doubts["n0"][0].startswith("different logs: block 19,000,")
    assert pool.consensus.outvoted.keys() == ({"n0"} if size == 3 else set())


def test_a_node_that_hides_logs_outside_the_bloom_is_not_ejected() -> None:
    pool = pool_with("exact")
    pool.override("eth_getLogs", with_system_log, "n0", "n1")
    pool.run(30)
    assert (pool.ever_ejected, pool.consensus.doubts.keys()) == (set(), {"n2"})


@pytest.mark.parametrize("bloom", BLOOMS)
def test_a_node_that_drops_one_log_is_out_within_ten_seconds(bloom: str) -> None:
    pool = pool_with(bloom)
    pool.run(10)
    pool.override("eth_getLogs", lambda logs: logs[:-1], "n0")
    pool.run(10)
    assert pool.ever_ejected == {"n0"}


@pytest.mark.sampled
@pytest.mark.parametrize("bloom", BLOOMS)
@pytest.mark.parametrize("delays", [(8, 0, 0), (8, 8, 0), (30, 25, 20)])
def test_late_indexes_eject_no_node(bloom: str, delays: tuple[int, ...]) -> None:
    pool = pool_with(bloom)

    def indexed(delay: int) -> Callable[[Any], Any]:
        def change(logs: Any) -> Any:
            newest = pool.chain.height(Instant(pool.now - delay))
            return [log for log in logs if int(log["blockNumber"], 16) <= newest]

        return change

    for name, delay in zip(pool.lab, delays, strict=True):
        pool.override("eth_getLogs", indexed(delay), name)
    pool.run(70)
    assert not pool.ever_ejected


def test_a_peers_system_logs_do_not_make_a_late_index_look_lost() -> None:
    pool = pool_with("exact", size=2)
    pool.override("eth_getLogs", with_system_log, "n1")
    pool.run(30)
    last = pool.chain.height(pool.now)
    pool.override(
        "eth_getLogs", lambda logs: [log for log in logs if int(log["blockNumber"], 16) <= last], "n0"
    )
    pool.run(14)
    assert pool.consensus.verified == {"n1"}
    assert not pool.ever_ejected


@pytest.mark.parametrize(("new_blocks", "calls"), [(0, 5), (1, 9)])
def test_a_spot_check_reuses_the_head_of_its_round_unless_that_has_moved(new_blocks: int, calls: int) -> None:
    pool = pool_with("exact")
    pool.run(10)
    node = pool.nodes["n0"]
    assert pool.checked.checks.spot is not None
    assert pool.checked.checks.spot.heads.keys() == pool.nodes.keys()
    spot = replace(pool.checked.checks.spot, heads={"n0": pool.ask(node, evm.blocks(node, ())).head})
    for _ in range(new_blocks):
        pool.chain.extend(pool.now)
    pool.calls.clear()

    latest = pool.ask(node, evm.data(node, Reading(height=None), spot))[Check.STATE].latest

    assert pool.calls["n0"] == calls
    assert latest is not None
    assert latest.head.height == spot.heads["n0"].height + new_blocks


def test_a_recheck_during_which_the_node_replaces_the_block_proves_nothing() -> None:
    pool = pool_with("exact")
    pool.run(10)
    assert pool.checked.checks.spot is not None
    recheck = replace(pool.checked.checks.spot, is_recheck=True)

    def evidence() -> dict[Check, Evidence]:
        return pool.ask(pool.nodes["n0"], evm.data(pool.nodes["n0"], Reading(height=None), recheck))

    assert evidence().keys() == {Check.LOGS, Check.RECEIPT, Check.STATE}
    pool.override("eth_getBlockByNumber", lambda block: {**block, "hash": "0x" + "ee" * 32}, "n0")
    assert evidence() == {}


def test_a_wrong_node_is_out_within_ten_seconds_although_rounds_meet_heights_without_a_block() -> None:
    pool = pool_with("exact", block_time=1.0)
    pool.run(10)
    last = pool.chain.height(pool.now)

    def block(name: str, params: list[Any]) -> Any:
        is_null_round = params[0].startswith("0x") and int(params[0], 16) > last
        return None if is_null_round else pool.usual_result(name, "eth_getBlockByNumber", params)

    pool.replace_method("eth_getBlockByNumber", block)
    pool.run(3)
    pool.override("eth_getLogs", lambda _: [], "n0")
    pool.run(10)
    assert pool.ever_ejected == {"n0"}


@pytest.mark.parametrize("absence", [8, 60])
def test_a_node_that_returns_gets_time_to_index_the_blocks_that_it_has_missed(absence: int) -> None:
    pool = pool_with("exact", block_time=1.0)
    pool.run(10)
    last_indexed = pool.chain.height(pool.now)
    pool.silent.add("n0")
    pool.run(absence)

    def without_new_blocks(logs: Any) -> Any:
        return [log for log in logs if int(log["blockNumber"], 16) <= last_indexed]

    pool.override("eth_getLogs", without_new_blocks, "n0")
    pool.silent.clear()
    pool.run(12)
    assert not pool.ever_ejected
    pool.run(12)
    assert pool.ever_ejected == {"n0"}


def test_a_lost_index_is_found_within_ten_seconds_although_its_node_has_missed_a_round() -> None:
    pool = pool_with("exact", block_time=1.0)
    pool.run(10)
    pool.silent.add("n0")
    pool.run(4)
    pool.override("eth_getLogs", lambda _: [], "n0")
    pool.silent.clear()
    pool.run(10)
    assert pool.ever_ejected == {"n0"}


@pytest.mark.parametrize("start", [10, 19])
def test_without_blooms_a_block_without_logs_does_not_excuse_a_lost_index(start: int) -> None:
    def has_logs(item: Any) -> bool:
        return int(item["blockNumber"], 16) % 4 != 0

    def without_some_logs(receipt: Any) -> Any:
        return receipt if not receipt or has_logs(receipt) else {**receipt, "logs": []}

    pool = pool_with("zero", block_time=1.0)
    pool.override("eth_getLogs", lambda logs: list(filter(has_logs, logs)), *pool.lab)
    pool.override("eth_getTransactionReceipt", without_some_logs, *pool.lab)
    pool.run(start)
    pool.override("eth_getLogs", lambda _: [], "n0")
    pool.run(10)
    assert pool.ever_ejected == {"n0"}


def test_a_node_whose_index_has_stopped_is_ejected() -> None:
    pool = pool_with("exact")
    pool.run(10)
    last = pool.chain.height(pool.now)
    pool.override(
        "eth_getLogs", lambda logs: [log for log in logs if int(log["blockNumber"], 16) <= last], "n0"
    )
    pool.run(25)
    assert pool.ever_ejected == {"n0"}


def with_changing_balances(pool: Pool, *, ignoring: tuple[str, ...], wrong: tuple[str, ...] = ()) -> None:
    """Every balance is the number of the block that a node reads."""

    def balance(name: str, params: list[Any]) -> str:
        is_latest = name in ignoring or params[1] == "latest"
        height = pool.lab[name].height(pool.now) if is_latest else int(params[1], 16)
        return hex(2 * height if name in wrong else height)

    pool.replace_method("eth_getBalance", balance)


@pytest.mark.parametrize("ignoring", [("n0",), ("n2",), ("n0", "n1"), ("n0", "n1", "n2")])
@pytest.mark.parametrize("block_time", [1.0, 12.0])
def test_ignoring_the_block_parameter_is_not_wrong_state(
    ignoring: tuple[str, ...], block_time: float
) -> None:
    pool = Pool(block_time=block_time, tick=1.0)
    pool.lab["n2"].delay = Seconds(1.5 * block_time)
    with_changing_balances(pool, ignoring=ignoring)
    pool.run(50, until=lambda: pool.state.disputes.open)
    assert not pool.state.disputes.open


@pytest.mark.parametrize("ignoring", [(), ("n0", "n1", "n2")])
def test_wrong_state_is_found_whether_or_not_the_chain_honours_the_block_parameter(
    ignoring: tuple[str, ...],
) -> None:
    pool = Pool(tick=1.0)
    with_changing_balances(pool, ignoring=ignoring, wrong=("n0",))
    pool.run(10)
    assert pool.ever_ejected == {"n0"}


def with_finalized(
    pool: Pool, heights: dict[str, int], tags: tuple[str, ...] = ("safe", "finalized")
) -> None:
    def block(name: str, params: list[Any]) -> Any:
        tag = hex(heights[name]) if params[0] in tags else params[0]
        return pool.usual_result(name, "eth_getBlockByNumber", [tag, False])

    pool.replace_method("eth_getBlockByNumber", block)


def test_balances_at_different_heads_of_one_height_do_not_contradict_each_other() -> None:
    pool = pool_with("exact", block_time=1.0)

    def block(name: str, params: list[Any]) -> Any:
        """The node n0 gets each block only after one that loses."""
        found = pool.usual_result(name, "eth_getBlockByNumber", params)
        if name == "n0" and found and int(found["number"], 16) == pool.chain.height(pool.now):
            return {**found, "hash": "0x" + found["number"][2:].rjust(64, "e")}
        return found

    pool.replace_method("eth_getBlockByNumber", block)
    with_changing_balances(pool, ignoring=tuple(pool.lab), wrong=("n0",))
    pool.run(30)
    assert not pool.ever_ejected


def test_a_jump_of_finality_that_nodes_see_minutes_apart_raises_no_doubt() -> None:
    pool = Pool(tick=4.0)
    head = pool.chain.height(pool.now)
    heights = dict.fromkeys(pool.lab, head - 2250)
    with_finalized(pool, heights)
    for name in pool.lab:
        pool.run(120)
        assert (pool.consensus.verified, pool.consensus.doubts) == (pool.lab.keys(), {})
        heights[name] = head - 450
    assert not pool.ever_ejected


def test_finality_that_stays_behind_raises_a_doubt_until_it_catches_up() -> None:
    pool = Pool(block_time=30.0, tick=30.0)
    head = pool.chain.height(pool.now)
    heights = {"n0": head - 2250, "n1": head - 450, "n2": head - 450}
    with_finalized(pool, heights)
    pool.run(FINALITY_GRACE + 60)
    assert (pool.ever_ejected, pool.consensus.doubts.keys()) == (set(), {"n0"})
    heights["n0"] = head - 450
    pool.run(30)
    assert not pool.consensus.doubts


@pytest.mark.parametrize("tag", ["safe", "finalized"])
@pytest.mark.parametrize(
    ("owners", "depths", "outvoted"),
    [
        ("---", (5000, 64, 64), {"n0"}),
        ("--", (5000, 64), {"n0"}),
        ("----", (5000, 5000, 64, 64), {"n0", "n1"}),
        ("---", (5000, 5000, 64), set()),  # n2 is the first to see a jump
        ("---", (96, 64, 64), set()),
        ("A-", (5000, 64), {"n0"}),
        ("ABC", (5000, 64, 64), {"n0"}),
        ("-AB", (5000, 64, 64), set()),  # owners do not overrule a trusted node
        ("ALL", (5000, 64, 64), set()),  # one owner confirms nothing
    ],
)
def test_a_node_is_outvoted_while_others_confirm_much_newer_finality(
    tag: str, owners: str, depths: tuple[int, ...], outvoted: set[str]
) -> None:
    pool = Pool(len(owners), tick=1.0)
    pool.nodes = with_owners(pool.nodes, owners)
    head = pool.chain.height(pool.now)
    heights = {name: head - depth for name, depth in zip(pool.lab, depths, strict=True)}
    with_finalized(pool, heights, (tag,))
    pool.run(3)
    assert not pool.consensus.outvoted
    pool.run(7)
    assert (pool.consensus.outvoted.keys(), pool.ever_ejected) == (outvoted, set())
    assert all(f"its {tag} block" in text for text in pool.consensus.outvoted.values())
    heights.update(dict.fromkeys(heights, head - 64))
    pool.run(3)
    assert not pool.consensus.outvoted


def test_a_node_whose_finality_stays_ahead_of_the_majority_is_outvoted() -> None:
    pool = Pool(block_time=30.0, tick=30.0)
    head = pool.chain.height(pool.now)
    with_finalized(pool, {"n0": head - 5, "n1": head - 450, "n2": head - 450})
    assert pool.run(FINALITY_GRACE + 60, until=lambda: pool.consensus.outvoted) >= FINALITY_GRACE
    assert pool.consensus.outvoted.keys() == {"n0"}


def test_on_an_idle_chain_a_node_may_be_the_first_to_finalize_the_head() -> None:
    pool = Pool(block_time=1000.0, tick=1.0)
    head = pool.chain.height(pool.now)
    with_finalized(pool, {"n0": head, "n1": head - 90, "n2": head - 90})
    pool.run(30)
    assert not pool.ever_ejected


def test_in_a_pool_of_two_the_node_that_calls_every_head_final_is_disputed() -> None:
    pool = Pool(2, tick=1.0)
    pool.fault("false-finality", "n0")
    pool.run(20)
    assert (pool.consensus.mismatches.keys(), pool.ever_ejected) == ({"n0"}, set())
    assert not pool.consensus.outvoted


def test_a_system_transaction_that_only_some_nodes_list_needs_no_receipt() -> None:
    pool = Pool(tick=1.0)
    pool.override("eth_getBlockByNumber", lambda block: block and {**block, "transactions": []}, "n1", "n2")
    pool.override("eth_getTransactionReceipt", lambda receipt: None, "n1", "n2")
    pool.run(30)
    assert not pool.ever_ejected


def test_blooms_of_blocks_for_which_no_node_has_logs_are_no_longer_trusted() -> None:
    pool = pool_with("exact")
    pool.run(10)
    assert not pool.checked.checks.has_stray_blooms
    pool.override("eth_getLogs", lambda logs: [], *pool.lab)
    pool.run(30)
    assert (pool.checked.checks.has_stray_blooms, pool.ever_ejected) == (True, set())


def test_a_system_transaction_that_a_volunteer_does_not_list_needs_no_receipt_from_it() -> None:
    pool = Pool(tick=1.0)
    pool.nodes = with_owners(pool.nodes, "--A")
    pool.override("eth_getBlockByNumber", lambda block: block and {**block, "transactions": []}, "n2")
    pool.override("eth_getTransactionReceipt", lambda receipt: None, "n2")
    pool.run(30)
    assert not pool.ever_ejected


@pytest.mark.parametrize(("change", "ejected"), [({}, set()), ({"cumulativeGasUsed": "0x1"}, {"n0"})])
def test_a_receipt_without_a_status_is_judged_by_its_other_fields(
    change: dict[str, str], ejected: set[str]
) -> None:
    pool = Pool(tick=1.0)
    pool.override(
        "eth_getTransactionReceipt", lambda receipt: receipt and receipt | change | {"status": None}, "n0"
    )
    pool.run(30)
    assert pool.ever_ejected == ejected
