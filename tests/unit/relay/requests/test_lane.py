"""Requests to the nodes of a lane by their picks."""

from __future__ import annotations

import asyncio
import base64
import json
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import Mock

import pytest
from aiohttp import web
from msgspec.structs import replace

from nodegate.haproxy.config.retries.failover import NO_SUCH_NODE
from nodegate.haproxy.contract import referrals
from nodegate.haproxy.contract.decision import Decision, internal_call_line
from nodegate.haproxy.contract.headers import CLIENT, CLIENT_NETWORK, DECISION, ID, PICK, ROUTE
from nodegate.haproxy.contract.referrals import RECORD_PATH, RecordText
from nodegate.relay.http.client import Client
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.fan_out.rest_broadcasts import RestBroadcasts
from nodegate.relay.requests.sending.chosen_nodes import Lanes, named_pick
from nodegate.relay.requests.sending.lane import NO_NODE, Lane
from nodegate.relay.requests.sending.sender import Sender
from support import until

LOG_FIELDS = '"key":"-","method":"publish","class":"write","lane":"write","cost":1'
READ = Decision.parse(f"{internal_call_line('publish', timeout=1000)}\n\n{LOG_FIELDS}\n192.0.2.1\nnode\n")
GONE, HANGS = 0, 1
"""In place of a status: the node has left the lane since it was listed, or never responds."""


@dataclass
class Haproxy:
    """Its nodes respond with their `statuses`. `calls` has the node and the cost of each."""

    statuses: dict[str, int]
    calls: list[tuple[str, int]] = field(default_factory=list)
    bill: Mock = field(default_factory=Mock)

    async def handle(self, request: web.BaseRequest) -> web.Response:
        names = " ".join(self.statuses)
        if request.path == RECORD_PATH:
            return web.Response(body=referrals.encode(RecordText(listing=names)))
        node = request.headers[PICK].partition("=")[2]
        if self.statuses[node] == GONE:
            return web.Response(status=NO_SUCH_NODE, headers={PICK: "0"})
        self.calls.append(
            (node, Decision.parse(base64.b64decode(request.headers[DECISION]).decode()).call.cost)
        )
        if self.statuses[node] == HANGS:
            await asyncio.Event().wait()
        return web.Response(status=self.statuses[node])

    @asynccontextmanager
    async def running(self) -> AsyncIterator[tuple[Lanes, Sender]]:
        headers = {CLIENT: "192.0.2.1", CLIENT_NETWORK: "192.0.2.1", ID: "1", ROUTE: "main/0/beacon"}
        runner = web.ServerRunner(web.Server(self.handle, handler_cancellation=True))
        await runner.setup()
        with tempfile.TemporaryDirectory() as directory, MemoryBudget().reserve("client") as reservation:
            socket = Path(directory, "calls")
            await web.UnixSite(runner, str(socket)).start()
            gateway = Client(socket)
            lanes = Lanes(socket)
            request = Mock(headers=headers, raw_path="/", method="POST")
            try:
                yield lanes, Sender(gateway, request, reservation, bill=self.bill)
            finally:
                gateway.close()
                await lanes.close()
                await runner.cleanup()


async def test_a_lane_is_listed() -> None:
    async with Haproxy({"a": 200, "b": 200}).running() as (lanes, sender):
        assert await Lane(lanes, sender, READ).picks() == [named_pick("a"), named_pick("b")]


async def test_a_request_for_a_node_that_has_left_the_lane_gets_503_and_the_next_one_is_charged() -> None:
    haproxy = Haproxy({"a": GONE, "b": 200, "c": 200})
    async with haproxy.running() as (lanes, sender):
        lane = Lane(lanes, sender, READ)
        responses = [await lane.send(pick, "GET", "/") for pick in await lane.picks()]
        lane.settle()
    assert [each.status for each in responses] == [503, 200, 200]
    assert json.loads(responses[0].body)["message"] == NO_NODE
    assert haproxy.calls == [("b", 1), ("c", 0)]
    haproxy.bill.replace.assert_not_called()


async def test_a_request_is_billed_although_its_charged_call_has_lost_the_race() -> None:
    haproxy = Haproxy({"a": HANGS, "b": 200})
    async with haproxy.running() as (lanes, sender):
        lane = Lane(lanes, sender, READ)
        slow = asyncio.create_task(lane.send(named_pick("a"), "GET", "/"))
        await until(lambda: haproxy.calls, what="the first node has the call")
        await lane.send(named_pick("b"), "GET", "/")
        slow.cancel()
        await asyncio.wait([slow])
        lane.settle()
    assert haproxy.calls == [("a", 1), ("b", 0)]
    assert haproxy.bill.replace.call_args.args[0].call.cost == 1


@pytest.mark.parametrize(
    ("statuses", "status", "reached"),
    [
        ((200, 200, 200), 200, "ab"),
        ((400, 202, 200), 202, "ab"),
        ((500, 503, 200, 200, 200), 200, "abcd"),
        ((GONE, 200, 200), 200, "bc"),
        ((503, 500), 500, "aabb"),
    ],
)
async def test_a_broadcast_replaces_the_nodes_that_fail_and_is_charged_once(
    statuses: tuple[int, ...], status: int, reached: str
) -> None:
    haproxy = Haproxy(dict(zip("abcde", statuses, strict=False)))
    async with haproxy.running() as (lanes, sender):
        broadcasts = RestBroadcasts(lanes)
        response = await broadcasts.handle(sender, replace(READ, allowed=replace(READ.allowed, nodes=2)), b"")
        await until(lambda: not sender.reservation.budget.used, what="all copies have ended")
        await broadcasts.close()
    assert response.status == status
    assert "".join(sorted(node for node, _ in haproxy.calls)) == reached
    assert sum(cost for _, cost in haproxy.calls) + haproxy.bill.replace.call_count == 1
