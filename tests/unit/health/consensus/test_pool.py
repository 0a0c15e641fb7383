"""Whole rounds against the lab's nodes, in simulated time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from nodegate.chains.evm.data_checks import EvmChecks
from nodegate.health.consensus.history import History
from nodegate.health.consensus.pool import PoolState
from nodegate.health.consensus.schedule import MAX_ROUND_NODES
from nodegate.lab.evm.habits import Habit
from nodegate.model import (
    Check,
    Instant,
    Provider,
    Seconds,
)
from support.daemon.consensus import Pool


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["fork", "no-logs", "wrong-state", "false-finality"])
@pytest.mark.parametrize("block_time", [0.25, 1.0, 2.0, 12.0])
@pytest.mark.parametrize("offset", [0.0, 1.25, 3.5])
def test_one_bad_node_of_three_is_out_within_ten_seconds_or_three_blocks(
    kind: str, block_time: float, offset: float
) -> None:
    pool = Pool(block_time=block_time)
    pool.run(12 + offset)
    pool.fault(kind, "n1")
    assert pool.run(60, until=lambda: pool.ejected) <= max(9, 3 * block_time)
    assert pool.consensus.verified == {"n0", "n2"}
    pool.run(15)
    assert pool.ejected == pool.ever_ejected == pool.consensus.mismatches.keys() == {"n1"}
    pool.fault(None, "n1")
    pool.run(30, until=lambda: not pool.ejected)
    assert pool.consensus.verified == pool.lab.keys()


@pytest.mark.parametrize("depth", [1, 2, 3])
def test_with_slow_blocks_and_no_finality_a_fork_is_out_at_once_only_if_it_is_three_blocks_deep(
    depth: int,
) -> None:
    pool = Pool(block_time=600.0)
    head = pool.lab["n0"].height(pool.now)
    is_forked = False

    def block(name: str, params: list[Any]) -> object:
        if params[0] in {"safe", "finalized"}:
            return None
        found = pool.usual_result(name, "eth_getBlockByNumber", params)
        if is_forked and name == "n1" and int(found["number"], 16) > head - depth:
            return found | {"hash": found["hash"][:-8] + "f" * 8}
        return found

    pool.replace_method("eth_getBlockByNumber", block)
    pool.run(10)
    is_forked = True
    pool.run(10)
    assert pool.ejected == ({"n1"} if depth == 3 else set())


@settings(max_examples=40, deadline=None)
@given(
    delays=st.lists(st.floats(0, 5), min_size=2, max_size=5),
    block_time=st.sampled_from([1.0, 2.0, 12.0]),
    reorgs=st.lists(st.tuples(st.floats(0.5, 12), st.integers(1, 6)), min_size=1, max_size=5),
)
@example(delays=[2.0, 2.0, 0.0], block_time=1.0, reorgs=[(2.0, 2), (2.0, 3), (1.0, 5)])
@example(delays=[4.5, 0.0, 0.0, 4.0], block_time=1.0, reorgs=[(3.5, 1), (1.0, 5)])  # a tie comes first
@example(delays=[5.0, 0.0, 0.0], block_time=12.0, reorgs=[(9.8, 4), (1.85, 3)])  # late, at the same height
@example(delays=[5.0, 1.94, 0.0, 5.0, 5.0], block_time=12.0, reorgs=[(9.0, 6), (5.49, 4)])  # early
@example(  # the leading node has another reorg during a tie
    delays=[0.0, 5.0, 1.05, 5.0, 1.19], block_time=2.0, reorgs=[(4.2, 5), (2.28, 4), (2.74, 2), (1.98, 5)]
)
def test_reorgs_that_reach_the_nodes_seconds_apart_eject_no_node(
    delays: list[float], block_time: float, reorgs: list[tuple[float, int]]
) -> None:
    pool = Pool(len(delays), block_time)
    for node, delay in zip(pool.lab.values(), delays, strict=True):
        node.delay = Seconds(delay)
    pool.run(5)
    identity = pool.consensus.identity
    for pause, depth in reorgs:
        pool.chain.reorg(depth, pool.now)
        pool.run(pause)
    pool.run(20)
    assert not pool.ever_ejected
    assert (pool.consensus.verified, pool.consensus.identity) == (pool.lab.keys(), identity)


def test_a_wrong_majority_wins_until_it_is_corrected() -> None:
    pool = Pool()
    pool.fault("fork", "n0", "n1")
    pool.run(20)
    assert pool.ejected == {"n2"}
    pool.fault(None, "n0")
    pool.run(20)
    assert pool.ejected == {"n1"}


@pytest.mark.parametrize("broken", [("n0",), ("n0", "n1")])
def test_a_node_with_the_receipt_wins_against_any_number_without(broken: tuple[str, ...]) -> None:
    pool = Pool(len(broken) + 1)
    pool.fault("no-logs", *broken)
    pool.run(20)
    assert pool.ejected == set(broken)


def with_bloom(bits: int) -> Callable[[Any], Any]:
    return lambda block: block and {**block, "logsBloom": f"0x{2**bits - 1:0512x}"}


def test_the_bloom_shows_that_a_majority_returns_too_few_logs() -> None:
    pool = Pool()
    pool.override("eth_getBlockByNumber", with_bloom(40), *pool.lab)
    pool.override("eth_getLogs", lambda logs: logs[:1], "n0", "n1")
    pool.run(20)
    assert pool.ejected == {"n0", "n1"}
    assert pool.consensus.mismatches["n0"][0].text.startswith("missing logs: block 19,000,")


def test_a_single_node_is_checked_against_its_own_bloom_and_never_ejected() -> None:
    pool = Pool(1)
    pool.override("eth_getBlockByNumber", with_bloom(40), "n0")
    pool.run(10)
    assert pool.consensus.verified == {"n0"}
    pool.override("eth_getLogs", lambda logs: [], "n0")
    pool.run(10)
    (mismatch,) = pool.consensus.mismatches["n0"]
    assert (mismatch.check, mismatch.decided, pool.ever_ejected) == (Check.LOGS, False, set())


@pytest.mark.parametrize("kind", ["fork", "wrong-state"])
def test_two_nodes_that_disagree_are_both_disputed_and_neither_is_ejected(kind: str) -> None:
    pool = Pool(2)
    pool.run(5)
    pool.fault(kind, "n0")
    pool.run(20)
    assert (pool.consensus.mismatches.keys(), pool.ever_ejected, pool.consensus.verified) == (
        {"n0", "n1"},
        set(),
        set(),
    )
    pool.fault(None, "n0")
    pool.run(10)
    assert pool.consensus.verified == {"n0", "n1"}


def test_an_ejected_node_neither_causes_a_tie_nor_defines_the_chain_alone() -> None:
    pool = Pool()
    pool.run(5)
    identity = pool.consensus.identity
    pool.fault("fork", "n0")
    for name in ("n1", "n2"):
        pool.run(20)
        pool.silent.add(name)
        pool.run(150)
        assert (pool.consensus.mismatches.keys(), pool.consensus.identity) == ({"n0"}, identity)


def test_a_slow_log_index_ejects_no_node() -> None:
    pool = Pool(block_time=1.0)
    newest = lambda: pool.chain.height(Instant(pool.now - 2.5))  # noqa: E731
    pool.override(
        "eth_getLogs", lambda logs: [log for log in logs if int(log["blockNumber"], 16) <= newest()], "n0"
    )
    pool.run(120)
    assert not pool.ever_ejected


def test_a_node_that_flaps_stays_out_longer_each_time() -> None:
    pool = Pool()
    waits = []
    for _ in range(5):
        pool.fault("wrong-state", "n0")
        pool.run(20, until=lambda: pool.ejected)
        pool.fault(None, "n0")
        waits.append(pool.run(600, until=lambda: not pool.ejected))
    assert waits == sorted(set(waits))
    assert waits[0] <= 10
    assert waits[-1] > 60


def test_errors_and_malformed_results_are_not_mismatches() -> None:
    pool = Pool()
    failing = dict.fromkeys(
        ("eth_getLogs", "eth_getBalance", "eth_getTransactionReceipt"), lambda *_: {"error": "x" * 10**6}
    )
    pool.lab["n0"].habit = Habit("fails", failing)
    pool.override("eth_getBlockByNumber", lambda block: block and {**block, "hash": ["odd"]}, "n1")
    pool.run(12)
    assert not pool.consensus.mismatches


def test_in_a_large_pool_a_round_is_bounded_forks_go_first_and_every_node_gets_its_turn() -> None:
    pool = Pool(250, tick=1.0)
    pool.run(1)
    assert len(pool.calls) == MAX_ROUND_NODES
    pool.fault("fork", "n5", "n240")
    pool.fault("no-logs", "n249")
    assert pool.run(30, until=lambda: pool.ejected >= {"n5", "n240"}) <= 9
    pool.run(30, until=lambda: "n249" in pool.ejected)
    assert pool.ever_ejected == {"n5", "n240", "n249"}


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["fork", "no-logs", "wrong-state"])
def test_in_a_large_pool_a_bad_node_with_clients_is_out_as_soon_as_in_a_small_one(kind: str) -> None:
    pool = Pool(300, tick=1.0)
    pool.run(1)
    pool.with_clients = frozenset(f"n{number}" for number in range(270, 300))
    pool.run(9)
    pool.fault(kind, "n299")
    assert pool.run(30, until=lambda: pool.ejected) <= 10
    pool.fault("wrong-state", "n150")
    pool.run(60, until=lambda: "n150" in pool.ejected)
    assert pool.ever_ejected == {"n299", "n150"}


@pytest.mark.sampled
@pytest.mark.parametrize("quota", [300, 1_000_000])
def test_checks_take_about_a_hundredth_of_a_quota_also_during_a_fork(quota: int) -> None:
    pool = Pool(tick=120.0, block_time=120.0)
    pool.nodes["n2"] = replace(pool.nodes["n2"], provider=Provider(requests_per_day=quota))
    pool.fault("fork", "n0")
    pool.run(86_400)
    assert pool.calls["n2"] <= max(0.01 * quota, 30)


def test_a_paid_provider_breaks_a_tie_between_two_own_nodes() -> None:
    pool = Pool()
    pool.nodes["n2"] = replace(pool.nodes["n2"], provider=Provider(price=Decimal(10)))
    pool.run(60)
    assert pool.calls["n2"] <= 30 < pool.calls["n1"]
    pool.fault("fork", "n0")
    assert pool.run(60, until=lambda: pool.ejected) <= 9
    pool.run(60)
    assert pool.consensus.mismatches.keys() == {"n0"}


def test_finalized_is_the_majoritys_and_never_goes_back() -> None:
    pool = Pool()
    pool.fault("false-finality", "n0")
    pool.run(20)
    before = pool.consensus.finalized
    assert before is not None
    assert before.height <= pool.chain.height(pool.now) - 64
    assert before.hash == pool.chain.hash_of(before.height)
    for node in pool.lab.values():
        node.delay = Seconds(30)
    pool.run(10)
    assert pool.consensus.finalized == before


def test_a_chain_without_the_tag_is_final_at_a_depth() -> None:
    pool = Pool()
    for node in pool.lab.values():
        node._call = (
            lambda call, now, usual=node._call: usual(  # type: ignore[method-assign, misc]
                {**call, "params": ["unknown"]} if call["params"][:1] in (["safe"], ["finalized"]) else call,
                now,
            )
        )
    pool.run(10)
    head = pool.consensus.head
    finalized = pool.consensus.finalized
    assert head is not None
    assert finalized is not None
    assert 10 <= head.height - finalized.height <= 11


@pytest.mark.parametrize("restart", [False, True])
def test_the_identity_changes_only_when_a_finalized_block_is_replaced(restart: bool) -> None:
    pool = Pool()
    other_gateway = Pool()
    other_gateway.run(5)
    pool.run(5)
    first = pool.consensus.identity
    assert first is not None
    assert first == other_gateway.consensus.identity
    for depth, changes in ((50, False), (90, True)):
        pool.chain.reorg(depth, pool.now)
        if restart:
            old = pool.state.history
            pool.checked.checks = EvmChecks()
            pool.checked.state = PoolState(
                history=History(identity=old.identity, origin=old.origin, finalized=old.finalized)
            )
            assert pool.consensus.identity is None
        pool.run(12)
        assert pool.consensus.identity is not None
        assert (pool.consensus.identity != first) is changes
    assert not pool.ever_ejected


def test_a_chain_that_returns_to_an_earlier_block_gets_a_new_identity_and_finality() -> None:
    pool = Pool(1)
    pool.fault("lie", "n0")
    pool.run(10)
    before = pool.consensus
    pool.fault(None, "n0")
    pool.run(10, until=lambda: pool.consensus.identity is None)
    assert pool.consensus.finalized is None
    pool.run(20)
    assert pool.consensus.identity not in {None, before.identity}
    assert pool.consensus.finalized is not None
    assert pool.consensus.finalized.height < pool.chain.height(pool.now)


def test_a_recheck_of_state_reads_no_earlier_logs_and_is_repeated_at_once_if_it_is_spoilt() -> None:
    pool = Pool()
    pool.run(10)
    pool.fault("wrong-state", "n0")
    pool.run(10, until=lambda: pool.state.disputes.pending)
    usual = pool.lab["n0"].habit
    busy = {"eth_getBalance": lambda *_: {"error": {"code": -32002, "message": "request timed out"}}}
    pool.lab["n0"].habit = Habit("busy", busy)
    pool.run(10, until=lambda: pool.checked.checks.spot.is_recheck)
    assert pool.checked.checks.spot.indexed is None
    assert not pool.ejected
    pool.lab["n0"].habit = usual
    assert pool.run(10, until=lambda: pool.ejected) < 2
