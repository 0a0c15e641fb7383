"""Calls that take long: they fail over like quick ones, and leave a node that hangs."""

from __future__ import annotations

import asyncio

import pytest

from nodegate.model import ChangeKind, FleetHealth, Instant, NodeHealth, Status
from support import until
from support.dataplane.dataplane_support import Node, resting
from support.dataplane.rpc_nodes import ADDRESS, MISSING, NONCE, RpcPool, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

LONGER_THAN_A_HEDGE = 2.3
"""Seconds. The main lane checks its waiting requests after two."""


def eth_call(size: int = 4) -> dict:
    return rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * size}, "latest")


async def reached(pool: RpcPool, count: int) -> list[Node]:
    await until(lambda: sum(pool.reached) >= count, what=f"nodes have got {count} requests")
    return [node for node in pool.nodes if node.requests]


async def declare_hung(pool: RpcPool, *nodes: Node) -> None:
    """What a reconciliation does about nodes whose probes time out."""
    names = {node.name for node in nodes}
    servers = [resting(each) for each in pool.rig.wanted.values() if each.name in names]
    await pool.rig.do(ChangeKind.SET_STATE, *servers)
    health = {
        name: NodeHealth(node_id=name, status=Status.DOWN, since=Instant(0.0), rules=("timeout",))
        for name in names
    }
    driver = pool.rig.driver
    routing = (await driver.running()).routing
    await driver.streams.run(routing, FleetHealth(nodes=health), pool.rig.shape, Instant(1.0))


async def test_a_nodes_error_is_retried_however_long_the_node_has_taken() -> None:
    async with rpc_pool() as pool:
        pool.reset(responding(MISSING))
        pool.nodes[0].gate.clear()
        call = asyncio.create_task(pool.call(eth_call()))
        assert await reached(pool, 1) == pool.nodes[:1]
        await asyncio.sleep(LONGER_THAN_A_HEDGE)
        pool.nodes[0].gate.set()
        assert (await call)["result"] == "0x1"
        assert sum(pool.reached) == 2


async def test_so_is_the_error_of_a_plain_read_that_haproxy_no_longer_inspects() -> None:
    async with rpc_pool() as pool:
        pool.reset(responding(MISSING))
        pool.nodes[0].gate.clear()
        call = asyncio.create_task(pool.call(NONCE))  # no latency is known yet, so it is not hedged
        assert await reached(pool, 1) == pool.nodes[:1]
        await asyncio.sleep(LONGER_THAN_A_HEDGE)
        pool.nodes[0].gate.set()
        assert (await call)["result"] == "0x1"
        line = await pool.rig.last_line()
        assert (line["tried"], line["verdict"]) == (f"{pool.nodes[0].name}=missing", "served")
        assert [node.name for node in await reached(pool, 2)] == [line["node"], line["resent_to"]]
        outcomes = ("missing", "confirmed-missing", "ok")
        assert await pool.counts() == {f"{each} {NONCE['method']}": 1 for each in outcomes}


@pytest.mark.parametrize(("size", "waited"), [(4, LONGER_THAN_A_HEDGE), (20_000, 0)])
async def test_a_call_leaves_a_hung_node_whenever_the_hang_is_found(size: int, waited: float) -> None:
    async with rpc_pool() as pool:
        pool.nodes[0].gate.clear()
        call = asyncio.create_task(pool.call(eth_call(size)))
        assert await reached(pool, 1) == pool.nodes[:1]
        await asyncio.sleep(waited)
        await declare_hung(pool, pool.nodes[0])
        assert (await call)["result"] == "0x1"
        assert sum(pool.reached) == 2


async def test_a_retried_call_leaves_a_hung_node_but_only_one() -> None:
    async with rpc_pool(size=4) as pool:
        pool.reset(responding(MISSING))
        for node in pool.nodes[1:]:
            node.gate.clear()
        call = asyncio.create_task(pool.call(eth_call()))
        _, second = await reached(pool, 2)
        await declare_hung(pool, second)
        (third,) = (node for node in await reached(pool, 3) if node not in (pool.nodes[0], second))
        await declare_hung(pool, second, third)
        third.gate.set()
        assert (await call)["result"] == "0x1"
        assert sum(pool.reached) == 3
