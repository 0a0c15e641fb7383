"""A backfill does not wait for a second node, and none of its results is served without one."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable
from typing import Any

import pytest

from nodegate.relay.cache import backlog, reports, state, unconfirmed
from support import until
from support.dataplane.cache_rig import (
    TOKEN,
    CacheRig,
    ChainNode,
    block,
    get_logs,
    is_cached,
    rpc,
    without_deadlines,
)
from support.dataplane.policy_rig import BEHIND
from support.dataplane.valkey import cache_server

pytestmark = pytest.mark.scenario

POLICY = f"{BEHIND}[budget]\nper_10s = 10000000\nper_1m = 10000000\n"

BLOCKS = [block(number) for number in range(1, 301)]
SAMPLED = 22
"""Of those: the first 16, and six later ones."""


@pytest.fixture(autouse=True)
def _one_backfill(monkeypatch: pytest.MonkeyPatch) -> None:
    """No pause ends it, however busy the machine is, until a test calls `end_backfill`."""
    without_deadlines(monkeypatch)
    monkeypatch.setattr(backlog, "CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(unconfirmed, "QUIET_SECONDS", 3600.0)


@pytest.fixture(params=["disk", "server"])
async def rig(request: pytest.FixtureRequest) -> AsyncIterator[CacheRig]:
    if request.param == "disk":
        async with CacheRig(POLICY) as found:
            yield found
    else:
        with cache_server() as (url, _):
            async with CacheRig(POLICY, url=url) as found:
                yield found


async def end_backfill(rig: CacheRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unconfirmed, "QUIET_SECONDS", 0.0)
    markers = unconfirmed.Markers(state.cache_directory(rig.state))
    await until(lambda: not markers.pools(), what="all entries are confirmed")


async def backfill(rig: CacheRig, requests: Iterable[Any]) -> list[Any]:
    await rig.driver.cache.purge()
    return [(await rig.post(each)).json for each in requests]


def calls_at(*nodes: ChainNode, method: str = "eth_getBlockByNumber") -> int:
    """Apart from the lookups of anchors."""
    return sum(
        call["method"] == method and call["params"][-1] is not False for node in nodes for call in node.calls
    )


async def test_the_second_node_gets_a_sample_at_once_and_the_rest_afterwards(
    rig: CacheRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = [await rig.chain_node(name) for name in ("one", "two")]
    expected = ChainNode().respond(BLOCKS)
    assert await backfill(rig, BLOCKS) == expected
    await until(lambda: calls_at(*nodes) == len(BLOCKS) + SAMPLED, what="the sample is confirmed")
    await rig.restart()
    assert calls_at(*nodes) == len(BLOCKS) + SAMPLED
    await end_backfill(rig, monkeypatch)
    assert await backfill(rig, BLOCKS) == expected
    assert [calls_at(node) for node in nodes] == [len(BLOCKS)] * 2

    async def has_only_confirmed_entries() -> bool:
        figures = await rig.cache.figures()
        return figures is not None and sum(count for count, _ in figures.sizes.values()) == len(BLOCKS)

    await until(has_only_confirmed_entries, what="the unconfirmed entries are deleted")


@pytest.mark.parametrize("combines", [False, True])
async def test_the_next_read_is_the_second_nodes_call(
    combines: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unconfirmed.Sample, "takes", lambda *_: False)
    batch = [rpc("eth_getBalance", TOKEN, hex(number), id=number) for number in range(1, 40)]
    async with CacheRig(POLICY, combine_log_ranges=combines) as rig:
        nodes = [await rig.chain_node(name) for name in ("one", "two")]
        for request in (block(7), get_logs(1, 9), batch):
            assert [await is_cached(rig, request) for _ in range(3)] == [False, True, True]
        assert [len(node.calls) for node in nodes] == [2 + len(batch)] * 2
        assert [len(node.requests) for node in rig.nodes] == [3, 3]


async def test_readers_of_one_entry_share_the_second_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unconfirmed.Sample, "takes", lambda *_: False)
    async with CacheRig(POLICY) as rig:
        nodes = [await rig.chain_node(name) for name in ("one", "two")]
        responses = await asyncio.gather(*(rig.post(block(7), f"192.0.2.{host}") for host in range(1, 9)))
        assert [each.json for each in responses] == [ChainNode().respond(block(7))] * 8
        assert calls_at(*nodes) == 2


@pytest.mark.parametrize("is_read_first", [False, True])
async def test_a_wrong_result_is_never_served(is_read_first: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unconfirmed.Sample, "takes", lambda *_: False)
    call = rpc("eth_getBalance", TOKEN, "0x7")
    async with CacheRig(POLICY) as rig:
        nodes = [await rig.chain_node(name) for name in ("one", "two")]
        for node in nodes:
            node.faults["eth_getBalance"] = lambda _: "0x1"
        assert (await rig.post(call)).json["result"] == "0x1"
        for node in nodes:
            node.faults = {}
        if not is_read_first:
            await end_backfill(rig, monkeypatch)
        assert await backfill(rig, [call]) == [ChainNode().respond(call)]
        assert len(reports.take(state.cache_directory(rig.state), reports.Dispute)) == 1


async def test_an_unconfirmed_block_is_not_served_when_one_node_is_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Such a pool serves the blocks that it has stored on one node's word, but those have passed the hash checks."""
    monkeypatch.setattr(unconfirmed.Sample, "takes", lambda *_: False)
    async with CacheRig(POLICY) as rig:
        nodes = {name: await rig.chain_node(name) for name in ("one", "two")}
        await rig.post(block(7))
        await rig.agree(unverified=[name for name, node in nodes.items() if not node.calls])
        assert not await is_cached(rig, block(7))


def test_a_pause_starts_a_new_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unconfirmed, "QUIET_SECONDS", 1.0)
    sample = unconfirmed.Sample()
    taken = [sample.takes("main", "eth_call", step / 100) for step in range(10_000)]
    assert all(taken[: unconfirmed.FIRST_RESULTS])
    assert math.isclose(sum(taken) / len(taken), 0.02, abs_tol=0.005)
    assert sample.takes("main", "eth_getLogs", 100.0)
    assert not sample.takes("main", "eth_call", 100.0)
    assert sample.takes("main", "eth_call", 101.0)
