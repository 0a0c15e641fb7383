from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from aiohttp import ClientSession, ClientWebSocketResponse, UnixConnector, WSCloseCode, WSMsgType, web

from nodegate.chains.evm.relay.feed import Subscription
from nodegate.chains.evm.topics import HEADS, Topic
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import text_frame
from nodegate.relay.memory import budget
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.messages import responses
from nodegate.relay.subscriptions import channel
from nodegate.relay.subscriptions import connection as module
from nodegate.relay.subscriptions.channel import MAX_BACKLOG_BYTES
from nodegate.relay.subscriptions.connection import MAX_CALLS_IN_FLIGHT, MAX_HELD_NOTIFICATIONS, Connection
from support import TEST_TIMEOUT, until

CALL = '{"id":1}'
ANSWER = b'{"id":1,"result":"%s"}' % ("€".encode() * 1_000_000)
"""Of the gateway, to any further call: more than any buffer takes."""


class Service:
    """Takes WebSockets at the UNIX socket `place`, and is its own gateway."""

    def __init__(self, place: Path) -> None:
        self.place = str(place)
        self.ping_every: float | None = None
        self.answers: list[web.Response] = []
        self.budget = MemoryBudget()
        self.calls = 0
        self.connections: list[Connection] = []
        self.session = ClientSession(connector=UnixConnector(self.place, limit=0))
        self.gateway = Client(place)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "POST":
            self.calls += 1
            return self.answers.pop(0) if self.answers else web.Response(body=ANSWER)
        socket = web.WebSocketResponse(heartbeat=self.ping_every, autoping=False, compress=False)
        # Else half the time between two pings, which a busy machine exceeds.
        socket._pong_heartbeat = TEST_TIMEOUT
        await socket.prepare(request)
        assert request.transport is not None
        connection = Connection(
            socket=socket,
            transport=request.transport,
            budget=self.budget,
            client_id="x",
            pool="main",
            policy="evm",
            worker="1",
            target="/",
            headers={"host": "calls"},
            guard=lambda: None,
        )
        self.connections.append(connection)
        await connection.serve(partial(connection.start_call, self.gateway))
        return socket


@pytest.fixture
async def service(tmp_path: Path) -> AsyncIterator[Service]:
    service = Service(tmp_path / "socket")
    server = web.Server(service.handle)
    async with await asyncio.get_running_loop().create_unix_server(server, service.place), service.session:
        yield service
        service.gateway.close()
    await until(lambda: not service.budget.used, what="all memory is released")


@asynccontextmanager
async def not_reading(service: Service) -> AsyncIterator[tuple[ClientWebSocketResponse, Connection]]:
    """A client that reads nothing until the block ends or `resume` is called, and its connection in the service."""
    async with service.session.ws_connect("http://x/", max_msg_size=0) as client:
        await until(lambda: service.connections)
        transport_of(client).pause_reading()
        try:
            yield client, service.connections[0]
        finally:
            transport_of(client).abort()


def transport_of(client: ClientWebSocketResponse) -> asyncio.Transport:
    return client._writer.transport


def is_blocked(connection: Connection) -> bool:
    return connection.transport.get_write_buffer_size() > channel.SOCKET_BUFFER_BYTES


async def close_code(client: ClientWebSocketResponse) -> int:
    transport_of(client).resume_reading()
    async with asyncio.timeout(TEST_TIMEOUT):
        while (message := await client.receive()).type is WSMsgType.TEXT:
            pass
    return int(message.data)


async def test_notifications_wait_for_the_end_of_a_large_response(service: Service) -> None:
    async with not_reading(service) as (client, connection):
        await client.send_str(CALL)
        await until(lambda: is_blocked(connection))
        connection.notify("0x1", text_frame(b"news"))
        transport_of(client).resume_reading()
        assert [await client.receive_str(timeout=TEST_TIMEOUT) for _ in range(2)] == [ANSWER.decode(), "news"]


