"""Hedged reads, and the response times behind them, in a real HAProxy."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import PoolView
from support import until
from support.dataplane.dataplane_support import Node
from support.dataplane.rpc_nodes import ADDRESS, NONCE, RpcPool, rpc, rpc_pool

pytestmark = pytest.mark.scenario

CHECK_SECONDS = 2.0
"""When a request without a timer is hedged."""

BATCH = [rpc("eth_getTransactionCount", ADDRESS, "latest", call_id=number) for number in range(50)]


async def learn(pool: RpcPool, document: object = NONCE, **headers: Any) -> None:
    """Make the latency of such requests known."""
    for _ in range(12):
        await pool.call(document, **headers)
    pool.reset()


@asynccontextmanager
async def stalled(node: Node) -> AsyncIterator[None]:
    node.gate.clear()
    try:
        yield
    finally:
        node.gate.set()


async def is_hedged(pool: RpcPool, document: object = NONCE, wait: float = CHECK_SECONDS + 0.5) -> bool:
    """Whether a request reaches a second node while its own stalls for `wait` seconds. It must succeed either way."""
    pool.reset()
    async with stalled(pool.nodes[0]):
        call = asyncio.create_task(pool.call(document))
        await until(lambda: pool.reached[0])
        await asyncio.wait([call], timeout=wait)
    assert "error" not in str(await call)
    return sum(pool.reached) > 1


async def is_hedged_within(pool: RpcPool, document: object = NONCE, seconds: float = CHECK_SECONDS) -> bool:
    """Whether a request is hedged that early. A busy machine can prolong the stall, so a later hedge does not count."""
    began = time.monotonic()
    return await is_hedged(pool, document, wait=0.7 * seconds) and time.monotonic() - began < seconds


async def test_a_read_is_hedged_by_its_methods_latency_and_sooner_once_nodes_stall() -> None:
    async with rpc_pool() as pool:
        await learn(pool)
        assert await is_hedged(pool, wait=30)
        assert (pool.reached[0], sum(pool.reached)) == (1, 2)
        # Only a timer acts before the check.
        await until(lambda: is_hedged_within(pool), what="a timer hedges a read")
        # Timers delay no response. If they did, the hedge delay would soon have grown beyond the check.
        await learn(pool)
        await until(lambda: is_hedged_within(pool), what="a timer hedges a read")
        # Nothing is known of batches of this size, so this one may honestly be slow.
        assert not await is_hedged(pool, BATCH)
        await learn(pool, BATCH)
        assert await is_hedged(pool, BATCH, wait=30)
        # That was more than the budget holds.
        assert not await is_hedged(pool)
        assert "Lua" not in pool.rig.driver.paths.log.read_text()


async def test_a_method_that_is_always_slow_is_not_hedged() -> None:
    async with rpc_pool() as pool:
        await learn(pool)
        assert await is_hedged(pool, wait=30)
        slow = rpc("eth_getTransactionByHash", "0x" + "ab" * 32)
        async with stalled(pool.nodes[0]):
            calls = asyncio.gather(*(pool.call(slow, Cache_Control="no-cache") for _ in range(10)))
            await until(lambda: pool.reached[0] >= 11)
            await asyncio.sleep(1)
        await calls
        assert not await is_hedged_within(pool, slow, 1.0)


async def test_no_read_is_hedged_in_a_busy_pool_or_after_its_clients_transaction() -> None:
    async with rpc_pool("[classes.read]\nconcurrency = 4\n", size=2) as pool:
        await learn(pool)
        await learn(pool, Cache_Control="no-cache")
        assert await is_hedged(pool, wait=30)
        pool.reset()
        async with stalled(pool.nodes[0]), stalled(pool.nodes[1]):
            # These fill the lane, and are not hedged themselves because their latency is unknown.
            others = asyncio.gather(
                *(pool.call(rpc("net_listening"), by=f"198.51.100.{n}") for n in range(4))
            )
            await until(lambda: sum(pool.reached) == 4)
            call = asyncio.create_task(pool.call(NONCE))
            await asyncio.wait([call], timeout=CHECK_SECONDS + 0.5)
        await asyncio.gather(others, call)
        assert sum(pool.reached) == 5

        await pool.call(rpc("eth_sendRawTransaction", "0x02" + "ab" * 60))
        assert not await is_hedged(pool)


async def test_no_timer_hedges_at_a_providers_cost_or_to_a_node_with_another_head() -> None:
    async with rpc_pool() as pool:
        driver = pool.rig.driver
        view = PoolView(pool="main", height=1)
        head = rpc("eth_blockNumber")
        await learn(pool)
        await learn(pool, head, Cache_Control="no-cache")
        assert await is_hedged(pool, wait=30)
        await driver.set_pools({"main": PoolSnapshot(view=view, level=False, paid=False, affine=True)})
        assert not await is_hedged_within(pool, head, 1.0)
        await driver.set_pools({"main": PoolSnapshot(view=view, level=True, paid=True, affine=True)})
        assert not await is_hedged_within(pool, seconds=1.0)


async def test_each_client_has_one_vote_on_its_nodes_latency() -> None:
    async with rpc_pool(size=1) as pool:
        (node,) = pool.nodes
        await learn(pool)
        await learn(pool, by="192.0.2.2")
        for _ in range(5):
            pool.reset()
            async with stalled(node):
                calls = asyncio.gather(*(pool.call(NONCE) for _ in range(3)))
                await until(lambda: pool.reached[0] == 3)
                await asyncio.sleep(0.4)  # the node's latency
            await calls
        votes = (await pool.rig.driver.running()).votes[node.name]["read"]
        assert (len(votes.delays), votes.clients) == (1, 2)


async def test_one_long_heavy_call_is_a_vote_that_fast_reads_do_not_undo() -> None:
    async with rpc_pool(size=1) as pool:
        (node,) = pool.nodes
        heavy = rpc("eth_estimateGas", {"to": ADDRESS})
        await learn(pool, heavy, by="192.0.2.2")
        async with stalled(node):
            call = asyncio.create_task(pool.call(heavy))
            await until(lambda: pool.reached[0])
            await asyncio.sleep(3)  # the node's latency
        await call
        await learn(pool)
        votes = (await pool.rig.driver.running()).votes[node.name]["heavy"]
        assert (sum(delay > 2 for delay in votes.delays), votes.clients) == (1, 2)


async def test_a_client_that_has_just_written_stays_when_its_node_is_deprioritised() -> None:
    async with rpc_pool() as pool:
        await pool.call(rpc("eth_sendRawTransaction", "0x02" + "ab" * 60))
        others = [f"198.51.100.{number}" for number in range(30)]
        (reply,) = await RuntimeSocket(pool.rig.driver.paths.runtime_socket).send(
            [f"set weight pool_main/{pool.nodes[0].name} 1"]
        )
        assert not reply.strip()
        pool.reset()
        await pool.call(rpc("eth_getTransactionCount", ADDRESS, "pending"))
        assert pool.reached == [1, 0, 0]
        for client in others:
            await pool.call(NONCE, by=client)
        assert pool.reached[0] <= 3
