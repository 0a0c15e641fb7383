"""Calls by gRPC that HAProxy hands over: whatever their node does, the client gets the messages and a status."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from nodegate.chains.rebased_grpc.relay.proxy import (
    CALL_BYTES,
    GrpcProxy,
    decode_base64,
    trailer_frame,
)
from nodegate.chains.rebased_grpc.relay.upstream import MAX_MESSAGE_BYTES, NODE_LOST
from nodegate.chains.rebased_grpc.relay.whereabouts import Whereabouts
from nodegate.haproxy.contract.headers import (
    ACCOUNT,
    CALL,
    GRPC,
    HISTORY_RETRY,
    PRUNED,
    STREAM,
    SUBSCRIPTION_LIMIT,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds.protobuf import field, number
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.http.client import StreamClient
from nodegate.relay.members import Members
from nodegate.relay.memory import uploads
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from support import remove_folder, until

WEB = "application/grpc-web+proto"
TEXT = "application/grpc-web-text"
PLAIN = "application/grpc"


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


def answer(
    *messages: bytes, trailers: str = "grpc-status: 0\r\n", headers: str = "", end: bool = True
) -> bytes:
    """What a node says by way of HAProxy; without an `end` it breaks off, or says more later."""
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in map(framed, messages))
    head = f"HTTP/1.1 200 OK\r\nx-node: a\r\ntransfer-encoding: chunked\r\n{headers}\r\n".encode()
    return head + chunks + (f"0\r\n{trailers}\r\n".encode() if end else b"")


def status(code: int, http: int = 200) -> bytes:
    """A node's status without any message."""
    return f"HTTP/1.1 {http} x\r\ngrpc-status: {code}\r\ncontent-length: 0\r\n\r\n".encode()


class Haproxy:
    """Gives `answers` in this order, and keeps what it was asked. It `holds` connections open after that. Unless it
    `reads` bodies, it responds to the head."""

    def __init__(self) -> None:
        self.paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
        self.answers: list[bytes] = []
        self.asked: list[str] = []
        self.holds = False
        self.reads = True
        self.budget = MemoryBudget()
        self.client: aiohttp.ClientSession

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        if self.reads:
            await reader.readexactly(int(head.partition("content-length: ")[2].partition("\r")[0]))
        self.asked.append(head)
        writer.write(self.answers.pop(0))
        if self.holds:
            await reader.read()
        writer.close()

    @asynccontextmanager
    async def call(
        self, kind: str, body: bytes = framed(b"m"), way: str = CALL
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        headers = {"content-type": kind, GRPC: way, "x-own": "1"}
        async with self.client.post("http://service/p.S/GetObjects", data=body, headers=headers) as response:
            yield response


@pytest.fixture
async def haproxy() -> AsyncIterator[Haproxy]:
    haproxy = Haproxy()
    loop = asyncio.get_running_loop()
    paths = haproxy.paths
    calls = GrpcProxy(
        paths,
        haproxy.budget,
        Whereabouts(Nodes(paths.evidence_socket), lambda pool: Members(), time.monotonic),
        Lanes(paths.reads_socket),
    )
    service = web.Server(calls.handle, handler_cancellation=True)
    connector = aiohttp.UnixConnector(str(paths.subscriptions_socket), force_close=True)
    async with (
        await asyncio.start_unix_server(haproxy.serve, paths.grpc_socket),
        await asyncio.start_unix_server(haproxy.serve, paths.grpc_streams_socket),
        await loop.create_unix_server(service, str(paths.subscriptions_socket)),
        aiohttp.ClientSession(connector=connector) as haproxy.client,
    ):
        yield haproxy
        calls.end_streams()
        calls.close()
        await until(lambda: haproxy.budget.used == 0, what="all memory is released")
        await service.shutdown(0)
    await remove_folder(paths.directory)


async def test_a_stream_whose_reader_stalls_buffers_no_more_than_it_is_charged(haproxy: Haproxy) -> None:
    haproxy.answers = [answer(bytes(2**20))]
    client = StreamClient(haproxy.paths.grpc_streams_socket)
    with await client.request("POST", "/p.S/M", [("host", "x")], b"", reuse=False) as reply:
        await until(lambda: reply.content._paused)
        assert len(await reply.content.readany()) <= CALL_BYTES


@pytest.mark.parametrize("kind", [WEB, TEXT])
async def test_a_page_gets_messages_and_then_the_status_as_a_frame(haproxy: Haproxy, kind: str) -> None:
    haproxy.answers = [answer(b"one", b"two")]
    body = framed(b"m") if kind == WEB else b"AAAAAAFt"
    async with haproxy.call(kind, body) as response:
        found = await response.read()
    assert (decode_base64(found) if kind == TEXT else found) == (
        framed(b"one") + framed(b"two") + trailer_frame([(b"grpc-status", b"0")])
    )
    assert (response.headers["content-type"], response.headers["x-node"]) == (kind, "a")
    (asked,) = haproxy.asked
    assert {"te: trailers", "content-type: application/grpc+proto"} <= set(asked.split("\r\n"))
    assert "x-own: 1" in asked
    assert "x-grpc-web" not in asked


async def test_other_clients_get_the_status_as_trailers(haproxy: Haproxy) -> None:
    haproxy.answers = [answer(b"one", trailers="grpc-status: 0\r\nx-more: 1\r\n")]
    reader, writer = await asyncio.open_unix_connection(haproxy.paths.subscriptions_socket)
    head = (
        f"POST / HTTP/1.1\r\nhost: x\r\ncontent-type: {PLAIN}\r\n{GRPC}: {CALL}\r\ncontent-length: 6\r\n\r\n"
    )
    writer.write(head.encode() + framed(b"m"))
    found = await reader.readuntil(b"x-more: 1\r\n\r\n")
    writer.close()
    assert (
        found.partition(b"\r\n\r\n")[2]
        == b"8\r\n" + framed(b"one") + b"\r\n0\r\ngrpc-status: 0\r\nx-more: 1\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("said", "code"),
    [(status(7), "7"), (status(0, http=503), "14"), (b"HTTP/1.1 418 x\r\n\r\n", "2"), (b"", "14")],
)
async def test_a_call_without_messages_has_its_status_as_a_header(
    haproxy: Haproxy, said: bytes, code: str
) -> None:
    haproxy.answers = [said]
    async with haproxy.call(PLAIN) as response:
        assert (response.headers["grpc-status"], await response.read()) == (code, b"")


async def test_a_client_gets_status_unavailable_when_its_node_disconnects_mid_stream(
    haproxy: Haproxy,
) -> None:
    haproxy.answers = [answer(b"one", end=False)]
    async with haproxy.call(WEB, way=STREAM) as response:
        found = await response.read()
    assert found.startswith(framed(b"one") + b"\x80")
    assert b"grpc-status: 14" in found


def chunked(*chunks: bytes) -> bytes:
    """A response that has these bytes so far."""
    return answer(end=False) + b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in chunks if each)