async def test_a_connection_whose_subscription_is_lost_closes_after_its_calls(service: Service) -> None:
    async with not_reading(service) as (client, connection):
        await client.send_str(CALL)
        await until(lambda: is_blocked(connection))
        connection.drop_when_idle("lost", WSCloseCode.INTERNAL_ERROR)
        connection.notify("0x1", text_frame(b"after the gap"))
        transport_of(client).resume_reading()
        assert await client.receive_str(timeout=TEST_TIMEOUT) == ANSWER.decode()
        assert (await client.receive(timeout=TEST_TIMEOUT)).data == WSCloseCode.INTERNAL_ERROR


async def test_a_client_that_does_not_read_starts_no_further_calls_and_loses_none(service: Service) -> None:
    async with not_reading(service) as (client, connection):
        await client.send_str(CALL)
        await until(lambda: is_blocked(connection))
        service.answers = [web.Response(text='{"id":1,"result":0}') for _ in range(2 * MAX_CALLS_IN_FLIGHT)]
        for _ in range(2 * MAX_CALLS_IN_FLIGHT):
            await client.send_str(CALL)
        async with service.session.ws_connect("http://x/") as other:
            await other.send_str(CALL)
            await other.receive_str(timeout=TEST_TIMEOUT)
        assert service.calls == 2
        assert len(ANSWER) <= service.budget.used < 2 * len(ANSWER)
        service.answers.append(web.Response(text='{"id":1,"result":0}'))
        transport_of(client).resume_reading()
        for _ in range(2 * MAX_CALLS_IN_FLIGHT + 1):
            assert "result" in await client.receive_json(timeout=TEST_TIMEOUT)


async def test_a_client_that_never_reads_is_dropped(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channel, "SEND_TIMEOUT", 0.05)
    async with not_reading(service) as (client, connection):
        await client.send_str(CALL)
        await until(lambda: connection.dropped and not service.budget.used)


@pytest.mark.parametrize(
    ("total", "code"),
    [(budget.TOTAL_BYTES, WSCloseCode.POLICY_VIOLATION), (200_000, WSCloseCode.TRY_AGAIN_LATER)],
)
async def test_unread_notifications_are_bounded(service: Service, total: int, code: int) -> None:
    service.budget.total = total
    async with not_reading(service) as (client, connection):
        reserved = []
        for _ in range(3000):
            connection.notify("0x1", text_frame(b"x" * 1000))
            reserved.append(service.budget.used)
        assert 50_000 < max(reserved) < min(total, MAX_BACKLOG_BYTES + 2000)
        assert await close_code(client) == code


async def test_a_response_larger_than_the_budget_is_streamed(service: Service) -> None:
    service.budget.total = len(ANSWER) // 2
    async with service.session.ws_connect("http://x/") as client:
        await client.send_str(CALL)
        assert await client.receive_str(timeout=TEST_TIMEOUT) == ANSWER.decode()


