"""The gRPC proxy: translates gRPC-Web for browsers, repeats lookups, and resumes a stream or ends it with a status if its node is gone."""

from __future__ import annotations

import asyncio
import base64
import binascii
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial

from aiohttp import web

from nodegate.chains.rebased_grpc.cursor import PATH as RESUMABLE_PATH
from nodegate.chains.rebased_grpc.cursor import Cursor, begins_checkpoint
from nodegate.chains.rebased_grpc.relay.lookups import Lookup
from nodegate.chains.rebased_grpc.relay.preference import send_preferred
from nodegate.chains.rebased_grpc.relay.resumption import ResumedStream, has_begun
from nodegate.chains.rebased_grpc.relay.upstream import (
    CHUNK_BYTES,
    MAX_MESSAGE_BYTES,
    NODE_LOST,
    Pairs,
    Upstream,
)
from nodegate.chains.rebased_grpc.relay.whereabouts import Whereabouts
from nodegate.chains.rebased_grpc.requests import SERVICE_INFO
from nodegate.errors import Malformed
from nodegate.haproxy.contract.headers import (
    CALL,
    CLIENT_NETWORK,
    DECISION,
    GRPC,
    RESUMED,
    STREAM,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.receipts import count_notification
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, framed
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import StreamClient
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.memory.uploads import read_body
from nodegate.relay.requests.results.gaps import NO_HISTORY
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.requests.sending.job import decision_in
from nodegate.relay.subscriptions.relayed import change_count

CALL_BYTES = 65_536
"""Bytes of the relay's memory budget that each gRPC call reserves besides its messages: for its Python objects, and for
one chunk of data in each direction."""

MAX_RESUMED_REQUEST_BYTES = 65_536
"""The largest request that is kept for the lifetime of its stream, so that the stream can be resumed. Real filters are
far smaller."""

MAX_BASE64_PADDING = 2000
"""The most padding characters in a base64 request. This bounds the work, because each padded part is decoded
separately. Real clients send one or two parts."""

HISTORY_LOST = ((b"grpc-status", b"14"), (b"grpc-message", NO_HISTORY.encode()))

WEB = "application/grpc-web"
TEXT = "application/grpc-web-text"

INVALID = (b"grpc-status", b"3")
TOO_MANY_STREAMS = (
    (b"grpc-status", b"8"),
    (b"grpc-message", b"too many concurrent streams from this client (client.max_subscriptions)"),
    (b"grpc-retry-pushback-ms", b"10000"),
)
OVER_BUDGET = (
    (b"grpc-status", b"8"),
    (b"grpc-message", b"the gateway's memory budget for this client is exhausted, try again later"),
    (b"grpc-retry-pushback-ms", b"1000"),
)
EXHAUSTED = ((b"grpc-status", b"8"), (b"grpc-message", b"the quota of this API key is exhausted"))
STALLED = ((b"grpc-status", b"4"), (b"grpc-message", b"the request body did not arrive in time"))

_REPEATED = ((RESUMED.encode(), b"1"),)

_DROPPED_REQUEST_HEADERS = frozenset(
    {b"accept", b"accept-encoding", b"connection", b"content-length", b"content-type", b"expect", b"keep-alive", b"te",
     b"transfer-encoding", b"x-grpc-web", GRPC.encode(), DECISION.encode()}
)  # fmt: skip
"""Request headers that are not forwarded to the node."""


class GrpcProxy:
    def __init__(self, paths: Paths, budget: MemoryBudget, whereabouts: Whereabouts, lanes: Lanes) -> None:
        self._lanes = lanes
        self._whereabouts = whereabouts
        self._clients = {
            STREAM: StreamClient(paths.grpc_streams_socket),
            CALL: StreamClient(paths.grpc_socket),
        }
        self._budget = budget
        self._stream_counts: Counter[bytes] = Counter()
        """The number of open gRPC streams of each client, by the identity under which HAProxy limits that client."""
        self._resumable: set[ResumedStream] = set()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        content_type = request.content_type
        response = (_GrpcWebResponse if content_type.startswith(WEB) else _GrpcResponse)(
            headers={"content-type": content_type}
        )
        with ExitStack() as stack:
            bill = stack.enter_context(Bill.of(request.headers))
            calls = stack.enter_context(ExitStack())
            reservation = stack.enter_context(self._reserve(request))
            try:
                await reservation.grow(CALL_BYTES)
                with self._reserve(request) as upload:
                    upstream, cursor = await self._first_call(request, upload, calls, bill)
            except Malformed as error:
                return response.refuse((INVALID, (b"grpc-message", str(error).encode())))
            except OverBudget:
                return response.refuse(OVER_BUDGET)
            except TimeoutError:
                return response.refuse(STALLED)
            if upstream is None:
                return response.refuse(HISTORY_LOST)
            source: Upstream | ResumedStream = upstream
            if request.headers[GRPC] == STREAM and has_begun(upstream):
                if not self._admit_stream(upstream, stack):
                    return response.refuse(TOO_MANY_STREAMS)
                if cursor and reservation.try_grow(len(cursor.request())):
                    source = await self._resumable_stream(request, upstream, cursor, calls, stack)
            if source.status is None or source.trailers is not NODE_LOST:
                bill.commit()
            if bill.key and request.headers[GRPC] == STREAM:
                response.count_message = partial(count_notification, bill.key, bill.pool, bill.method)
            return await response.stream(request, source)

    def _reserve(self, request: web.BaseRequest) -> Reservation:
        return self._budget.reserve(request.headers.get(CLIENT_NETWORK, ""))

    async def _first_call(
        self, request: web.BaseRequest, upload: Reservation, stack: ExitStack, bill: Bill
    ) -> tuple[Upstream | None, Cursor | None]:
        """Read a client's gRPC request, and send it to a node. Return the node's response and, for a stream that can be
        resumed, a cursor that tracks the stream's position. Raises Malformed, OverBudget and TimeoutError."""
        body = await _message(request, upload)
        cursor = None
        if request.path == RESUMABLE_PATH and len(body) <= MAX_RESUMED_REQUEST_BYTES:
            # A request that the relay cannot parse is still forwarded, so that the node returns its own error.
            with suppress(Malformed):
                cursor = Cursor(body)
        return await self._call(request, body, stack, bill), cursor

    async def _call(
        self, request: web.BaseRequest, body: bytes, stack: ExitStack, bill: Bill, further_headers: Pairs = ()
    ) -> Upstream | None:
        """Send a gRPC call to a node, repeat it at others while items are missing, and return the most complete
        response. Return None if a missing item may have been pruned, and no node could rule that out."""
        suffix = request.content_type.partition("+")[2] or "proto"
        own = ((b"te", b"trailers"), (b"content-type", f"application/grpc+{suffix}".encode()))
        headers = [
            *(pair for pair in request.raw_headers if pair[0].lower() not in _DROPPED_REQUEST_HEADERS),
            *own,
            *further_headers,
        ]

        async def attempt(bill: Bill, path: str, body: bytes, headers: Pairs) -> Upstream:
            upstream = Upstream(self._clients[request.headers[GRPC]], self._reserve(request), bill)
            await stack.enter_context(upstream).start(path, headers, body)
            # A node that has pruned a checkpoint's objects fails only after it has sent the checkpoint's header.
            if upstream.kept_from is not None and begins_checkpoint(path, bytes(upstream.part)):
                await upstream.look_ahead()
            return upstream

        async def repeat(path: str, body: bytes, further: Pairs) -> Upstream:
            with _free_bill(request) as free:
                return await attempt(free, path, body, [*headers, *_REPEATED, *further])

        async def first(further: Pairs = ()) -> Upstream:
            return await attempt(bill, request.path_qs, body, [*headers, *further])

        again = partial(repeat, request.path_qs, body)
        send: Callable[[], Awaitable[Upstream]] = first
        # HAProxy attaches the decision only to calls with `prefer_trusted`.
        if request.headers[GRPC] == CALL and (decision := decision_in(request.headers.get(DECISION, ""))):
            members = self._whereabouts.members_of(bill.pool)
            send = partial(send_preferred, self._lanes, members, decision, bill, first, again)
        return await Lookup(
            pool=bill.pool,
            path=request.path,
            message=body[GRPC_PREFIX_BYTES:],
            is_stream=request.headers[GRPC] == STREAM,
            send=send,
            repeat=again,
            read_head=partial(repeat, SERVICE_INFO, framed(b"")),
            whereabouts=self._whereabouts,
        ).run()

    async def _resumable_stream(
        self, request: web.BaseRequest, first: Upstream, cursor: Cursor, calls: ExitStack, stack: ExitStack
    ) -> ResumedStream:
        """Wrap the gRPC stream `first` so that it continues at another node if its node is lost, and read its first
        message. `calls` closes the calls to nodes that were made so far. The new stream is closed with `stack`."""

        async def resume(body: bytes, calls: ExitStack) -> Upstream | None:
            with _free_bill(request) as free:
                return await self._call(request, body, calls, free, _REPEATED)

        stream = stack.enter_context(ResumedStream(first, calls, cursor, self._reserve(request), resume))
        self._resumable.add(stream)
        stack.callback(self._resumable.discard, stream)
        await stream.start()
        return stream

    def _admit_stream(self, new: Upstream, stack: ExitStack) -> bool:
        """Count a new stream until `stack` is closed. Return False if its account has too many already."""
        account = new.account
        if not account:
            return True
        if self._stream_counts[account] >= new.max_streams:
            return False
        self._stream_counts[account] += 1
        stack.callback(change_count, self._stream_counts, account, -1)
        return True

    def end_streams(self) -> None:
        """End the streams, with a status that makes clients retry. Other calls, such as payments, may finish."""
        for stream in self._resumable:
            stream.stop_resuming()
        self._clients[STREAM].close()

    def close(self) -> None:
        self._clients[CALL].close()


def _free_bill(request: web.BaseRequest) -> Bill:
    """Return a throwaway bill for a repeat of a gRPC call. It is never committed, so that the client pays only for the
    first attempt."""
    return Bill.of(request.headers)


def trailer_frame(trailers: Pairs) -> bytes:
    text = b"".join(b"%b: %b\r\n" % (name.lower(), value) for name, value in trailers)
    return b"\x80" + len(text).to_bytes(GRPC_PREFIX_BYTES - 1) + text


def decode_base64(text: bytes) -> bytes:
    """Decode base64 that may consist of several padded parts. Raises Malformed."""
    if text.count(b"=") > MAX_BASE64_PADDING:
        raise Malformed("the body has too many base64 parts")
    parts = re.findall(rb"[^=]+={0,2}", text)
    if sum(map(len, parts)) != len(text):
        raise Malformed("the body is not base64")
    try:
        return b"".join(base64.b64decode(part, validate=True) for part in parts)
    except binascii.Error as error:
        raise Malformed("the body is not base64") from error


def check_call(body: bytes) -> None:
    """Check that the body is exactly one complete message. Raises Malformed."""
    if (
        len(body) < GRPC_PREFIX_BYTES
        or body[0] > 1
        or int.from_bytes(body[1:GRPC_PREFIX_BYTES]) != len(body) - GRPC_PREFIX_BYTES
    ):
        raise Malformed("the body is not one whole message")


async def _message(request: web.BaseRequest, reservation: Reservation) -> bytes:
    """Read a request's single gRPC message, with its length prefix. Raises Malformed, OverBudget, and TimeoutError if
    the upload stalls."""
    text = request.content_type.startswith(TEXT)
    max_bytes = (MAX_MESSAGE_BYTES + GRPC_PREFIX_BYTES) * (4 if text else 3) // 3 + 4
    body = await read_body(request.content, reservation, max_bytes)
    if len(body) > max_bytes:
        raise Malformed(f"the message is longer than {MAX_MESSAGE_BYTES} bytes")
    message = decode_base64(body) if text else body
    check_call(message)
    return message


class _GrpcResponse(web.StreamResponse):
    """A gRPC response to a client. gRPC sends its status in HTTP trailers, which aiohttp cannot write, so this class
    writes the final chunk with the trailers directly to the socket."""

    _has_ended = False
    count_message: Callable[[], bool] | None = None
    """A callback that charges the client's API key for one streamed message, like for a subscription's notification. It
    returns False if the key's quota is exhausted, which ends the stream."""

    def refuse(self, status: Pairs) -> web.StreamResponse:
        self._add(status)
        self.content_length = 0
        return self

    async def stream(
        self, request: web.BaseRequest, upstream: Upstream | ResumedStream
    ) -> web.StreamResponse:
        """Pass the node's gRPC messages on to the client as they arrive, followed by the call's status."""
        self._add(upstream.headers)
        if upstream.status is not None:
            return self.refuse(upstream.trailers)
        if (transport := request.transport) is None:
            return self
        # Make each write wait until the socket has taken the data. Otherwise a slow client would fill asyncio's write
        # buffer, which the relay's memory budget does not cover.
        transport.set_write_buffer_limits(0)
        # A ConnectionError only means that the client has disconnected.
        with suppress(ConnectionError):
            self.enable_chunked_encoding()
            await self.prepare(request)
            starts_message = True
            while upstream.part:
                if starts_message and self.count_message and not self.count_message():
                    upstream.trailers = EXHAUSTED
                    break
                starts_message = not upstream.remaining
                for start in range(0, len(upstream.part), CHUNK_BYTES):
                    await self._send(bytes(upstream.part[start : start + CHUNK_BYTES]))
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

    async def _end(self, transport: asyncio.Transport, upstream: Upstream | ResumedStream) -> None:
        transport.write(b"0\r\n" + b"".join(b"%b: %b\r\n" % pair for pair in upstream.trailers) + b"\r\n")
        self._has_ended = True


class _GrpcWebResponse(_GrpcResponse):
    """A gRPC-Web response, in base64 if the request was."""

    async def _send(self, data: bytes) -> None:
        await self.write(base64.b64encode(data) if self.content_type.startswith(TEXT) else data)

    async def _end(self, transport: asyncio.Transport, upstream: Upstream | ResumedStream) -> None:
        # If only a part of a message was sent, close the connection without a status. gRPC-Web puts its trailers into
        # the body, where the client would mistake them for the rest of the message.
        if upstream.remaining:
            transport.close()
        else:
            await self._send(trailer_frame(upstream.trailers))
