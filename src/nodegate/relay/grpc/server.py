"""Answers calls that HAProxy hands over: gRPC-Web as browsers read it, and streams with a status though their node is
gone."""

from __future__ import annotations

import asyncio
import base64
import binascii
import re
import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from typing import Self

import h11
from aiohttp import web

from nodegate.common.errors import Malformed
from nodegate.haproxy.config.backend.error_responses import GRPC_CODES
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.relay.headers import CALL, GRPC, MOST, OLDER, STREAM, WHO
from nodegate.nodes.kinds.protobuf import fields, repeated
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.memory.uploads import read_body

PREFIX = 5
"""Bytes before each message: whether it is compressed, and its length."""

LONGEST = 4_194_304
"""Bytes of a message that nodes take."""

Pairs = Iterable[tuple[bytes, bytes]]

CALL_BYTES = 65_536
"""Memory that each call is charged besides its messages: its objects, and one chunk in each direction."""

MAX_BASE64_PADDING = 2000
"""Padding characters in a request. Each padded part is decoded by itself, and clients send one or two."""

_CHUNK = 16_384
_LONGEST_HEAD = 131_072
"""Bytes of headers, and of trailers."""

LOST = ((b"grpc-status", b"14"), (b"grpc-message", b"the node has ended the call, call again"))
"""What is said of a call whose node is gone: UNAVAILABLE, after which clients call again."""

_NOT_PASSED_ON = frozenset(
    f"connection content-length content-type keep-alive transfer-encoding {WHO} {MOST}".encode().split()
)


class Upstream:
    """A call to HAProxy's listener at `place`, as a context manager. `reservation` covers the response.

    `part` is the current message with its prefix, empty after the last one; `trailers` are valid from then on. Messages are
    buffered until they are complete, so that a status can follow whenever the node fails. One that is too large for that,
    or for the memory budget, comes in several parts: `remaining` is the number of its bytes after `part`.
    """

    def __init__(self, place: str, reservation: Reservation) -> None:
        self.place = place
        self._reservation = reservation
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_LONGEST_HEAD)
        # Not an asyncio stream: after a failed write that discards the response, and HAProxy refuses calls without reading them.
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.setblocking(False)
        self._buffer = bytearray()
        self._has_messages = False
        self.part = bytearray()
        self.remaining = 0
        self.headers: Pairs = ()
        self.account = b""
        """Who the call counts for, empty for trusted clients."""
        self.most = 0
        """How many streams that client may have at once."""
        self.trailers: Pairs = LOST

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()
        self._reservation.release()

    async def start(self, path: str, headers: Pairs, body: bytes) -> None:
        """Send the request, and read the response up to its first `part`. Failures show in `trailers`."""
        length = (b"content-length", b"%d" % len(body))
        request = self._http.send(h11.Request(method="POST", target=path, headers=[*headers, length]))
        try:
            await asyncio.get_running_loop().sock_connect(self._socket, self.place)
        except OSError:
            return
        sending = asyncio.create_task(self._send(request, body))
        try:
            if isinstance(head := await self._next(), h11.Response):
                self._read_head(head)
                await self.advance()
                self._has_messages = bool(self.part)
        finally:
            sending.cancel()
            await asyncio.wait([sending])

    def abort(self) -> None:
        with suppress(OSError):  # not connected
            self._socket.shutdown(socket.SHUT_RDWR)

    @property
    def status(self) -> bytes | None:
        """gRPC's status if it came in place of any message."""
        return None if self._has_messages else dict(self.trailers).get(b"grpc-status", b"2")

    async def advance(self) -> None:
        """Read the next `part`."""
        self.part = bytearray()
        self._reservation.release()
        size = PREFIX
        if not self.remaining and await self._fill(PREFIX):
            size += int.from_bytes(self._buffer[1:PREFIX])
            if size > PREFIX + LONGEST or not self._reservation.try_grow(size):
                self.remaining = size
        if self.remaining and await self._fill(1):
            size = min(self.remaining, len(self._buffer))
            self.remaining -= size
        if await self._fill(size):
            self.part, self._buffer = self._buffer, self._buffer[size:]
            del self.part[size:]
        elif (self._buffer or self.remaining) and dict(self.trailers).get(b"grpc-status") == b"0":
            self.trailers = LOST  # a truncated message is no success

    async def _send(self, *parts: bytes) -> None:
        with suppress(OSError):
            for part in parts:
                await asyncio.get_running_loop().sock_sendall(self._socket, part)

    async def _fill(self, size: int) -> bool:
        """Buffer at least `size` bytes. Returns False if the response ends before."""
        while len(self._buffer) < size and (data := await self._data()):
            self._buffer += data
        return len(self._buffer) >= size

    def _read_head(self, head: h11.Response) -> None:
        told = dict(head.headers)
        self.account, self.most = told.get(WHO.encode(), b""), int(told.get(MOST.encode(), b"0"))
        headers = [(name, value) for name, value in head.headers if name not in _NOT_PASSED_ON]
        self.headers = [pair for pair in headers if not pair[0].startswith(b"grpc-")]
        status = [pair for pair in headers if pair[0].startswith(b"grpc-")]
        if head.status_code != 200:
            code = GRPC_CODES.get(head.status_code, 2)
            status = [(b"grpc-status", b"%d" % code), (b"grpc-message", b"HTTP status %d" % head.status_code)]
        if b"grpc-status" in dict(status):
            self.trailers = status
        else:
            self.headers += status

    async def _data(self) -> bytes:
        """The next part, empty at the end."""
        if self._http.their_state is not h11.SEND_BODY:
            return b""
        event = await self._next()
        if isinstance(event, h11.EndOfMessage) and event.headers:
            self.trailers = list(event.headers)
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    async def _next(self) -> object:
        """None when the answer breaks off."""
        with suppress(OSError, h11.RemoteProtocolError):
            while True:
                event = self._http.next_event()
                if event is h11.NEED_DATA:
                    self._http.receive_data(await asyncio.get_running_loop().sock_recv(self._socket, _CHUNK))
                elif not isinstance(event, h11.InformationalResponse):
                    return event
        return None


