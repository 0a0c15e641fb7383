"""Reading HAProxy's client tables when they are large."""

from __future__ import annotations

import pytest

from nodegate.haproxy.config.firewall.counters import CLIENTS
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support.dataplane.dataplane_support import call
from support.dataplane.policy_rig import BEHIND, PolicyRig

pytestmark = pytest.mark.scenario

TIPS = call("getTransactionsToApprove", depth=3)


async def test_of_many_clients_only_the_wanted_ones_are_read() -> None:
    async with PolicyRig(BEHIND) as rig:
        await rig.serve()
        firewall = rig.driver.firewall
        idle = [f"iri|10.0.{number // 256}.{number % 256}" for number in range(5000)]
        commands = [wire.set_table(CLIENTS, key, {"http_req_cnt": 1}) for key in idle]
        await RuntimeSocket(rig.driver.paths.runtime_socket).send(commands)
        for _ in range(3):
            await rig.ask(by="192.0.2.1")
        await rig.ask(by="192.0.2.2")
        for _ in range(2):
            await rig.ask(TIPS, by="192.0.2.3")
        counted = await firewall.tables()
        assert (counted.clients, counted.client_count) == ((), 5003)
        ranked = await firewall.tables(top=1, also=["10.0.0.7", "10.9.9.9"])
        requests = {row.client: row.requests for row in ranked.clients}
        assert requests == {"192.0.2.1": 3, "192.0.2.3": 2, "10.0.0.7": 1}
        assert ranked.client_count == 5003
