"""Subscription types that are forwarded to a node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from nodegate.chains.evm.relay import forwarding
from nodegate.chains.evm.relay.feed import Feed, Subscription
from nodegate.chains.evm.relay.forwarding import Forwarder
from nodegate.chains.evm.topics import NODE_SOCKET_BYTES, memory_of, parse_topic, subscription_id
from nodegate.haproxy.contract.headers import SERVER
from nodegate.relay.members import Members
from nodegate.relay.subscriptions import handover
from nodegate.relay.subscriptions.sources import Sources
from support import until

FLASHBLOCKS = ["newFlashblocks"]
PENDING_LOGS = ["pendingLogs", {"address": "0x01"}]


class Pool:
    """Node 1 has no WebSockets, and only node 3 offers the types. `sockets` are its subscriptions, by type."""

    def __init__(self, path: Path) -> None:
        self.reads = Sources("main", path)
        self.reads.members = lambda: Members(servers={name: name for name in "12345"})
        self.feed = Feed()
        self.forwarder = Forwarder(self.reads, self.feed)
        self.sockets: dict[str, web.WebSocketResponse] = {}
        self.frames: dict[str, list[bytes]] = {}
        self.closed: list[str] = []

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.headers[SERVER] == "1":
            return web.Response(status=405)
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        async for message in socket:
            params = message.json()["params"]
            if request.headers[SERVER] == "3" and params in (
                FLASHBLOCKS,
                PENDING_LOGS,
            ):
                assert params[0] not in self.sockets
                self.sockets[params[0]] = socket
                await socket.send_json({"id": 1, "result": "0x1"})
            else:
                await socket.send_json(
                    {"id": 1, "error": {"code": -32601, "message": "no such subscription"}}
                )
        return socket

    async def subscribe(self, name: str, params: list[Any]) -> Subscription | None:
        frames = self.frames.setdefault(name, [])
        subscription = Subscription(
            id=name,
            topic=parse_topic(params),
            notify=lambda _, frame: frames.append(frame),
            close=lambda _: self.closed.append(name),
        )
        self.feed.add(subscription)
        return subscription if await self.forwarder.offers(subscription.topic) else None


@pytest.fixture
async def pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pool]:
    monkeypatch.setattr(forwarding, "SUBSCRIBE_TIMEOUT", 60)
    monkeypatch.setattr(forwarding, "SEARCH_SECONDS", 60)
    monkeypatch.setattr(handover, "CHECK_INTERVAL", 0.01)
    pool = Pool(tmp_path / "reads")
    server = web.Server(pool.serve)
    async with (
        await asyncio.get_running_loop().create_unix_server(server, tmp_path / "reads"),
        pool.reads.session,
    ):
        yield pool
        await pool.forwarder.close()
        await server.shutdown()


async def test_subscribers_share_one_subscription_at_a_node_that_offers_the_type(pool: Pool) -> None:
    assert all(await asyncio.gather(pool.subscribe("a", FLASHBLOCKS), pool.subscribe("b", FLASHBLOCKS)))
    assert await pool.subscribe("other", PENDING_LOGS)
    payload = '{"wei": 100000000000000000000000000001}'
    await pool.sockets["newFlashblocks"].send_str("not JSON")
    await pool.sockets["newFlashblocks"].send_str(f'{{"params": {{"result": {payload}}}}}')
    await until(lambda: bool(pool.frames["a"] and pool.frames["b"]))
    assert payload.encode() in pool.frames["a"][0]
    assert not pool.frames["other"]


async def test_a_type_that_no_node_offers_is_refused(pool: Pool) -> None:
    assert not await pool.subscribe("a", ["unknown"])
    assert not pool.closed


async def test_a_lost_websocket_ends_only_its_own_subscribers_who_can_subscribe_again(pool: Pool) -> None:
    assert await pool.subscribe("a", FLASHBLOCKS)
    assert await pool.subscribe("other", PENDING_LOGS)
    await pool.sockets.pop("newFlashblocks").close()
    await until(lambda: pool.closed == ["a"])
    assert await pool.subscribe("b", FLASHBLOCKS)
    assert "newFlashblocks" in pool.sockets


async def test_the_websocket_is_closed_after_the_last_subscriber(pool: Pool) -> None:
    subscription = await pool.subscribe("a", FLASHBLOCKS)
    assert subscription is not None
    pool.feed.remove(subscription)
    await until(lambda: pool.sockets["newFlashblocks"].closed)


def test_arguments_make_a_topic_of_its_own_and_are_charged_for_a_websocket() -> None:
    ids = {subscription_id("main", parse_topic(params), 0) for params in (PENDING_LOGS, PENDING_LOGS[:1])}
    assert len(ids) == 2
    assert memory_of(FLASHBLOCKS) < memory_of(PENDING_LOGS) == NODE_SOCKET_BYTES