@pytest.mark.parametrize("end", [b"", b"0\r\ngrpc-status: 0\r\n\r\n"])
async def test_a_stream_that_is_cut_anywhere_ends_with_whole_messages_and_a_status(
    haproxy: Haproxy, end: bytes
) -> None:
    first = framed(b"one")
    second = framed(b"two")
    for cut in range(1, len(second)):
        haproxy.answers = [chunked(first[:cut], first[cut:] + second[:cut]) + end, chunked(first[:cut]) + end]
        async with haproxy.call(WEB, way=STREAM) as response:
            assert await response.read() == first + trailer_frame(NODE_LOST)
        async with haproxy.call(WEB, way=STREAM) as response:
            assert (response.headers["grpc-status"], await response.read()) == ("14", b"")


async def test_a_message_too_large_to_buffer_is_passed_through_and_a_cut_in_it_breaks_the_response(
    haproxy: Haproxy,
) -> None:
    large = framed(bytes(MAX_MESSAGE_BYTES + 1))
    haproxy.answers = [answer(large[5:], b"two"), chunked(large[:100])]
    async with haproxy.call(WEB) as response:
        assert await response.read() == large + framed(b"two") + trailer_frame([(b"grpc-status", b"0")])
    async with haproxy.call(WEB) as response:
        with pytest.raises(aiohttp.ClientPayloadError):
            await response.read()


async def test_a_refusal_arrives_although_haproxy_closes_without_reading_the_body(haproxy: Haproxy) -> None:
    haproxy.reads, haproxy.answers = False, [status(12)]
    async with haproxy.call(WEB, framed(bytes(1_000_000))) as response:
        assert response.headers["grpc-status"] == "12"


async def test_an_upload_beyond_the_memory_budget_is_refused(haproxy: Haproxy) -> None:
    haproxy.budget.total = 10 * CALL_BYTES
    async with haproxy.call(WEB, framed(bytes(5 * CALL_BYTES))) as response:
        assert response.headers["grpc-status"] == "8"
    assert haproxy.asked == []


