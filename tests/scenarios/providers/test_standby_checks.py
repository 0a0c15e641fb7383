"""The gateway's own calls to a provider: it is rarely checked on standby, and its bill shows them apart."""

from __future__ import annotations

import re

import pytest
from aiohttp import ClientSession

from nodegate.lab.evm.rpc_provider import LabProvider
from nodegate.model import Node
from support import until
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario


async def until_probed(node: LabProvider, times: int) -> None:
    """Only full probes ask whether the node is syncing."""
    wanted = node.calls["eth_syncing"] + times
    await until(lambda: node.calls["eth_syncing"] >= wanted, what=f"{times} more probes")


async def test_a_provider_is_spared_only_while_it_is_on_standby() -> None:
    async with quick_lab() as lab:
        first, second = await lab.start(2, "evm")
        async with (
            LabProvider(first.url) as own,
            LabProvider(second.url) as provider,
            Gateway([Node(id="own", url=own.url, kind="evm")]) as gateway,
        ):
            await gateway.until_serving("own")
            record = {"id": "provider", "kind": "evm", "url": provider.url, "tier": 2}
            await gateway.api("POST", "/api/v1/nodes", record)
            await gateway.until_node(
                "provider", lambda row: row["standby"] and row["first_log"] is not None, "has been checked"
            )
            await until_probed(own, 10)
            before = provider.calls.total()
            await until_probed(own, 20)
            assert provider.calls.total() - before < 40, "20 full probes take 120 calls"

            await lab.fault(first.id, "refuse")
            await until_probed(provider, 5)


async def test_the_gateways_own_calls_are_counted_apart_from_those_of_clients() -> None:
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "evm")
        async with LabProvider(node.url) as provider, Gateway() as gateway, ClientSession() as session:
            record = {"id": "paid", "kind": "evm", "url": provider.url, "provider": {"price": "50"}}
            await gateway.api("POST", "/api/v1/nodes", record)
            await gateway.until_serving("paid")
            provider.calls.clear()  # of the checks before the node was added
            async with session.ws_connect(gateway.url) as socket:
                await socket.send_json(
                    {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": ["logs", {}]}
                )
                for _ in range(10):
                    await socket.receive_json()
            for number in range(7):
                params = [f"0x{number:040x}", "pending"]
                call = {"jsonrpc": "2.0", "id": 1, "method": "eth_getTransactionCount", "params": params}
                async with session.post(
                    gateway.url, json=call, headers={"x-nodegate-own-call": "1"}
                ) as response:
                    assert "result" in await response.json()

            assert provider.calls["eth_getLogs"] > 0
            calls = provider.calls.total()
            row = await gateway.until_node(
                "paid",
                lambda row: (
                    row["usage"]["this_month"] >= calls and row["usage"]["clients"]["this_month"] == 7
                ),
                "has counted all calls",
            )
            assert row["usage"]["own"]["this_month"] == row["usage"]["this_month"] - 7
            said = await gateway.cli("nodes", "show", "paid")
            assert re.search(r"clients' calls +7 today, 7 this month", said.out)
