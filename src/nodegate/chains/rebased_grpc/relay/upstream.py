"""One gRPC call to a node, read message by message."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Self

from nodegate.haproxy.contract.errors import GRPC_CODES
from nodegate.haproxy.contract.grpc import GRPC_RESPONSE_HEADERS
from nodegate.haproxy.contract.headers import (
    ACCOUNT,
    ANSWERED,
    CHARGED,
    PRUNED,
    SOURCE,
    SUBSCRIPTION_LIMIT,
)
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES
from nodegate.model.responses import NO_SNIFFING
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Reply, StreamClient
from nodegate.relay.http.messages import decode, encode
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.results.gaps import kept_by_all
from nodegate.relay.requests.sending.sender import parse_heights

MAX_MESSAGE_BYTES = 4_194_304
"""The largest message that nodes accept."""

Pairs = Iterable[tuple[bytes, bytes]]

CHUNK_BYTES = 16_384

NODE_LOST = ((b"grpc-status", b"14"), (b"grpc-message", b"the node has ended the call, call again"))
"""The status of a call whose node is gone: UNAVAILABLE, which clients retry."""

_STATUS_TRAILERS = frozenset({b"grpc-status", b"grpc-message", b"grpc-status-details-bin"})

_DROPPED_RESPONSE_HEADERS = frozenset(
    name.encode()
    for name in (
        ANSWERED,
        *GRPC_RESPONSE_HEADERS,
        "connection",
        "content-length",
        "content-type",
        "keep-alive",
        "transfer-encoding",
        ACCOUNT,
        SUBSCRIPTION_LIMIT,
    )
)


class Upstream:
    """One gRPC call that the relay sends to a node through HAProxy, as a context manager.

    Each response message is buffered until it is complete. If the node fails halfway through one, the client thus gets
    an error status instead of half a message. Only a message that is too large to buffer is passed on in pieces.

    - `reservation`: the memory for the response.
    - `bill`: collects the call's charge to the client's API key."""

    def __init__(self, client: StreamClient, reservation: Reservation, bill: Bill) -> None:
        self._client = client
        self._bill = bill
        self._reservation = reservation
        self._reply: Reply | None = None
        self._buffer = bytearray()
        self._has_messages = False
        self.part = bytearray()
        """The current message with its length prefix, or a piece of a large one; empty after the last message."""
        self.remaining = 0
        """Bytes of the current message that are still to come after the current piece."""
        self.headers: Pairs = ()
        self.node = ""
        """The id of the node that has responded."""
        self.account = b""
        """The client under which HAProxy counts this call for its limits; empty if the client is exempt from limits."""
        self.max_streams = 0
        """The most gRPC streams that this call's client may have open at once."""
        self.trailers: Pairs = NODE_LOST
        """The call's gRPC status and other trailers. They are valid once the last message has been read."""
        self.kept_from: int | None = None
        """The oldest checkpoint that the responding node is sure not to have pruned. None if no other node of the
        pool has a longer history."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._reply is not None:
            self._reply.content.abandon()
        self._reservation.release()

    async def start(self, path: str, headers: Pairs, body: bytes) -> None:
        """Send the request, and read the response up to its first message. A failure is reported in `trailers`, not
        raised."""
        fields = [(decode(name), decode(value)) for name, value in headers]
        try:
            self._reply = await self._client.request("POST", path, fields, body, reuse=False)
        except OSError:
            return
        self._read_head(self._reply)
        await self.advance()
        self._has_messages = bool(self.part)

    @property
    def status(self) -> bytes | None:
        """The gRPC status, if the response ended without any message."""
        if self._has_messages:
            return None
        return dict(self.trailers).get(b"grpc-status", b"2")

    async def look_ahead(self) -> None:
        """Wait for what follows the first message. If that is an error, drop the message, so that the call counts as
        one that has failed at once."""
        if not await self._fill(1) and dict(self.trailers).get(b"grpc-status") != b"0":
            self.part = bytearray()
            self._has_messages = False

    async def advance(self) -> None:
        """Read the next message, or the next piece of a large one, into `part`."""
        self.part = bytearray()
        self._reservation.release()
        size = GRPC_PREFIX_BYTES
        if not self.remaining and await self._fill(GRPC_PREFIX_BYTES):
            size += int.from_bytes(self._buffer[1:GRPC_PREFIX_BYTES])
            if size > GRPC_PREFIX_BYTES + MAX_MESSAGE_BYTES or not self._reservation.try_grow(size):
                self.remaining = size
        if self.remaining and await self._fill(1):
            size = min(self.remaining, len(self._buffer))
            self.remaining -= size
        if await self._fill(size):
            self.part, self._buffer = self._buffer, self._buffer[size:]
            del self.part[size:]
        elif (self._buffer or self.remaining) and dict(self.trailers).get(b"grpc-status") == b"0":
            # The last message is truncated, so the node's status OK must not reach the client.
            self.trailers = NODE_LOST

    async def _fill(self, size: int) -> bool:
        """Buffer at least `size` bytes. Returns False if the response ends before."""
        if self._reply is None:
            return False
        content = self._reply.content
        with suppress(ConnectionError):
            while len(self._buffer) < size and await content.read_into(self._buffer, CHUNK_BYTES):
                pass
        if content.at_eof() and content.trailers:
            self._read_trailers(_pairs(content.trailers))
        return len(self._buffer) >= size

    def _read_head(self, head: Reply) -> None:
        received = head.headers
        if receipt := received.get(CHARGED):
            self._bill.add(receipt)
            self._bill.check(head.status, received)
        if PRUNED in received:
            self.kept_from = kept_by_all(parse_heights(received[PRUNED]))
        self.node = received.get(SOURCE, "")
        self.account = encode(received.get(ACCOUNT, ""))
        self.max_streams = int(received.get(SUBSCRIPTION_LIMIT) or 0)
        headers = [pair for pair in _pairs(received) if pair[0] not in _DROPPED_RESPONSE_HEADERS]
        self.headers = [pair for pair in headers if not pair[0].startswith(b"grpc-")]
        status = [pair for pair in headers if pair[0].startswith(b"grpc-")]
        if head.status != 200:
            code = GRPC_CODES.get(head.status, 2)
            status = [(b"grpc-status", b"%d" % code), (b"grpc-message", b"HTTP status %d" % head.status)]
        if b"grpc-status" in dict(status):
            self.trailers = status
        else:
            self.headers += status

    def _read_trailers(self, trailers: Pairs) -> None:
        # If the node is a third party's, drop all trailers but the gRPC status. HAProxy filters such a node's headers,
        # but not its trailers. The node could use trailers to inject headers, because the trailers of a response
        # without messages reach the client as headers.
        is_screened = NO_SNIFFING in self.headers
        self.trailers = [pair for pair in trailers if not is_screened or pair[0] in _STATUS_TRAILERS]


def _pairs(fields: Mapping[str, str]) -> Pairs:
    return [(encode(name.lower()), encode(value)) for name, value in fields.items()]