async def test_an_upload_that_stalls_is_ended(haproxy: Haproxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "UPLOAD_TIMEOUT", 0.01)
    reader, writer = await asyncio.open_unix_connection(haproxy.paths.subscriptions_socket)
    head = f"POST / HTTP/1.1\r\nhost: x\r\ncontent-type: {WEB}\r\n{GRPC}: {CALL}\r\ncontent-length: 6\r\n\r\n"
    writer.write(head.encode() + b"\0")
    assert b"grpc-status: 4\r\n" in await reader.readuntil(b"\r\n\r\n")
    writer.close()


async def test_an_invalid_call_is_refused_and_not_forwarded(haproxy: Haproxy) -> None:
    async with haproxy.call(WEB, b"odd") as response:
        assert response.headers["grpc-status"] == "3"
    assert haproxy.asked == []


LACKS = field(1, field(2, number(1, 5)))
HAS = field(1, field(1, field(2, b"x")))


def pruned(response: bytes) -> bytes:
    return response.replace(b"\r\n", f"\r\n{PRUNED}: 1000|0|0|500|0|0|0|-1\r\n".encode(), 1)


@pytest.mark.parametrize(
    ("first", "second", "wins"),
    [
        (answer(LACKS + HAS), answer(HAS + HAS), 1),
        (answer(LACKS + LACKS), answer(LACKS + HAS), 1),
        (answer(LACKS + HAS), answer(HAS + LACKS), 1),
        (answer(LACKS + HAS), answer(LACKS + HAS), 0),
        (answer(LACKS), status(14), 0),
        (status(5), answer(HAS), 1),
        (status(5), status(5), 0),
    ],
)
async def test_missing_data_is_retried_on_a_node_with_more_history(
    haproxy: Haproxy, first: bytes, second: bytes, wins: int
) -> None:
    haproxy.answers = [
        pruned(first).replace(b"x-node: a", b"x-node: 0"),
        second.replace(b"x-node: a", b"x-node: 1"),
    ]
    async with haproxy.call(WEB) as response:
        await response.read()
    assert response.headers.get("x-node", "0") == str(wins)
    assert [HISTORY_RETRY in head for head in haproxy.asked] == [False, True]


@pytest.mark.parametrize(
    "fault", [status(13), answer(field(1, field(2, number(1, 14))))], ids=["call", "item"]
)
async def test_a_fault_of_the_archive_does_not_confirm_that_an_item_is_unknown(
    haproxy: Haproxy, fault: bytes
) -> None:
    haproxy.answers = [pruned(answer(LACKS)), fault]
    async with haproxy.call(WEB) as response:
        assert response.headers["grpc-status"] == "14"


async def test_a_message_that_comes_in_pieces_is_looked_at_as_a_whole(haproxy: Haproxy) -> None:
    whole = framed(LACKS + HAS)
    pieces = b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in (whole[:7], whole[7:]))
    haproxy.answers = [pruned(answer()).replace(b"0\r\ngrpc", pieces + b"0\r\ngrpc"), answer(LACKS + HAS)]
    async with haproxy.call(WEB) as response:
        assert (await response.read()).startswith(whole)
    assert len(haproxy.asked) == 2


async def test_a_successful_or_failed_call_is_not_retried_for_history(haproxy: Haproxy) -> None:
    for said in (answer(HAS), status(13)):
        haproxy.answers = [said]
        async with haproxy.call(WEB) as response:
            await response.read()
    assert len(haproxy.asked) == 2


async def test_a_client_has_so_many_streams_at_once_and_trusted_ones_any_number(haproxy: Haproxy) -> None:
    haproxy.holds = True
    own, others = (f"{ACCOUNT}: {name}\r\n{SUBSCRIPTION_LIMIT}: 1\r\n" for name in ("me", "you"))
    haproxy.answers = [answer(b"x", headers=who, end=False) for who in (own, others, own, "", "", own)]
    async with haproxy.call(WEB, way=STREAM) as first, haproxy.call(WEB, way=STREAM) as other:
        async with haproxy.call(WEB, way=STREAM) as refused:
            assert refused.headers["grpc-status"] == "8"
        for _ in range(2):
            async with haproxy.call(WEB, way=STREAM) as trusted:
                assert "grpc-status" not in trusted.headers
        assert "grpc-status" not in first.headers
        assert "grpc-status" not in other.headers
        first.close()

        async def has_room() -> bool:
            haproxy.answers = [answer(b"x", headers=own, end=False)]
            async with haproxy.call(WEB, way=STREAM) as again:
                return "grpc-status" not in again.headers

        await until(has_room, what="the first stream has ended")