WEB, TEXT = "application/grpc-web", "application/grpc-web-text"
NOT_FOUND = 5
"""gRPC's code."""

INVALID = (b"grpc-status", b"3")
TOO_MANY = (
    (b"grpc-status", b"8"),
    (b"grpc-message", b"too many streams of this client at once (client.max_subscriptions)"),
    (b"grpc-retry-pushback-ms", b"10000"),
)
OVER_BUDGET = (
    (b"grpc-status", b"8"),
    (b"grpc-message", b"the gateway's memory budget for this client is exhausted, try again later"),
    (b"grpc-retry-pushback-ms", b"1000"),
)
STALLED = ((b"grpc-status", b"4"), (b"grpc-message", b"the request body did not arrive in time"))
_ANSWERED = frozenset({None, b"0"})
"""What `Upstream.status` says of a call that did not fail."""

_OWN = frozenset(
    {b"accept", b"accept-encoding", b"connection", b"content-length", b"content-type", b"expect", b"keep-alive", b"te",
     b"transfer-encoding", b"x-grpc-web", GRPC.encode()}
)  # fmt: skip
"""Headers of the request to HAProxy that say nothing to the node."""


class GrpcCalls:
    def __init__(self, paths: Paths, budget: MemoryBudget) -> None:
        self._places = {STREAM: str(paths.grpc_streams_socket), CALL: str(paths.grpc_socket)}
        self._budget = budget
        self._open: set[Upstream] = set()

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        kind = request.content_type
        answer = (_WebAnswer if kind.startswith(WEB) else _Answer)(headers={"content-type": kind})
        with ExitStack() as stack:
            try:
                await stack.enter_context(self._reserve(request)).grow(CALL_BYTES)
                found = await self._call(request, stack)
            except Malformed as error:
                return answer.refuse((INVALID, (b"grpc-message", str(error).encode())))
            except OverBudget:
                return answer.refuse(OVER_BUDGET)
            except TimeoutError:
                return answer.refuse(STALLED)
            if self._has_too_many(found):
                return answer.refuse(TOO_MANY)
            return await answer.pass_on(request, found)

    def _reserve(self, request: web.BaseRequest) -> Reservation:
        # After an upgrade, the previous HAProxy worker still sends calls without this header.
        return self._budget.reserve(request.headers.get(WHO, ""))

    async def _call(self, request: web.BaseRequest, stack: ExitStack) -> Upstream:
        """Send the call, and again to a node with more history if the first one lacks something. Raises as `_message`."""
        suffix = request.content_type.partition("+")[2] or "proto"
        own = ((b"te", b"trailers"), (b"content-type", f"application/grpc+{suffix}".encode()))
        headers = [*(pair for pair in request.raw_headers if pair[0].lower() not in _OWN), *own]
        with self._reserve(request) as upload:
            body = await _message(request, upload)
            first = self._upstream(request, stack)
            await first.start(request.path_qs, headers, body)
            if not (lacks := self._lacks(first)):
                return first
            second = self._upstream(request, stack)
            await second.start(request.path_qs, [*headers, (OLDER.encode(), b"1")], body)
            return second if second.status in _ANSWERED and self._lacks(second) < lacks else first

    def _upstream(self, request: web.BaseRequest, stack: ExitStack) -> Upstream:
        upstream = stack.enter_context(Upstream(self._places[request.headers[GRPC]], self._reserve(request)))
        self._open.add(upstream)
        stack.callback(self._open.discard, upstream)
        return upstream

    def _lacks(self, upstream: Upstream) -> int:
        """How much of what was asked for the node does not have; 0 for a call that failed for another reason."""
        if upstream.status not in _ANSWERED:
            return int(upstream.status == b"%d" % NOT_FOUND)
        if upstream.place != self._places[CALL] or upstream.remaining:
            return 0
        return missing(bytes(upstream.part[PREFIX:]))

    def _has_too_many(self, new: Upstream) -> bool:
        """Whether the client of a new stream has too many with it."""
        if new.place != self._places[STREAM] or not new.account or new.status is not None:
            return False
        own = (each for each in self._open if each.place == new.place and each.account == new.account)
        return sum(each.status is None for each in own) > new.most

    def close(self) -> None:
        """End all calls; their clients are told to call again."""
        for upstream in self._open:
            upstream.abort()


