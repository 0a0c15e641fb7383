"""Subscriptions keep up with a chain whose blocks come faster than its node can respond."""

from __future__ import annotations

import asyncio

import aiohttp
import pytest

from nodegate.lab.evm.node import LOGS_PER_BLOCK
from support import TEST_TIMEOUT
from support.gateway import Gateway, quick_lab
from support.links import Internet
from support.nodes.distant import distant
from support.nodes.rebased_pool import rpc

pytestmark = pytest.mark.scenario

BLOCKS = 100


async def test_a_log_stream_from_a_distant_node_is_complete_and_does_not_fall_behind(net: Internet) -> None:
    async with (
        quick_lab(interval=0.1) as lab,
        distant(net, await lab.add("evm", name="own"), rtt=0.3) as node,
        Gateway(toml=node.table) as gateway,
        aiohttp.ClientSession() as session,
        session.ws_connect(gateway.url) as socket,
        asyncio.timeout(TEST_TIMEOUT),
    ):
        await socket.send_json(rpc("eth_subscribe", "logs", {}))
        assert "result" in await socket.receive_json()
        logs = [(await socket.receive_json())["params"]["result"] for _ in range(BLOCKS * LOGS_PER_BLOCK)]
        head = node.server.simulated.height(lab.now())
    heights = [int(log["blockNumber"], 16) for log in logs]
    assert heights == [heights[0] + index // LOGS_PER_BLOCK for index in range(len(logs))]
    assert head - heights[-1] < BLOCKS  # one block at a time, it would be at least twice that
