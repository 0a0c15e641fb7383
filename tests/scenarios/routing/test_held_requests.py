"""The executor gets log ranges, recent blocks and batches of chain data, but they depend on it for nothing else."""

from __future__ import annotations

import asyncio

import pytest

from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.config.relay.held import MAX_IN_RELAY
from nodegate.model import Heights, PoolView
from nodegate.relay.memory.budget import Reservation
from support import until
from support.dataplane.dataplane_support import CutOff, http
from support.dataplane.rpc_nodes import MISSING, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

BLOCKS = [rpc("eth_getBlockByNumber", hex(height), False, call_id=height) for height in (1, 2)]
BLOCK = {"result": {"extraData": "0x" + "1" * 40_000}}
CORRECT = responding(BLOCK)


async def assert_is_served(pool: RpcPool) -> None:
    assert [each.get("result") for each in await pool.call(BLOCKS)] == [BLOCK["result"]] * 2


async def test_an_error_after_a_large_block_fails_over() -> None:
    async with rpc_pool() as pool:
        pool.reset(responding(lambda call: BLOCK if call["id"] == 1 else MISSING), CORRECT, CORRECT)
        await assert_is_served(pool)
        assert (pool.reached[0], sum(pool.reached)) == (1, 2)


@pytest.mark.parametrize(
    "call",
    [
        rpc("eth_getBlockByNumber", "latest", True),
        rpc("eth_getBlockByNumber", "0x3e7", False),
        rpc("eth_getBlockReceipts", "0x3e7"),
    ],
)
async def test_a_recent_block_that_breaks_off_late_comes_from_another_node(call: dict[str, object]) -> None:
    async with rpc_pool() as pool:
        driver = pool.rig.driver
        await driver.set_heights({"main": Heights(head=1000)})
        await driver.set_pools({"main": PoolSnapshot(view=PoolView(pool="main", height=1000), level=True)})
        pool.reset(responding(BLOCK, lambda body: CutOff(http(body)[:-100])), CORRECT, CORRECT)
        response = await pool.rig.ask(encoded(call))
        assert response.json["result"] == BLOCK["result"]
        assert not {"x-nodegate-tried", "x-nodegate-answered", "x-nodegate-logged"} & set(response.headers)
        assert pool.reached[0] == 1

        await pool.rig.stop_relay()
        pool.reset(CORRECT, CORRECT, CORRECT)
        assert (await pool.call(call, Cache_Control="no-cache"))["result"] == BLOCK["result"]


async def test_an_error_after_a_large_block_fails_over_in_a_batch_that_the_head_cache_could_serve() -> None:
    calls = [rpc("eth_getBlockByNumber", "latest", False, call_id=1), rpc("eth_blockNumber", call_id=2)]
    async with rpc_pool() as pool:
        driver = pool.rig.driver
        await driver.set_heights({"main": Heights(head=1000)})
        await driver.set_pools({"main": PoolSnapshot(view=PoolView(pool="main", height=1000), level=True)})
        pool.reset(responding(lambda call: BLOCK if call["id"] == 1 else MISSING), CORRECT, CORRECT)
        response = await pool.rig.ask(encoded(calls))
        assert [each.get("result") for each in response.json] == [BLOCK["result"]] * 2
        assert (response.headers["x-cache"], pool.reached[0]) == ("miss", 1)


async def test_it_is_served_while_the_relay_is_full_or_down(monkeypatch: pytest.MonkeyPatch) -> None:
    async with rpc_pool(size=1) as pool:
        pool.reset(CORRECT)
        monkeypatch.setattr(Reservation, "try_grow", lambda *_: False)
        await assert_is_served(pool)
        await pool.rig.stop_relay()
        await assert_is_served(pool)


@pytest.mark.parametrize(("limit", "count"), [("max_concurrent = 4\n", 4), ("", MAX_IN_RELAY + 6)])
async def test_the_relay_does_not_reduce_a_clients_concurrency(limit: str, count: int) -> None:
    async with rpc_pool(f"{limit}[classes.read]\nconcurrency = 100\n", size=1) as pool:
        pool.reset(CORRECT)
        pool.nodes[0].gate.clear()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(count):
                tasks.create_task(assert_is_served(pool))
            await until(lambda: pool.reached[0] == count, what="all requests are at the node")
            pool.nodes[0].gate.set()


async def test_only_the_executor_repeats_its_request_and_the_rescue_counts_once() -> None:
    async with rpc_pool() as pool:
        rig = pool.rig
        await rig.last_line()
        earlier = len(rig.lines())
        pool.reset(responding(MISSING), CORRECT, CORRECT)
        await assert_is_served(pool)
        assert (pool.reached[0], sum(pool.reached)) == (1, 2)

        await until(lambda: len(rig.lines()) == earlier + 2, what="each attempt has its line")
        first, second = sorted(rig.lines()[earlier:], key=lambda line: line["node"] != pool.nodes[0].name)
        assert first["id"] == second["id"]
        assert first["tried"] == second["tried"] == f"{pool.nodes[0].name}=missing"
        assert (first["retries"], second["retries"]) == ("0", "0")
        assert (first["cost"] > 0, second["cost"]) == (True, 0)

        driver = rig.driver
        calls, _, rescues, _ = await driver.outcomes.take((await driver.running()).routing)
        faults = [(each.confirmed, each.count) for each in calls if each.outcome == "missing"]
        assert sorted(faults) == [(False, 1), (True, 1)]
        assert [each.count for each in rescues] == [1]
