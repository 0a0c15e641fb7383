"""Moves subscriptions that a node serves to another node. Every kind's subscriptions and event streams use this loop.

It subscribes at the next node while the current one still delivers, and holds the next node's events back until the two
streams join. A subclass speaks the protocol, and says when they do. The daemon leaves the relay's connections to a
drained node open for that (`nodegate.haproxy.runtime.release`)."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from typing import Generic, TypeVar

import aiohttp
import msgspec

from nodegate.relay.memory.budget import Reservation
from nodegate.relay.subscriptions.silence import Silence
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.splice import SETTLE_SECONDS, Event, Key, Splice
from nodegate.relay.tasks import cancel_all

log = logging.getLogger("nodegate.subscriptions")

CHECK_INTERVAL, MOVING_INTERVAL = 0.5, 0.1
"""Seconds between two checks whether to change nodes. The second value applies while a move is in progress."""

RETRY_DELAY = 0.5
"""Seconds between two attempts to subscribe at a next node, multiplied by the number of attempts so far."""

MAX_MOVE_SECONDS = 20.0
"""Seconds after which the next node is abandoned if its stream has not joined the drained node's."""

HELD_EVENT_BYTES = 256
"""Bytes of the memory budget reserved for each held event, in addition to its size."""

MAX_HELD_BYTES = 64 * 2**20
"""The size of the memory budget for held events, for feeds that belong to a pool and not to a client."""

MAX_MOVES = 250
"""The limit on second connections to nodes, per `Spares`, up to which subscriptions may leave a drained node."""

MAX_RECENT_COMPARISONS, MAX_COMPARISONS = 16, 4
"""The maximum number of second connections for comparing silent feeds with another node's. The first limit applies to
feeds that have recently fallen silent, the second to all others. Both are low, because nodes limit their
subscribers."""

PAUSE_SECONDS = 5.0
"""Seconds for which comparisons of silent feeds pause, to free the nodes' subscriber slots for new subscriptions."""


class Cause(Enum):
    """Why subscriptions need another node."""

    LOST = auto()
    """The connection to the node has ended."""
    LEAVING = auto()
    """The node is out of service, but still delivers."""
    SILENT = auto()
    """The node has sent no event for a long time. It is replaced only if the next node sends one."""


class Spares:
    """Counts the second connections to nodes, which subscriptions open while they move or compare a silent feed."""

    def __init__(self) -> None:
        self.used = 0
        self.paused_until = 0.0
        """The event loop's time until which no silent feed is compared."""


class Link(ABC):
    """A connection to a node, with the task that reads it."""

    reading: asyncio.Task[None]

    @abstractmethod
    def is_leaving(self) -> bool:
        """True if the node is out of service."""

    @abstractmethod
    async def close(self) -> None: ...


class SocketLink(Link):
    """A WebSocket to a node."""

    def __init__(self, nodes: Sources, socket: Socket) -> None:
        self.socket = socket
        self._nodes = nodes

    def start(self, handle: Callable[[bytes], Awaitable[bool]]) -> None:
        """Pass each of the node's messages to `handle`, until that returns False or the node disconnects."""
        self.reading = asyncio.create_task(self._read(handle))

    async def send(self, document: object) -> None:
        """Send a document as JSON. Raises aiohttp.ClientError and OSError."""
        await self.socket.send_str(msgspec.json.encode(document).decode())

    def is_leaving(self) -> bool:
        return self._nodes.is_leaving(self.socket)

    async def close(self) -> None:
        try:
            await cancel_all([self.reading])
        finally:
            await self.socket.close()

    async def _read(self, handle: Callable[[bytes], Awaitable[bool]]) -> None:
        try:
            while (message := await self.socket.receive()).type is aiohttp.WSMsgType.TEXT:
                if not await handle(message.data.encode()):
                    break
                # The message may be megabytes, so it is freed before the wait for the next one.
                del message
                # Let other tasks run: `receive` does not yield while messages are buffered.
                await asyncio.sleep(0)
        except (aiohttp.ClientError, OSError) as error:
            log.debug("pool %s: lost the WebSocket to a node: %s", self._nodes.pool, error)
        except Exception:
            log.exception("pool %s: cannot handle a node's message", self._nodes.pool)


