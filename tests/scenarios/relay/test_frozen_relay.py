"""A relay that freezes is replaced, its requests end, and an alert fires."""

from __future__ import annotations

import asyncio

import aiohttp
import pytest

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from support import freeze, is_running, until
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario

NEW_FILTER = {"jsonrpc": "2.0", "id": 1, "method": "eth_newBlockFilter", "params": []}
SPLIT_BATCH = [
    {"jsonrpc": "2.0", "id": n, "method": "eth_getBalance", "params": [f"0x{n:040x}", "latest"]}
    for n in range(150)
]


async def test_a_frozen_relay_is_replaced_and_alerted_and_its_requests_end() -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as client:
        await lab.start(1, kind="evm")
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(lab.nodes[0].id)
            relay = RelayProcess(Paths(directory=gateway.state / "haproxy"), lambda: True)

            async def status_of(document: object) -> int:
                async with client.post(gateway.url, json=document) as response:
                    await response.json()
                    return response.status

            async def is_alerted() -> bool:
                return "relay-restarted" in (await gateway.cli("alerts", "list")).out

            assert await status_of(NEW_FILTER) == 200
            frozen = (await until(relay.state))["pid"]
            assert not await is_alerted()
            freeze(frozen)
            assert await asyncio.gather(status_of(NEW_FILTER), status_of(SPLIT_BATCH)) == [200, 502]
            await until(is_alerted, what="an alert fires")
            assert not is_running(frozen)
            assert await asyncio.gather(status_of(NEW_FILTER), status_of(SPLIT_BATCH)) == [200, 200]
