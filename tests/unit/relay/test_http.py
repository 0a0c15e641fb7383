"""The relay's HTTP server and client, each against a peer that reads and writes raw bytes, as HAProxy would."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import uvloop
from msgspec.structs import replace

from nodegate.haproxy.contract.decision import AccountLimits, AllowedCall, Decision, Outcome
from nodegate.haproxy.contract.headers import CLIENT, ROUTE, SOURCE
from nodegate.relay.http import client, server
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import MAX_HEAD_BYTES, MAX_UNREAD_BYTES, encode_head
from nodegate.relay.http.server import Handler, HttpServer, Request
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.sending.sender import Sender
from support import until

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"
STOPPING = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n"
CLOSE = b""
"""Instead of a response: the connection is closed once the request has arrived."""

READ = Decision(
    outcome=Outcome.EXTRA_RULES,
    limits=AccountLimits(1, 1, 1),
    allowed=AllowedCall(idempotent=True, timeout_ms=1000, rate_key="evm/m"),
)
TRANSACTION = replace(READ, allowed=AllowedCall(idempotent=False, timeout_ms=1000, rate_key="evm/m"))

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Connect = Callable[[], Awaitable[Stream]]


@pytest.fixture
def path(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(client, "IDLE_CHECK_INTERVAL", 3600)
    with tempfile.TemporaryDirectory(prefix="ng-") as directory:
        yield Path(directory, "socket")


@asynccontextmanager
async def serving(path: Path, handler: Handler) -> AsyncIterator[tuple[HttpServer, Connect]]:
    http = HttpServer(handler)
    writers = []

    async def connect() -> Stream:
        reader, writer = await asyncio.open_unix_connection(path)
        writers.append(writer)
        return reader, writer

    async with await asyncio.get_running_loop().create_unix_server(http, str(path)):
        try:
            yield http, connect
        finally:
            for writer in writers:
                writer.transport.abort()
            await http.shutdown(0)


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """The head and the body of a message with a Content-Length."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = head.partition(b"content-length: ")[2].partition(b"\r")[0]
    return head, await reader.readexactly(int(length or 0))


async def echo_client(request: Request) -> None:
    while await request.content.readany():
        pass
    await request.respond(200, {}, request.headers.get(CLIENT, "nobody").encode())


async def test_a_request_has_neither_the_previous_requests_headers_nor_its_own_trailers(path: Path) -> None:
    forged = b"%b: 192.0.2.9\r\n" % CLIENT.encode()
    requests = {
        b"GET / HTTP/1.1\r\n%b: 192.0.2.1\r\n\r\n" % CLIENT.encode(): b"192.0.2.1",
        b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n%b\r\n" % forged: b"nobody",
        b"GET / HTTP/1.1\r\n\r\n": b"nobody",
    }
    async with serving(path, echo_client) as (_, connect):
        reader, writer = await connect()
        for request, seen in requests.items():
            writer.write(request)
            assert (await read_message(reader))[1] == seen


