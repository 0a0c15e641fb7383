"""What an operator reads after a node has died."""

from __future__ import annotations

import re

import pytest

from nodegate.monitoring.telemetry.access_log import newest
from support.gateway import ONE_REQUEST, ROUND_ROBIN, Gateway, ids, quick_lab, unharmed

pytestmark = pytest.mark.scenario

SLOW_PROBES = ROUND_ROBIN.replace("interval = 0.25", "interval = 2.0")
"""So that a client's request finds the dead node before the probes do."""


async def test_a_refused_connection_is_attributed_to_its_node_by_status_and_why() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(3)
        async with Gateway(nodes, toml=SLOW_PROBES, trusted=True) as gateway:
            await gateway.until_serving(*ids(nodes))
            dead = nodes[0].id
            await lab.remove(dead)
            async with gateway.load(**ONE_REQUEST | {"connections": 6, "requests": 6}) as load:
                unharmed(await load.wait())
            await gateway.until_out(dead)
            await gateway.until_status(lambda status: status["failed_attempts"]["total"], "it is counted")
            retried = [line for line in newest(gateway.state) if line.retries]
            status = await gateway.cli("status")
            why = await gateway.cli("why", retried[0].id)
            assert re.search(rf"failed attempts +\d+ at {dead}", status.out)
            assert f"probably went to {dead}" in " ".join(why.out.split())
