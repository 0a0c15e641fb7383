"""Shared feeds whose node is drained, lost or silent. The nodes are simulated, and the waits are shortened."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from nodegate.chains.cometbft.relay import feed as query_feed
from nodegate.chains.cometbft.relay.feed import BlockEvents, QueryFeed
from nodegate.chains.evm.relay import node_socket
from nodegate.chains.evm.relay.feed import Feed, Filter
from nodegate.chains.evm.relay.forwarding import Forwarder
from nodegate.chains.evm.relay.node_socket import NodeSocket, PendingPoller
from nodegate.chains.evm.topics import PENDING, Topic
from nodegate.haproxy.contract.headers import ANSWERED, NODE, SERVER
from nodegate.model.trust import Trust
from nodegate.relay.members import Members
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions import handover, silence, splice
from nodegate.relay.subscriptions.handover import Spares
from nodegate.relay.subscriptions.sources import Sources
from nodegate.relay.tasks import BackgroundTasks
from support import until


class Pool:
    """Nodes that speak enough of EVM and CometBFT. Each event is a number, which is also a block's height."""

    def __init__(self, path: Path) -> None:
        self.members = Members(servers={name: name for name in "ab"})
        self.reads = Sources("main", path)
        self.reads.members = lambda: self.members
        self.tasks = BackgroundTasks()
        self.height = 0
        self.query = "tm.event='NewBlockHeader'"
        self.spares = Spares()
        self.max_subscribers = 100
        self.has_blocks = True
        self.more_results: dict[str, object] = {}
        self.silent: set[str] = set()
        self.calls: Counter[str] = Counter()
        self.sockets: dict[web.WebSocketResponse, tuple[str, Any]] = {}
        self.filters: dict[str, list[int]] = {}
        self.heard: Callable[[], list[int]] = list
        self.has_ended = False

    @property
    def subscribed(self) -> list[str]:
        return sorted([*(name for name, _ in self.sockets.values()), *self.filters])

    async def advance(self) -> None:
        self.height += 1
        header = {"height": str(self.height)}
        for name in self.filters.keys() - self.silent:
            self.filters[name].append(self.height)
        for socket, (name, call) in list(self.sockets.items()):
            if name in self.silent:
                continue
            message = {"method": "eth_subscription", "params": {"subscription": "0x1", "result": self.height}}
            if call["method"] == "subscribe":
                data = {"type": "tendermint/event/NewBlockHeader", "value": {"header": header}}
                message = {"id": call["id"], "result": {"data": data}}
            with suppress(ConnectionError):
                await socket.send_json(message)

    async def advance_until(self, condition: Callable[[], bool]) -> None:
        async def holds() -> bool:
            await self.advance()
            return condition()

        await until(holds, every=0.02)

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        name = request.headers[SERVER]
        headers = {NODE: name, ANSWERED: f"1 {name}"}
        if request.method == "POST":
            return web.json_response({"result": self._result(name, await request.json())}, headers=headers)
        socket = web.WebSocketResponse()
        socket.headers.update(headers)
        await socket.prepare(request)
        async for message in socket:
            call = message.json()
            if call["method"] == "subscribe" and self.subscribed.count(name) >= self.max_subscribers:
                await socket.send_json({"id": call["id"], "error": "max_subscription_clients 1 reached"})
                continue
            result = self._result(name, call)
            if call["method"].endswith("subscribe") and call["params"] != ["newHeads"]:
                self.sockets[socket] = name, call
                result = {} if call["method"] == "subscribe" else "0x1"
            await socket.send_json({"id": call["id"], "result": result})
        self.sockets.pop(socket, None)
        return socket

    def _result(self, name: str, call: Any) -> object:
        self.calls[name] += 1
        match call["method"]:
            case "status":
                return {"sync_info": {"latest_block_height": str(self.height)}}
            case "block" if self.has_blocks:
                return {"block_id": {}, "block": {"header": call["params"], "data": {"txs": []}}}
            case "block_results":
                return {**call["params"], "txs_results": None, **self.more_results}
            case "eth_newPendingTransactionFilter":
                self.filters[name] = []
                return "0x1"
            case "eth_getFilterChanges":
                changes, self.filters[name] = self.filters[name], []
                return changes
            case "eth_uninstallFilter":
                del self.filters[name]
        return None

    async def subscribe(self, kind: str) -> None:
        await (self.subscribe_query() if kind == "query" else self._subscribe_topic(kind))
        await until(lambda: self.subscribed == ["a"])

    async def _subscribe_topic(self, kind: str) -> None:
        feed = Feed()
        topic = Topic("newFlashblocks" if kind == "forwarded" else PENDING)
        subscriber = Filter(pool="main", client_id="x", topic=topic, used=0)
        feed.add(subscriber)
        self.heard = lambda: list(map(int, subscriber.items))

        async def offer(*_: object) -> None:
            """No head comes."""

        socket = NodeSocket(self.reads, feed, offer)
        source: Any = {"forwarded": Forwarder(self.reads, feed), "pending": socket}.get(kind)
        source = source or PendingPoller(self.reads, feed, socket)
        self.tasks.start(self._hold_open(source) if kind == "forwarded" else source.run())
        assert await source.offers(topic)

    async def _hold_open(self, forwarder: Forwarder) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await forwarder.close()

    async def subscribe_query(self) -> None:
        events: list[Any] = []
        budget = MemoryBudget()
        feed = QueryFeed(
            self.reads,
            self.query,
            blocks=BlockEvents(budget),
            memory=budget.reserve("x"),
            spares=self.spares,
            publish=lambda event: events.append(json.loads(bytes(event))),
            on_end=lambda: setattr(self, "has_ended", True),
        )
        self.heard = lambda: [int(each["data"]["value"]["header"]["height"]) for each in events]
        link = await feed.subscribe(count())
        assert link is not None
        self.tasks.start(feed.follow(link))