async def test_a_connection_ends_after_its_last_request(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_REQUESTS_PER_CONNECTION", 2)
    async with serving(path, echo_client) as (_, connect):
        reader, writer = await connect()
        for is_last in (False, True):
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            assert (b"connection: close" in (await read_message(reader))[0]) == is_last
        assert await reader.read() == b""


@pytest.mark.parametrize(
    "request_text",
    [
        b"nonsense\r\n\r\n",
        b"GET / HTTP/1.1\r\nx: " + b"y" * 2 * MAX_HEAD_BYTES,
        b"GET / HTTP/1.1\r\n\r\n" * 2,
    ],
    ids=["malformed", "endless", "pipelined"],
)
async def test_a_request_that_haproxy_never_sends_closes_the_connection(
    path: Path, request_text: bytes
) -> None:
    async with serving(path, echo_client) as (_, connect):
        reader, writer = await connect()
        writer.write(request_text)
        with suppress(ConnectionError):
            assert await reader.read() == b""


async def test_a_response_that_fails_halfway_does_not_look_complete(path: Path) -> None:
    async def fail(request: Request) -> None:
        request.start(200, {})
        await request.write(b"half")
        raise ConnectionResetError

    async with serving(path, fail) as (_, connect):
        reader, writer = await connect()
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert (await reader.read()).endswith(b"\r\n\r\n4\r\nhalf\r\n")


async def test_neither_an_unread_upload_nor_an_unread_response_piles_up_in_memory(path: Path) -> None:
    requests: list[Request] = []
    chunks_written = 0

    async def flood(request: Request) -> None:
        nonlocal chunks_written
        requests.append(request)
        request.start(200, {})
        for _ in range(1000):
            await request.write(b"x" * 65_536)
            chunks_written += 1

    async with serving(path, flood) as (http, connect):
        _, writer = await connect()
        writer.write(b"POST / HTTP/1.1\r\ncontent-length: 9999999\r\n\r\n" + b"x" * 8_000_000)
        await until(lambda: requests)
        (connection,) = http.connections
        await until(lambda: not connection.transport.is_reading(), what="the upload is paused")
        await until(connection.transport.get_write_buffer_size, what="the response is paused")
        assert chunks_written < 100
        assert len(await requests[0].content.readany()) <= MAX_UNREAD_BYTES + 2**18


async def test_a_shutdown_closes_idle_connections_and_serves_those_just_accepted(path: Path) -> None:
    async with serving(path, echo_client) as (http, connect):
        idle_reader, idle_writer = await connect()
        idle_writer.write(b"GET / HTTP/1.1\r\n\r\n")
        await read_message(idle_reader)
        reader, writer = await connect()
        await until(lambda: len(http.connections) == 2)
        shutdown = asyncio.create_task(http.shutdown(3600))
        assert await idle_reader.read() == b""
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert (await reader.read()).endswith(b"connection: close\r\n\r\nnobody")
        await shutdown


@pytest.mark.parametrize("text", ["a\r\nb: c", "a\nb", "a\rb"])
def test_a_line_break_cannot_inject_a_header(text: str) -> None:
    with pytest.raises(ValueError, match="line break"):
        encode_head("GET / HTTP/1.1", [("x", text)])


class Frontend:
    """Sends the `responses` in order. `requests` has the number of the connection and the head of each one that came."""

    def __init__(self, path: Path, *responses: bytes) -> None:
        self.client = Client(path)
        self.responses = list(responses)
        self.requests: list[tuple[int, bytes]] = []
        self.accepted = 0
        self.open = 0

    @property
    def connections(self) -> list[int]:
        return [number for number, _ in self.requests]

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        self.open += 1
        number = self.accepted
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                self.requests.append((number, (await read_message(reader))[0]))
                response = self.responses.pop(0)
                if response == CLOSE:
                    break
                writer.write(response)
        writer.close()
        self.open -= 1

    async def fetch(self, decision: Decision, address: str = "192.0.2.1", **headers: str) -> int:
        request = Mock(raw_path="/", headers={ROUTE: "main/0/evm", CLIENT: address, **headers})
        with MemoryBudget().reserve(address) as reservation:
            return (await Sender(self.client, request, reservation).fetch(b"{}", decision)).status


@asynccontextmanager
async def frontend(path: Path, *responses: bytes) -> AsyncIterator[Frontend]:
    haproxy = Frontend(path, *responses)
    async with await asyncio.start_unix_server(haproxy.serve, path):
        yield haproxy
        haproxy.client.close()
        await until(lambda: not haproxy.open)


async def test_reads_of_different_clients_share_a_connection_but_no_header(path: Path) -> None:
    async with frontend(path, OK, OK) as haproxy:
        await haproxy.fetch(READ, "192.0.2.1", cookie="secret")
        await haproxy.fetch(READ, "192.0.2.2")
    assert haproxy.connections == [1, 1]
    assert b"192.0.2.1" not in haproxy.requests[1][1]
    assert b"secret" not in haproxy.requests[1][1]


async def test_a_read_is_retried_when_its_idle_connection_closes(path: Path) -> None:
    async with frontend(path, OK, CLOSE, OK) as haproxy:
        assert [await haproxy.fetch(READ) for _ in range(2)] == [200, 200]
    assert haproxy.connections == [1, 1, 2]


async def test_a_transaction_gets_a_new_connection_and_is_sent_once(path: Path) -> None:
    async with frontend(path, OK, CLOSE) as haproxy:
        await haproxy.fetch(READ)
        with pytest.raises(ConnectionError):
            await haproxy.fetch(TRANSACTION)
    assert haproxy.connections == [1, 2]


@pytest.mark.parametrize(("source", "connections"), [(b"", [1, 1, 2]), (b"node", [1, 1])])
async def test_only_a_refusal_of_an_old_worker_itself_is_repeated(
    path: Path, source: bytes, connections: list[int]
) -> None:
    refusal = STOPPING + b"%b: %b\r\n\r\n" % (SOURCE.encode(), source)
    async with frontend(path, OK, refusal, OK) as haproxy:
        for _ in range(2):
            await haproxy.client.request("POST", "/", [], b"{}", reuse=True)
    assert haproxy.connections == connections


async def test_a_connection_with_an_abandoned_response_is_not_reused(path: Path) -> None:
    async with frontend(path, OK[:-1], OK) as haproxy:
        with await haproxy.client.request("POST", "/", [], b"{}", reuse=True) as reply:
            assert await reply.content.readany() == b"{"
        assert await haproxy.fetch(READ) == 200
    assert haproxy.connections == [1, 2]


async def test_idle_connections_are_closed(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "IDLE_CHECK_INTERVAL", 0.01)
    async with frontend(path, OK) as haproxy:
        await haproxy.fetch(READ)
        await until(lambda: not haproxy.open, what="the connection is closed")


async def test_a_forwarded_response_keeps_its_repeated_headers_and_its_trailers(path: Path) -> None:
    cookies = b"set-cookie: a=1\r\nset-cookie: b=2\r\n"
    end = b"\r\n\r\n1\r\nx\r\n0\r\ngrpc-status: 0\r\n\r\n"
    response = b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\n%btransfer-encoding: chunked%b" % (
        cookies,
        end,
    )

    async def forward(request: Request) -> None:
        await Sender(haproxy.client, request, MemoryBudget().reserve("")).forward(READ, b"")

    async with frontend(path, response) as haproxy, serving(path.with_name("relay"), forward) as (_, connect):
        reader, writer = await connect()
        writer.write(b"POST / HTTP/1.1\r\n%b: main/0/evm\r\nconnection: close\r\n\r\n" % ROUTE.encode())
        relayed = await reader.read()
    assert relayed.startswith(b"HTTP/1.1 200 OK\r\n" + cookies)
    assert relayed.endswith(end)


@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"]
)
def test_a_refusal_is_read_although_the_upload_fails(
    path: Path, new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    class Refusing(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            self.transport.write(b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n")
            self.transport.close()

    async def upload() -> int:
        async with await asyncio.get_running_loop().create_unix_server(Refusing, str(path)):
            with await Client(path).request("POST", "/", [], b"x" * 4_000_000, reuse=False) as reply:
                return reply.status

    with asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(upload()) == 429