async def test_a_truncated_response_becomes_an_error_or_closes_the_connection_once_it_has_begun(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    service.answers = [web.Response(body=ANSWER[:-1]) for _ in range(2)]
    async with service.session.ws_connect("http://x/") as client:
        await client.send_str(CALL)
        assert (await client.receive_json(timeout=TEST_TIMEOUT))["error"] == responses.MISSING_RESPONSE
        monkeypatch.setattr(responses, "MAX_BUFFERED_BYTES", 100_000)
        await client.send_str(CALL)
        assert (await client.receive(TEST_TIMEOUT)).data == WSCloseCode.INTERNAL_ERROR


async def test_a_call_without_memory_gets_an_error(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "WAIT_TIMEOUT", 0.01)
    async with service.session.ws_connect("http://x/") as client:
        with service.budget.reserve("x") as share:
            assert share.try_grow(64 * 2**20)
            await client.send_str(CALL)
            response = await client.receive_json(timeout=TEST_TIMEOUT)
    assert (response["id"], response["error"]["code"], service.calls) == (1, -32005, 0)


async def test_an_unfinished_message_counts_against_the_budget(service: Service) -> None:
    service.budget.total = 2_000_000
    async with service.session.ws_connect("http://x/") as client:
        transport_of(client).write(b"\x81\xff" + (3_000_000).to_bytes(8) + bytes(4) + b" " * 500_000)
        await until(lambda: service.budget.used > 400_000)
        transport_of(client).write(b" " * 500_000)
        assert await close_code(client) == WSCloseCode.TRY_AGAIN_LATER


@pytest.mark.parametrize(
    ("message", "ids"),
    [
        ('{"id":7,"params":[{"id":8}]}', 7),
        ('[{"id":1},{"id":"two"},{"method":"x"}]', [1, "two"]),
        ('{"id":null}', None),
        ('{"method":"x"}', None),
        ("[1]", None),
        ('[{"id":1},{', None),
        pytest.param("[" * 100_000, None, id="deep"),
    ],
)
async def test_the_refusal_of_a_whole_message_reaches_each_call(
    service: Service, message: str, ids: object
) -> None:
    refusal = {"jsonrpc": "2.0", "id": None, "error": {"code": -32600, "message": "too many values"}}
    service.answers = [web.json_response(refusal, status=400)]
    async with service.session.ws_connect("http://x/") as client:
        await client.send_str(message)
        found = await client.receive_json(timeout=TEST_TIMEOUT)
    assert found == (
        [{**refusal, "id": each} for each in ids] if isinstance(ids, list) else {**refusal, "id": ids}
    )


async def test_notifications_are_held_until_the_subscribe_response_up_to_a_limit(
    service: Service,
) -> None:
    async with service.session.ws_connect("http://x/") as client:
        await until(lambda: service.connections)
        (connection,) = service.connections
        connection.held["0x1"] = []
        for _ in range(MAX_HELD_NOTIFICATIONS):
            connection.notify("0x1", b"news")
        assert (connection.dropped, len(connection.held["0x1"])) == (False, MAX_HELD_NOTIFICATIONS)
        connection.notify("0x1", b"news")
        assert (await client.receive()).data == WSCloseCode.POLICY_VIOLATION


async def test_only_who_neither_says_nor_subscribes_to_anything_is_sent_away(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "IDLE_TIMEOUT", 0.5)
    service.ping_every = 0.2
    async with service.session.ws_connect("http://x/") as subscribed:
        await until(lambda: service.connections)
        service.connections[0].subscriptions["0x1"] = Subscription(
            id="0x1", topic=Topic(HEADS), notify=service.connections[0].notify
        )
        hearing = asyncio.create_task(subscribed.receive())
        async with service.session.ws_connect("http://x/") as idle, asyncio.timeout(TEST_TIMEOUT):
            assert (await idle.receive()).data == WSCloseCode.GOING_AWAY
        service.connections[0].notify("0x1", text_frame(b"news"))
        assert (await hearing).data == "news"


async def test_a_call_that_an_outdated_worker_refuses_is_retried_and_notifications_get_no_response(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.relay.http.client.IDLE_CHECK_INTERVAL", 3600)
    hangs_up = {"Connection": "close"}
    service.answers = [
        web.Response(body=b"\n"),
        web.Response(status=503, headers=hangs_up),
        web.json_response({"id": 1, "error": "retried"}),
        web.json_response({"id": 1, "error": "no node"}, status=503),
        web.json_response({"id": 1, "error": "the last one"}, headers=hangs_up),
    ]
    async with service.session.ws_connect("http://x/") as client:
        await client.send_str("{}")
        await until(lambda: service.gateway._idle)
        for answer in ("retried", "no node", "the last one"):
            await client.send_str(CALL)
            assert (await client.receive_json())["error"] == answer
