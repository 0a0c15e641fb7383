from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from nodegate.chains.evm.relay import node_socket
from nodegate.chains.evm.relay.feed import Feed, Filter
from nodegate.chains.evm.relay.node_socket import NodeSocket, PendingPoller
from nodegate.chains.evm.topics import HEADS, PENDING, Topic
from nodegate.haproxy.contract.headers import ANSWERED, NODE, SERVER
from nodegate.relay.members import Members
from nodegate.relay.subscriptions.sources import Sources
from support import TEST_TIMEOUT, until


async def test_when_a_node_refuses_websockets_the_next_is_tried_and_its_notifications_are_forwarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_socket, "SUBSCRIBE_TIMEOUT", TEST_TIMEOUT)
    reads = Sources("main", tmp_path / "reads")
    reads.members = lambda: Members(servers={name: name for name in "12345"})
    feed = Feed()
    pending = Topic(PENDING)

    async def nodes(request: web.BaseRequest) -> web.StreamResponse:
        """Only the fourth one takes WebSockets."""
        if request.headers[SERVER] != "4":
            return web.Response(status=405)
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        async for message in socket:
            name = hex(message.json()["id"])
            await socket.send_json({"id": message.json()["id"], "result": name})
            params = {"subscription": name, "result": "0xabc"}
            await socket.send_json({"method": "eth_subscription", "params": params})
        return socket

    async def offer(*_: Any) -> None:
        """No head comes."""

    wish = Filter(pool="main", client_id="x", topic=pending, used=0)
    feed.add(wish)
    loop = asyncio.get_running_loop()
    async with await loop.create_unix_server(web.Server(nodes), tmp_path / "reads"), reads.session:
        socket = NodeSocket(reads, feed, offer)
        running = asyncio.create_task(socket.run())
        assert await socket.offers(Topic(HEADS))  # at once: each node has blocks
        assert await socket.offers(pending)
        await until(lambda: list(wish.items) == [b'"0xabc"'])
        running.cancel()
        await asyncio.wait([running])


async def test_a_notification_without_subscribers_marks_the_node_socket_as_unwanted(tmp_path: Path) -> None:
    async def offer(*_: Any) -> None:
        """No head comes."""

    reads = Sources("main", tmp_path / "reads")
    socket = NodeSocket(reads, Feed(), offer)
    socket._topics = {"0x1": Topic(PENDING)}
    for name, unwanted in (("0x2", False), ("0x1", True)):  # the first one was never subscribed to
        params = {"subscription": name, "result": "0xabc"}
        await socket._read({"method": "eth_subscription", "params": params}, {}, 1)
        assert socket._unwanted is unwanted
    await reads.session.close()


@pytest.mark.parametrize("full", [False, True])
async def test_without_a_websocket_pending_transactions_are_polled_from_a_nodes_filter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, full: bool
) -> None:
    monkeypatch.setattr(node_socket, "POLL_INTERVAL", 0.01)
    reads = Sources("main", tmp_path / "reads")
    reads.members = lambda: Members(servers={name: name for name in "12345"})
    feed = Feed()
    topic = Topic(PENDING, full=full)
    installed: dict[str, list[object]] = {}

    async def nodes(request: web.BaseRequest) -> web.StreamResponse:
        """Only the second one has filters."""
        call = await request.json()
        result = None
        server = request.headers[SERVER]
        if server == "2":
            if call["method"] == "eth_newPendingTransactionFilter" and call["params"] == [True] * full:
                installed["0x1"] = []
                result = "0x1"
            elif call["method"] == "eth_uninstallFilter":
                del installed[call["params"][0]]
            elif call["method"] == "eth_getFilterChanges" and installed:
                result = installed[call["params"][0]]
                installed["0x1"] = []
        return web.json_response({"result": result}, headers={NODE: server, ANSWERED: f"1 {server}"})

    async def offer(*_: Any) -> None:
        """No head comes."""

    wish = Filter(pool="main", client_id="x", topic=topic, used=0)
    feed.add(wish)
    loop = asyncio.get_running_loop()
    async with await loop.create_unix_server(web.Server(nodes), tmp_path / "reads"), reads.session:
        poller = PendingPoller(reads, feed, NodeSocket(reads, feed, offer))
        running = asyncio.create_task(poller.run())
        assert await poller.offers(topic)
        assert not await poller.offers(Topic(PENDING, full=not full))
        installed["0x1"] += [1, 2]
        await until(lambda: wish.items == [b"1", b"2"])
        installed.clear()  # the node restarts
        await until(lambda: bool(installed))
        installed["0x1"] += [3]
        await until(lambda: wish.items == [b"1", b"2", b"3"])
        feed.remove(wish)
        await until(lambda: not installed)
        running.cancel()
        await asyncio.wait([running])
