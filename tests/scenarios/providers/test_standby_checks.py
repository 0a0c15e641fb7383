"""A provider with only a key is rarely checked on standby, and like any node once it serves."""

from __future__ import annotations

import pytest

from nodegate.common.model import Node
from nodegate.tools.lab.rpc_provider import LabProvider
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
