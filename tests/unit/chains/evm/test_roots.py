"""What may be stored on one node's word, and who is wrong when nodes differ."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from eth_utils import keccak

from nodegate.chains.evm.cache_proofs import MAX_FAILURES, Part
from nodegate.kinds.differences import differences_of
from nodegate.relay.cache.evidence import Query, block_query
from nodegate.trust.rulings import Ruling, settle
from support.nodes.hashed_chain import HashedChain, HashedNode, truncated

CHAIN = HashedChain(3)
FULL = block_query(2, is_full=True)
HASHES = block_query(2, is_full=False)
RECEIPTS = Query(method="eth_getBlockReceipts", params=["0x2"])
LOGS = Query(method="eth_getLogs", params=[{"fromBlock": "0x1", "toBlock": "0x2"}])
BALANCE = Query(method="eth_getBalance", params=["0x" + "11" * 20, "0x2"])

Fault = Callable[[Any], Any]


def intact(result: Any) -> Any:
    return result


def shortened(items: list[Any]) -> list[Any]:
    return items[:-1]


def hashed_differently(block: dict[str, Any]) -> dict[str, Any]:
    return {**block, "transactionsRoot": "0x" + "77" * 32}


def with_deposit(block: dict[str, Any]) -> dict[str, Any]:
    if isinstance(block["transactions"][0], dict):
        block["transactions"][0]["type"] = "0x7e"
    return block


def node_with(query: Query, fault: Fault) -> HashedNode:
    return HashedNode("node", CHAIN, **{query.method: fault})


async def accepts(checks: Part, query: Query, node: HashedNode) -> bool:
    return await checks.accepts(query.method, 2, await node.fetch(query), node.fetch)


@pytest.mark.parametrize(("query", "fault"), [(FULL, truncated), (HASHES, truncated), (RECEIPTS, shortened)])
async def test_an_incomplete_result_is_refused_from_the_start_and_for_good(
    query: Query, fault: Fault
) -> None:
    checks = Part()
    assert not await accepts(checks, query, node_with(query, fault))
    assert await accepts(checks, query, node_with(query, intact))
    for _ in range(MAX_FAILURES + 1):
        assert not await accepts(checks, query, node_with(query, fault))


@pytest.mark.parametrize("fault", [hashed_differently, with_deposit])
async def test_another_kind_of_chain_keeps_its_caching_and_soon_costs_no_further_calls(fault: Fault) -> None:
    checks = Part()
    node = node_with(HASHES, fault)
    for _ in range(2 * MAX_FAILURES):
        assert await accepts(checks, HASHES, node)
    assert len(node.calls) == 3 * MAX_FAILURES


async def test_an_empty_block_does_not_show_that_a_chain_has_ethereums_roots() -> None:
    empty = {"transactions": [], "transactionsRoot": "0x" + keccak(b"\x80").hex()}
    checks = Part()
    assert await accepts(checks, FULL, node_with(FULL, lambda block: block | empty))
    assert await accepts(checks, FULL, node_with(FULL, hashed_differently))


async def ruling_on(query: Query, *nodes: HashedNode, chain: str = "1") -> Ruling | None:
    named = dict(zip("abc", nodes, strict=False))
    results = {name: await node.fetch(query) for name, node in named.items()}
    return await settle(
        query, 2, results, {name: node.fetch for name, node in named.items()}, differences_of("evm", chain)
    )


@pytest.mark.parametrize(
    ("query", "faults", "wrong"),
    [
        (FULL, (truncated, intact), "a"),
        (HASHES, (truncated, truncated, intact), "ab"),
        (RECEIPTS, (intact, shortened), "b"),
        (LOGS, (intact, shortened), "b"),
        (LOGS, (lambda _: [], intact, lambda _: []), "ac"),
        (LOGS, (intact, lambda logs: [{**each, "data": "0x01"} for each in logs]), "b"),
        (LOGS, (intact, lambda logs: logs * 2), ""),
        (BALANCE, (intact, lambda _: "0x0", intact), "b"),
        (BALANCE, (intact, lambda _: "0x0"), ""),
        (BALANCE, (intact, lambda _: "0x0", lambda _: "0x0"), ""),  # two pruned nodes
        (FULL, (hashed_differently, lambda block: truncated(hashed_differently(block))), ""),
    ],
)
async def test_a_root_decides_before_the_majority_does(
    query: Query, faults: tuple[Fault, ...], wrong: str
) -> None:
    ruling = await ruling_on(query, *(node_with(query, fault) for fault in faults))
    assert ruling is not None
    assert ruling.wrong == set(wrong)


async def test_the_root_convicts_a_node_that_has_lost_the_receipts_too() -> None:
    lacking = HashedNode("node", CHAIN, eth_getLogs=shortened, eth_getBlockReceipts=shortened)
    assert await ruling_on(LOGS, lacking, node_with(LOGS, intact)) == Ruling(
        frozenset("a"), "the block's receipts"
    )


async def test_a_node_that_ignores_the_filter_convicts_nobody() -> None:
    query = Query(method=LOGS.method, params=[{**LOGS.params[0], "address": "0x" + "11" * 20}])
    assert await ruling_on(query, node_with(query, lambda _: []), node_with(query, intact)) == Ruling()


async def test_a_difference_in_format_is_no_dispute() -> None:
    padded = node_with(FULL, lambda block: {**block, "difficulty": "0x00"})
    assert await ruling_on(FULL, padded, node_with(FULL, intact), node_with(FULL, intact)) is None


def without(name: str) -> Fault:
    return lambda items: [{key: value for key, value in each.items() if key != name} for each in items]


def with_state_roots(receipts: list[Any]) -> list[Any]:
    return [{**each, "root": "0x" + "07" * 32} for each in without("status")(receipts)]


@pytest.mark.parametrize("fault", [with_state_roots, without("cumulativeGasUsed"), without("logsBloom")])
@pytest.mark.parametrize("others", [1, 2])
async def test_a_copy_that_lacks_a_hashed_field_proves_nothing(fault: Fault, others: int) -> None:
    for rare, common in ((fault, intact), (intact, fault)):
        nodes = [node_with(RECEIPTS, each) for each in (rare, *[common] * others)]
        assert await ruling_on(RECEIPTS, *nodes) is None


async def test_a_copy_that_lacks_a_field_does_not_break_a_tie_in_it() -> None:
    def from_(sender: str) -> Fault:
        return lambda receipts: [{**each, "from": sender} for each in receipts]

    nodes = [node_with(RECEIPTS, each) for each in (intact, from_("0x01"), from_("0x02"))]
    assert await ruling_on(RECEIPTS, *nodes) == Ruling()


@pytest.mark.parametrize(
    ("chain", "ruling"), [("137", None), ("1", Ruling(frozenset("a"), "the block's hashes"))]
)
async def test_only_on_polygon_may_a_header_have_another_miner(chain: str, ruling: Ruling | None) -> None:
    erigon = node_with(FULL, lambda block: {**block, "miner": "0x" + "51" * 20})
    assert await ruling_on(FULL, erigon, node_with(FULL, intact), chain=chain) == ruling


@pytest.mark.parametrize(("chain", "wrong"), [("137", ""), ("1", "a")])
async def test_only_on_polygon_may_a_node_lack_the_majoritys_system_logs(chain: str, wrong: str) -> None:
    def with_system_log(logs: list[Any]) -> list[Any]:
        return [*logs, {**logs[-1], "address": "0x" + "10" * 20}]

    nodes = [node_with(LOGS, each) for each in (intact, with_system_log, with_system_log)]
    assert (await ruling_on(LOGS, *nodes, chain=chain)).wrong == set(wrong)
