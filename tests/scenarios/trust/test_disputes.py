"""When the cache sees two nodes differ, the wrong one loses those reads until it is repaired, and the operator is told."""

from __future__ import annotations

import json
from typing import Any

import aiohttp
import pytest

from nodegate.model.lanes import BLOCKS_LANE, RECEIPTS_LANE
from support import until
from support.dataplane.cache_rig import CacheRig, block, get_logs, is_cached, rpc, without_deadlines
from support.gateway import Gateway
from support.nodes.hashed_chain import HashedChain, HashedNode, truncated

pytestmark = pytest.mark.scenario

GAP = range(110, 180)


async def call(gateway: Gateway, client: int, request: object) -> Any:
    async with (
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(f"127.0.1.{client}", 0))) as session,
        session.post(gateway.url, json=request) as response,
    ):
        document = await response.json()
    assert "result" in document, document
    return document["result"]


async def alerts(gateway: Gateway) -> str:
    firing = (await gateway.api("GET", "/api/v1/alerts"))["alerts"]
    return " ".join(each["text"] for each in firing if each["rule"] == "pool-doubt")


async def test_a_single_nodes_truncated_block_is_not_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)
    true = HashedChain(7).blocks[7]
    async with CacheRig() as rig:
        node = await rig.chain_node()
        node.faults["eth_getBlockByNumber"] = lambda _: truncated(true)
        for _ in range(2):
            assert not await is_cached(rig, block(7))
        node.faults["eth_getBlockByNumber"] = lambda _: true
        await rig.until_stored(block(7))
        assert json.loads((await rig.post(block(7))).body)["result"] == true


async def test_one_of_two_nodes_has_a_gap_in_its_logs_and_blocks() -> None:
    chain = HashedChain(400)
    faults = {
        "eth_getLogs": lambda logs: [each for each in logs if int(each["blockNumber"], 16) not in GAP],
        **dict.fromkeys(
            ("eth_getBlockByNumber", "eth_getBlockByHash"),
            lambda each: truncated(each) if int(each["number"], 16) in GAP else each,
        ),
    }
    async with (
        HashedNode("good", chain) as good,
        HashedNode("damaged", chain, **faults) as damaged,
        Gateway([good, damaged]) as gateway,
    ):

        async def is_avoided() -> bool:
            for request in (get_logs(110, 111), block(110)):
                await call(gateway, 1, request)
            servers = (await gateway.api("GET", "/api/v1/nodes/good"))["servers"]
            return {BLOCKS_LANE, RECEIPTS_LANE} <= {each["backend"].partition(":")[2] for each in servers}

        await gateway.until_serving("good", "damaged")
        await until(is_avoided, every=0.5)
        assert "damaged: its result of eth_get" in await until(lambda: alerts(gateway), every=0.2)

        await gateway.restart()
        await gateway.until_serving("good", "damaged")
        await gateway.until_history("good", lane=RECEIPTS_LANE)
        for height in GAP[-10:]:
            true = chain.blocks[height]
            assert len(await call(gateway, height, get_logs(height, height))) == 2
            assert await call(gateway, height, block(height)) == true
            assert len(await call(gateway, height, rpc("eth_getLogs", {"blockHash": true["hash"]}))) == 2
            assert await call(gateway, height, rpc("eth_getBlockByHash", true["hash"], True)) == true

        damaged.faults.clear()
        for lane in (BLOCKS_LANE, RECEIPTS_LANE):
            await gateway.until_history("good", "damaged", lane=lane)

        async def is_resolved() -> bool:
            return not await alerts(gateway)

        await until(is_resolved, every=0.2)
