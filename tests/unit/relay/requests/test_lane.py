"""Requests to the nodes of a lane by their picks."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from unittest.mock import Mock

from aiohttp import web

from nodegate.haproxy.config.retries.failover import NO_SUCH_NODE
from nodegate.haproxy.contract.decision import Decision, internal_call_line
from nodegate.haproxy.contract.headers import CLIENT, CLIENT_NETWORK, ID, PICK, ROUTE
from nodegate.relay.http.client import Client
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.sender import Sender
from nodegate.relay.requests.validators.lane import NO_NODE, Lane

LOG_FIELDS = '"key":"-","method":"publish","class":"write","lane":"write","cost":1'


async def lane_of_one_node(request: web.BaseRequest) -> web.Response:
    """Responds as an HAProxy of 0.5.0 does, which names no nodes."""
    _, index = request.headers[PICK].split()
    return web.Response() if index == "0" else web.Response(status=NO_SUCH_NODE, headers={PICK: "1"})


async def test_a_request_for_a_node_that_has_left_the_lane_gets_503_and_not_haproxys_404() -> None:
    decision = Decision.parse(
        f"{internal_call_line('publish', timeout=1000)}\n\n{LOG_FIELDS}\n192.0.2.1\nnode\n"
    )
    headers = {CLIENT: "192.0.2.1", CLIENT_NETWORK: "192.0.2.1", ID: "1", ROUTE: "main/0/beacon"}
    runner = web.ServerRunner(web.Server(lane_of_one_node))
    await runner.setup()
    with tempfile.TemporaryDirectory() as directory, MemoryBudget().reserve("client") as reservation:
        await web.UnixSite(runner, f"{directory}/calls").start()
        gateway = Client(Path(directory, "calls"))
        lane = Lane(gateway, Sender(gateway, Mock(headers=headers, raw_path="/"), reservation), decision)
        (pick,) = await lane.picks()
        present = await lane.send(pick, "POST", "/")
        absent = await lane.send("0 1", "POST", "/")
        gateway.close()
        await runner.cleanup()
    assert (present.status, absent.status) == (200, 503)
    assert json.loads(absent.body)["message"] == NO_NODE
