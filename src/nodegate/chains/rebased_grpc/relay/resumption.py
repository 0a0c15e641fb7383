"""Resumes a gRPC stream of checkpoints at another node when its node is lost. See docs/decisions/subscriptions.md."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import Self

from nodegate.chains.rebased_grpc.cursor import HEIGHT_HEADER, Cursor, Place, parse_height
from nodegate.chains.rebased_grpc.relay.upstream import NODE_LOST, Pairs, Upstream
from nodegate.errors import Malformed
from nodegate.relay.memory.budget import Reservation

MAX_HELD_BYTES = 32 * 2**20
"""The most bytes of one checkpoint that are held back until its end."""

PAUSES = (0.0, 0.1, 0.4, 0.5, 1.0, 2.0, 2.0, 2.0, 2.0)
"""Seconds before each attempt to resume a stream. Together they outlast the ejection of a node."""

STABLE_SECONDS = 5.0
"""Seconds that a resumed gRPC stream must last, with at least one new checkpoint, to count as stable. If a stable
stream breaks, the backoff between attempts to resume it starts from the beginning."""

MAX_RESUMING_SECONDS = 30.0
"""Seconds after a gRPC stream has lost its node, after which the relay starts no further attempt to resume it. Limiting
only the number of attempts would not do, because one attempt at a hung node takes a minute."""

_OK = b"0"
_COMPLETE = ((b"grpc-status", _OK),)

_NODE_GONE = frozenset({_OK, b"8", b"14"})
"""The gRPC statuses of a node that is shutting down, or is gone but not yet ejected: a premature OK, RESOURCE_EXHAUSTED
and UNAVAILABLE."""

_NODE_FAILED = frozenset({b"2", b"5", b"13"})
"""The gRPC statuses UNKNOWN, NOT_FOUND and INTERNAL. A stream that ends with one of them is resumed only once at
each checkpoint. Further attempts would be futile: they go to the same node, unless that node has just left service or
pruned the data."""

Resume = Callable[[bytes, ExitStack], Awaitable[Upstream | None]]
"""A function that requests the rest of a stream, and registers its clean-up on the stack. It returns None if no node
can serve the stream now."""


def height_of(upstream: Upstream) -> int | None:
    return parse_height(dict(upstream.headers).get(HEIGHT_HEADER, b""))


def has_begun(upstream: Upstream) -> bool:
    """Whether a node has accepted this streaming gRPC call. That includes a node that sent its headers, but was lost or
    shut down before its first message."""
    is_cut_short = upstream.trailers is NODE_LOST or upstream.status == _OK
    return upstream.status is None or (is_cut_short and height_of(upstream) is not None)


class ResumedStream:
    """A gRPC stream of checkpoints that continues at another node if its node ends it early. It is a context manager,
    and is read like an `Upstream`.

    A checkpoint's messages are buffered until the checkpoint is complete, so that a new node can send it again from its
    start. A checkpoint that is too large to buffer is passed on as it arrives, and the stream fails if the node is lost
    in the middle of it.

    - `stack`: closes the call `first`.
    - `reservation`: the memory for the buffered messages."""

    def __init__(
        self, first: Upstream, stack: ExitStack, cursor: Cursor, reservation: Reservation, resume: Resume
    ) -> None:
        self.headers = first.headers
        self.trailers: Pairs = NODE_LOST
        self.part = bytearray()
        self.remaining = 0
        self.status: bytes | None = None
        self._upstream: Upstream | None = first
        self._stack = stack
        self._cursor: Cursor | None = cursor
        """Tracks the next checkpoint that the client needs, from which another node would resume the stream. None once
        the stream can no longer be resumed."""
        self._reservation = reservation
        self._resume = resume
        self._held: list[tuple[bytearray, int]] = []
        self._ready: deque[tuple[bytearray, int]] = deque()
        """The gRPC messages that are ready to be sent to the client. Each item is a message or a piece of one, with the
        number of that message's bytes that are still to come."""
        self._held_bytes = 0
        self._is_part_taken = False
        self._is_in_message = False
        self._is_overflowing = False
        self._attempts = 0
        """The number of attempts to resume the stream since the last successful one."""
        self._lost_at = 0.0
        self._resumed_at = 0.0
        self._resumed_from = cursor.next
        cursor.begin(height_of(first))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        self._reservation.release()

    async def start(self) -> None:
        """Read the stream's first message into `part`. If the stream ends without a message, store its gRPC status in
        `status`."""
        await self.advance()
        if not self.part:
            self.status = dict(self.trailers).get(b"grpc-status", b"2")

    async def advance(self) -> None:
        """Read the next message, or the next piece of a large one, into `part`."""
        self.part = bytearray()
        if not self._ready:
            self._reservation.try_resize(self._held_bytes)
        while not self._ready and (upstream := self._upstream):
            if self._is_part_taken:
                await upstream.advance()
            self._is_part_taken = bool(upstream.part)
            if upstream.part:
                self._take(upstream.part, upstream.remaining)
            else:
                self._upstream = await self._successor(upstream)
        if self._ready:
            self.part, self.remaining = self._ready.popleft()

    def stop_resuming(self) -> None:
        self._cursor = None

    def _take(self, part: bytearray, remaining: int) -> None:
        place = self._follow(None if remaining or self._is_in_message else bytes(part))
        self._is_in_message = bool(remaining)
        if place is not Place.WITHIN:
            self._release_held()
            self._is_overflowing = False
        if place is not Place.BETWEEN and not self._is_overflowing:
            if self._held_bytes + len(part) <= MAX_HELD_BYTES and self._reservation.try_grow(len(part)):
                self._held.append((part, remaining))
                self._held_bytes += len(part)
                return
            self._release_held()
            self._is_overflowing = True
        self._ready.append((part, remaining))

    def _follow(self, message: bytes | None) -> Place:
        try:
            return self._cursor.read(message) if self._cursor else Place.BETWEEN
        except Malformed:
            self.stop_resuming()
            return Place.BETWEEN

    def _release_held(self) -> None:
        self._ready.extend(self._held)
        self._drop_held()

    def _drop_held(self) -> None:
        self._held.clear()
        self._held_bytes = 0

    async def _successor(self, ended: Upstream) -> Upstream | None:
        """Resume the stream after the gRPC call `ended` has ended, and return the new call. If the stream is complete
        or cannot be resumed, store its final status in `trailers`, and return None."""
        self.trailers = ended.trailers
        status = dict(ended.trailers).get(b"grpc-status", b"2")
        cursor = self._cursor
        if status == _OK and (cursor is None or cursor.is_complete(height_of(ended))):
            self._release_held()
            return None
        if cursor is None:
            return None
        if not cursor.has_rest:
            self.trailers = _COMPLETE
            return None
        if status == _OK:
            self.trailers = NODE_LOST
        has_advanced = cursor.next != self._resumed_from
        if has_advanced and _now() - self._resumed_at >= STABLE_SECONDS:
            self._attempts = 0
        may_help = status in _NODE_GONE or (status in _NODE_FAILED and (has_advanced or not self._attempts))
        if not may_help or self._is_overflowing:
            return None
        self._drop_held()
        self._reservation.release()
        self._is_in_message = False
        return await self._next_attempt(cursor)

    async def _next_attempt(self, cursor: Cursor) -> Upstream | None:
        if not self._attempts:
            self._lost_at = _now()
        while self._attempts < len(PAUSES) and _now() - self._lost_at < MAX_RESUMING_SECONDS:
            self._stack.close()
            await asyncio.sleep(PAUSES[self._attempts])
            self._attempts += 1
            if self._cursor is None:
                break
            if upstream := await self._resume(cursor.request(), self._stack):
                cursor.begin(height_of(upstream))
                self._resumed_at = _now()
                self._resumed_from = cursor.next
                return upstream
            self.trailers = NODE_LOST
        return None


def _now() -> float:
    return asyncio.get_running_loop().time()