def trailer_frame(trailers: Pairs) -> bytes:
    """The last frame of an answer by gRPC-Web."""
    text = b"".join(b"%b: %b\r\n" % (name.lower(), value) for name, value in trailers)
    return b"\x80" + len(text).to_bytes(PREFIX - 1) + text


def decoded(text: bytes) -> bytes:
    """The frames in base64, of which each part may have its own end. Raises Malformed."""
    if text.count(b"=") > MAX_BASE64_PADDING:
        raise Malformed("the body has too many base64 parts")
    parts = re.findall(rb"[^=]+={0,2}", text)
    if sum(map(len, parts)) != len(text):
        raise Malformed("the body is not base64")
    try:
        return b"".join(base64.b64decode(part, validate=True) for part in parts)
    except binascii.Error as error:
        raise Malformed("the body is not base64") from error


def missing(message: bytes) -> int:
    """How many parts of an answer are errors that say that there is no such thing: a list of objects or transactions has
    either a result or a status (field 2) for each. 0 for what has no such parts."""
    try:
        parts = [fields(part).get(2) for part in repeated(message, 1) if isinstance(part, bytes)]
        return sum(isinstance(status, bytes) and fields(status).get(1) == NOT_FOUND for status in parts)
    except Malformed:
        return 0


def check_call(body: bytes) -> None:
    """A call has one whole message. Raises Malformed."""
    if len(body) < PREFIX or body[0] > 1 or int.from_bytes(body[1:PREFIX]) != len(body) - PREFIX:
        raise Malformed("the body is not one whole message")


async def _message(request: web.BaseRequest, reservation: Reservation) -> bytes:
    """The call's one message with its prefix. Raises Malformed, OverBudget, and TimeoutError for an upload that stalls."""
    text = request.content_type.startswith(TEXT)
    max_bytes = (LONGEST + PREFIX) * (4 if text else 3) // 3 + 4
    body = await read_body(request, reservation, max_bytes)
    if len(body) > max_bytes:
        raise Malformed(f"the message is longer than {LONGEST} bytes")
    message = decoded(body) if text else body
    check_call(message)
    return message


class _Answer(web.StreamResponse):
    """A gRPC response. aiohttp cannot write trailers, so the last chunk is written here."""

    _has_ended = False

    def refuse(self, status: Pairs) -> web.StreamResponse:
        """Give the status alone."""
        self._add(status)
        self.content_length = 0
        return self

    async def pass_on(self, request: web.BaseRequest, upstream: Upstream) -> web.StreamResponse:
        """Send each message as it comes, and the status after the last one."""
        self._add(upstream.headers)
        if upstream.status is not None:
            return self.refuse(upstream.trailers)
        if (transport := request.transport) is None:
            return self
        # Backpressure after each chunk: the memory budget does not cover the transport's buffer.
        transport.set_write_buffer_limits(0)
        with suppress(ConnectionError):  # the client has left
            self.enable_chunked_encoding()
            await self.prepare(request)
            while upstream.part:
                for start in range(0, len(upstream.part), _CHUNK):
                    await self._send(bytes(upstream.part[start : start + _CHUNK]))
                    await request.writer.drain()
                await upstream.advance()
            if not transport.is_closing():
                await self._end(transport, upstream)
        return self

    async def write_eof(self, data: bytes = b"") -> None:
        if not self._has_ended:
            await super().write_eof(data)

    def _add(self, headers: Pairs) -> None:
        for name, value in headers:
            self.headers.add(name.decode("latin-1"), value.decode("latin-1"))

    async def _send(self, data: bytes) -> None:
        await self.write(data)

    async def _end(self, transport: asyncio.Transport, upstream: Upstream) -> None:
        transport.write(b"0\r\n" + b"".join(b"%b: %b\r\n" % pair for pair in upstream.trailers) + b"\r\n")
        self._has_ended = True


class _WebAnswer(_Answer):
    """An answer by gRPC-Web, in base64 if the client has asked so."""

    async def _send(self, data: bytes) -> None:
        await self.write(base64.b64encode(data) if self.content_type.startswith(TEXT) else data)

    async def _end(self, transport: asyncio.Transport, upstream: Upstream) -> None:
        if upstream.remaining:  # the client would read the trailers as the rest of the message
            transport.close()
        else:
            await self._send(trailer_frame(upstream.trailers))