@pytest.fixture
async def pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pool]:
    for module in (handover, splice, query_feed):
        monkeypatch.setattr(module, "SETTLE_SECONDS", 0.5)
    monkeypatch.setattr(silence, "MIN_SECONDS", 0.5)
    monkeypatch.setattr(handover, "CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(node_socket, "POLL_INTERVAL", 0.02)
    monkeypatch.setattr(query_feed, "RECOVERY_SECONDS", 2.0)
    pool = Pool(tmp_path / "reads")
    server = web.Server(pool.serve)
    async with (
        await asyncio.get_running_loop().create_unix_server(server, tmp_path / "reads"),
        pool.reads.session,
    ):
        yield pool
        await pool.tasks.close()
        server.pre_shutdown()
        await server.shutdown(timeout=0.1)


@pytest.mark.parametrize("kind", ["query", "forwarded", "pending"])
async def test_a_drain_loses_and_repeats_nothing(pool: Pool, kind: str) -> None:
    await pool.subscribe(kind)
    await pool.advance_until(lambda: len(pool.heard()) > 3)
    pool.members = Members(servers={"b": "b"})
    await pool.advance_until(lambda: pool.subscribed == ["b"])
    await pool.advance()
    await until(lambda: pool.heard()[-1] == pool.height)
    assert pool.heard() == list(range(1, pool.height + 1))


@pytest.mark.parametrize("kind", ["query", "forwarded", "pending", "polled"])
async def test_a_silent_feed_is_replaced(pool: Pool, kind: str) -> None:
    await pool.subscribe(kind)
    await pool.advance_until(lambda: len(pool.heard()) > 3)
    pool.silent.add("a")
    await pool.advance_until(lambda: pool.subscribed == ["b"])
    await pool.advance()
    await until(lambda: pool.heard()[-1] == pool.height)
    assert pool.heard() == sorted(set(pool.heard()))
    if kind == "query":
        assert pool.heard() == list(range(1, pool.height + 1))


async def test_a_silent_query_whose_missed_events_cannot_be_fetched_ends_without_a_gap(pool: Pool) -> None:
    pool.has_blocks = False
    await pool.subscribe("query")
    await pool.advance_until(lambda: len(pool.heard()) > 3)
    pool.silent.add("a")
    await pool.advance_until(lambda: pool.has_ended)
    assert pool.heard() == list(range(1, len(pool.heard()) + 1))


async def test_a_lost_query_ends_without_delay_if_the_nodes_are_too_old_for_its_gap(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(query_feed, "RECOVERY_SECONDS", 3600.0)
    pool.more_results = {"begin_block_events": None}
    await pool.subscribe("query")
    await pool.advance_until(lambda: len(pool.heard()) > 3)
    pool.height += 2
    await next(iter(pool.sockets)).close()
    await until(lambda: pool.has_ended)


@pytest.mark.parametrize("kind", ["query", "forwarded", "pending", "polled"])
async def test_a_feed_that_is_quiet_everywhere_stays_at_its_node(pool: Pool, kind: str) -> None:
    await pool.subscribe(kind)
    first = set(pool.sockets)
    await until(lambda: pool.calls["b"] >= 3)
    assert first <= pool.sockets.keys()
    assert "a" in pool.subscribed
    assert not pool.has_ended


async def test_a_comparison_leaves_the_last_place_at_a_node_to_a_new_query(pool: Pool) -> None:
    pool.max_subscribers = 1
    await pool.subscribe("query")
    await until(lambda: pool.subscribed == ["a", "b"])
    await pool.subscribe_query()
    assert pool.subscribed == ["a", "b"]


async def test_a_provider_is_not_polled_for_a_quiet_query(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(query_feed, "STATUS_INTERVAL", 0.0)
    pool.members = Members(servers={"a": "a"}, spares_calls=True)
    pool.query = "tm.event='Tx'"
    pool.silent.add("a")
    await pool.subscribe("query")
    await pool.advance_until(lambda: pool.height > 20)
    assert pool.calls["a"] == 2, "the subscription, and its first height"


@pytest.mark.parametrize("kind", ["query", "forwarded", "pending", "polled"])
async def test_third_parties_never_replace_a_silent_trusted_node(pool: Pool, kind: str) -> None:
    trust = Trust(trusted=frozenset("a"), owners={"b": "B", "c": "C"}, voters=frozenset("bc"))
    pool.members = Members(trust=trust, servers={name: name for name in "abc"})
    await pool.subscribe(kind)
    pool.silent.add("a")
    await pool.advance_until(lambda: pool.height > 60)
    assert pool.calls.keys() == {"a"}