L = TypeVar("L", bound=Link)


class Handover(ABC, Generic[L, Key, Event]):
    """Keeps subscriptions at a node that is in service.

    - `memory`: an empty reservation for the next node's held events.
    - `splice`: joins the two nodes' streams. A subclass passes it each node's events."""

    recovery_seconds = 0.0
    """Seconds for which a next node is sought after the current one is lost; 0 if missed events cannot be fetched."""

    def __init__(self, memory: Reservation, spares: Spares, splice: Splice[Key, Event]) -> None:
        self.current: L | None = None
        self.next: L | None = None
        self.now = asyncio.get_running_loop().time
        self.splice = splice
        self._memory = memory
        self._spares = spares
        self._silence = Silence(self.now())
        self._has_spare = False
        self._last_cause: Cause | None = None
        self._attempts = 0
        self._turn = 0
        # The event loop's times: of the next attempt, when the next node was subscribed, and when it is given up.
        self._retry_at = self._opened_at = self._expires_at = 0.0
        # When the next node first sent an event that the current one had not.
        self._news_at: float | None = None

    # What a subclass provides

    @abstractmethod
    async def open_next(self, current: L, turn: int) -> L | None:
        """Connect to another node, and subscribe there. Raises aiohttp.ClientError and OSError.

        - `turn`: counts the attempts, so that each can try another node."""

    @abstractmethod
    async def is_joined(self, link: L, cause: Cause) -> bool:
        """True if the next node can take over now. Raises aiohttp.ClientError and OSError."""

    @abstractmethod
    def take_over(self, link: L, due: list[Event]) -> None:
        """Deliver the held events (`due`) of the node that has just become the current one."""

    def is_wanted(self) -> bool:
        return True

    def is_compared(self) -> bool:
        """True if the feed is compared with another node's while it is silent."""
        return False

    async def tick(self, current: L) -> None:
        """Do periodic work at the current node. Raises aiohttp.ClientError and OSError."""

    # What a subclass uses

    def note_event(self) -> None:
        """Record that an event has been delivered."""
        self._silence.end(self.now())
        self._news_at = None

    def note_held(self, size: int, *, is_news: bool) -> bool:
        """Record an event of the next node. Return False if there is no memory to hold it.

        - `is_news`: whether the current node has yet to send it."""
        if is_news and self._news_at is None:
            self._news_at = self.now()
        return self._memory.try_grow(size + HELD_EVENT_BYTES)

    async def make_room(self) -> bool:
        """End all comparisons of silent feeds for a while, and wait for that. Return False if there are none."""
        if not self._spares.used:
            return False
        self._spares.paused_until = self.now() + PAUSE_SECONDS
        await asyncio.sleep(CHECK_INTERVAL + MOVING_INTERVAL)
        return True

    @property
    def overlap_seconds(self) -> float:
        """For how long the next node has been subscribed."""
        return self.now() - self._opened_at

    @property
    def is_settled(self) -> bool:
        """True if the next node has been subscribed for long enough to take over all streams."""
        return self.splice.is_settled(self.overlap_seconds)

    def has_joined(self, keys: Iterable[Key]) -> bool:
        """True if the next node can continue these streams: each is seen to overlap, or all have settled."""
        return all(map(self.splice.overlaps, keys)) or self.is_settled

    @property
    def is_outrun(self) -> bool:
        """True if the next node has sent a new event, and the current one has stayed silent for a while after it."""
        return self._news_at is not None and self.now() - self._news_at >= SETTLE_SECONDS

    async def follow(self, link: L) -> None:
        """Serve the subscriptions from this node and its successors. Return when they are no longer wanted, or when
        their node is lost and no other can continue them. All links are closed."""
        self.current = link
        self._silence = Silence(self.now())
        lost_at = None
        try:
            while self.is_wanted():
                cause = self._cause(self.current)
                await self._step(self.current, cause)
                if not self.current.reading.done():
                    lost_at = None
                    interval = CHECK_INTERVAL if self.next is None else MOVING_INTERVAL
                    await asyncio.wait([self.current.reading], timeout=interval)
                elif cause is Cause.LOST:
                    lost_at = lost_at or self.now()
                    if self.now() - lost_at >= self.recovery_seconds:
                        return
                    await asyncio.sleep(MOVING_INTERVAL)
        finally:
            # Do not await before the last line, because `end` may cancel this task.
            links = [self.current, *filter(None, [self._drop_next()])]
            self.current.reading.cancel()
            self.end()
            await asyncio.gather(*(each.close() for each in links))

    def end(self) -> None:
        """Called when `follow` ends, before the links are closed, which can take a second."""

    def _cause(self, current: L) -> Cause | None:
        if current.reading.done():
            return Cause.LOST
        if current.is_leaving():
            return Cause.LEAVING
        now = self.now()
        if now >= self._spares.paused_until and self._silence.is_suspicious(now) and self.is_compared():
            return Cause.SILENT
        return None

    async def _step(self, current: L, cause: Cause | None) -> None:
        if cause is not Cause.LOST:
            with suppress(aiohttp.ClientError, OSError):
                await self.tick(current)
        if cause is not self._last_cause:
            self._last_cause = cause
            self._attempts = 0
            self._retry_at = 0.0
            self._expires_at = self.now() + MAX_MOVE_SECONDS
        if cause is None:
            await self._abandon()
            return
        try:
            if self.next is None:
                await self._attempt(current, cause)
            elif self.next.reading.done() or self.next.is_leaving() or self._has_expired(cause):
                await self._abandon()
            elif await self.is_joined(self.next, cause):
                await self._switch(current, self.next, cause)
        except (aiohttp.ClientError, OSError) as error:
            log.debug("cannot subscribe at another node: %s", error)
            await self._abandon()

    def _has_expired(self, cause: Cause) -> bool:
        if cause is Cause.SILENT and self._news_at is not None:
            return self.now() > self._news_at + MAX_MOVE_SECONDS
        return self.now() > self._expires_at

    async def _attempt(self, current: L, cause: Cause) -> None:
        now = self.now()
        if now < self._retry_at or (cause is Cause.LOST and not self.recovery_seconds):
            return
        if cause is not Cause.LOST and self._spares.used >= self._spare_limit(cause):
            return
        self._attempts += 1
        self._turn += 1
        if cause is Cause.SILENT:
            self._expires_at = now + self._silence.comparison_seconds(now)
            # The pause lets another silent feed have the spare connection.
            self._retry_at = self._expires_at + 4 * CHECK_INTERVAL
        else:
            self._expires_at = now + MAX_MOVE_SECONDS
            self._retry_at = now + min(RETRY_DELAY * self._attempts, MAX_MOVE_SECONDS)
        self._spares.used += 1
        self._has_spare = True
        self.splice.begin(now)
        self.next = await self.open_next(current, self._turn)
        self._opened_at = self.now()
        if self.next is None:
            await self._abandon()

    def _spare_limit(self, cause: Cause) -> int:
        if cause is Cause.LEAVING:
            return MAX_MOVES
        return MAX_RECENT_COMPARISONS if self._silence.is_recent(self.now()) else MAX_COMPARISONS

    async def _switch(self, old: L, new: L, cause: Cause) -> None:
        if cause is Cause.SILENT:
            log.info("a node has sent no notifications while another has; the subscription has moved")
        old.reading.cancel()
        self.current, self.next = new, None
        self._last_cause = None
        self.take_over(new, self.splice.finish(self.now()))
        self._release()
        await old.close()

    async def _abandon(self) -> None:
        if (link := self._drop_next()) is not None:
            await link.close()

    def _drop_next(self) -> L | None:
        link, self.next = self.next, None
        if link is not None:
            link.reading.cancel()
        if self._has_spare:
            self.splice.abandon()
            self._release()
        return link

    def _release(self) -> None:
        self._spares.used -= 1
        self._has_spare = False
        self._news_at = None
        self._memory.release()
