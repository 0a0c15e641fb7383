"""An idle gateway spares its nodes, but still notices a dead one, and checks as before once it has clients."""

from __future__ import annotations

import pytest

from nodegate.health.activity import BUSY_AFTER_CHANGE
from nodegate.lab.evm.rpc_provider import LabProvider
from support import TEST_TIMEOUT, until
from support.gateway import Gateway, quick_lab, unharmed

pytestmark = pytest.mark.scenario

BALANCE = b'{"jsonrpc":"2.0","id":1,"method":"eth_getBalance","params":["0x%040x","pending"]}' % 1


async def test_an_idle_pool_is_checked_less_until_a_request_arrives() -> None:
    async with quick_lab() as lab:
        first, second = await lab.start(2, "evm")
        async with LabProvider(first.url) as counted, Gateway([second]) as gateway:
            record = {"id": "counted", "kind": "evm", "url": counted.url, "ownership": "own"}
            await gateway.api("POST", "/api/v1/nodes", record)
            await gateway.until_serving("counted", second.id)
            version = (await gateway.nodes())["counted"]["software_version"]

            async def are_ten_probes_brief() -> bool:
                before = counted.calls.copy()
                await until(lambda: counted.calls["eth_chainId"] >= before["eth_chainId"] + 10)
                return (counted.calls - before).keys() == {"eth_chainId", "eth_getBlockByNumber"}

            await until(
                are_ten_probes_brief, what="the pool is idle", within=BUSY_AFTER_CHANGE + TEST_TIMEOUT
            )
            assert (await gateway.nodes())["counted"]["software_version"] == version is not None

            before = counted.calls.copy()
            load = gateway.load(bodies=[BALANCE], expect=b"result")
            await load.start()
            await until(lambda: (counted.calls - before)["eth_syncing"] >= 3, what="probes are full again")
            unharmed(await load.stop())

            await until(are_ten_probes_brief, what="the pool is idle again")
            await lab.fault(second.id, "refuse")
            await gateway.until_out(second.id)
