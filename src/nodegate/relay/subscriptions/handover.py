"""Moves subscriptions and event streams from one node to another, for every kind of node.

The relay subscribes at the next node while the current node still delivers. It buffers the next node's events until
that node can take over without a gap. A subclass implements the protocol, and decides when that point is reached. To
make this possible, the daemon leaves the relay's connections to a drained node open
(`nodegate.haproxy.runtime.release`)."""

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
"""The base delay, in seconds, between attempts to move subscriptions to another node. It is multiplied by the number of
attempts so far."""

MAX_MOVE_SECONDS = 20.0
"""Seconds that a replacement node gets to become ready to take over subscriptions without a gap. After that, the relay
closes the connection to it, and tries again."""

HELD_EVENT_BYTES = 256
"""Bytes of overhead that are reserved for each event which is buffered while subscriptions move to another node, in
addition to the event's own size."""

MAX_HELD_BYTES = 64 * 2**20
"""The memory limit for the events that are buffered while subscriptions move to another node. It applies to
subscriptions that a pool's clients share, which count against no single client's budget."""

MAX_MOVES = 250
"""The most extra connections that a group of subscriptions may have open to replacement nodes while it moves away from
drained nodes. A group is all subscriptions that share one `Spares` counter."""

MAX_RECENT_COMPARISONS, MAX_COMPARISONS = 16, 4
"""The most extra connections for testing whether another node sends events while a subscription's own node is silent.
The first limit applies to subscriptions that have recently fallen silent, the second to all others. Both are low,
because nodes limit their subscribers."""

PAUSE_SECONDS = 5.0
"""Seconds for which the relay stops testing silent subscriptions at second nodes, after a node has run out of
subscriber slots. That frees slots for new subscriptions."""


class Cause(Enum):
    """Why subscriptions need another node."""

    LOST = auto()
    """The connection to the node has ended."""
    LEAVING = auto()
    """The node is out of service, but still delivers."""
    SILENT = auto()
    """The node has sent no event for a long time. The relay subscribes at a second node too, and switches only if that
    node sends an event."""


class Spares:
    """Counts the extra connections to nodes that subscriptions have open. A subscription opens one to move to another
    node, or to test whether another node sends events while its own node is silent."""

    def __init__(self) -> None:
        self.used = 0
        self.paused_until = 0.0
        """The event loop's time until which silent subscriptions may not open a test connection to a second node."""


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

    async def call(self, call_id: int, method: str, params: object) -> None:
        await self.send({"jsonrpc": "2.0", "id": call_id, "method": method, "params": params})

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
    """A base class that moves subscriptions to another node when their node is drained, lost or silent.

    - `memory`: an empty reservation, for buffering the new node's events until that node takes over.
    - `splice`: merges the two nodes' streams without gaps or duplicates. A subclass passes it each node's events."""

    recovery_seconds = 0.0
    """Seconds for which the relay looks for a replacement after losing a subscription's node. It is 0 if the events
    missed in the meantime cannot be fetched."""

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
        # Three event loop times for a move to another node: when the next attempt may start, when the relay subscribed
        # at the replacement node, and when it gives up on that node.
        self._retry_at = self._opened_at = self._expires_at = 0.0
        # The event loop's time at which the replacement node first sent an event that the current node had not sent.
        self._news_at: float | None = None

    # A subclass implements or overrides the following methods for its protocol.

    @abstractmethod
    async def open_next(self, current: L, turn: int) -> L | None:
        """Connect to a node that could replace `current`, and subscribe there. Raises aiohttp.ClientError and OSError.

        - `turn`: the number of the attempt, so that each attempt can choose a different node."""

    @abstractmethod
    async def is_joined(self, link: L, cause: Cause) -> bool:
        """True if the replacement node (`link`) is ready to take over the subscriptions from the current node. Raises
        aiohttp.ClientError and OSError."""

    @abstractmethod
    def take_over(self, link: L, due: list[Event]) -> None:
        """Complete a switch to the node behind `link`, by delivering `due`: the events that this node sent before the
        switch, and that subscribers do not have yet."""

    def is_wanted(self) -> bool:
        return True

    def is_compared(self) -> bool:
        """True if the relay should subscribe at a second node when the current node is silent for long, to test whether
        events are being missed."""
        return False

    async def tick(self, current: L) -> None:
        """A hook for periodic work, such as asking the current node for its height. Raises aiohttp.ClientError and
        OSError."""

    # The following methods are for subclasses to call.

    def note_event(self) -> None:
        """Record that subscribers have been sent an event, which restarts the timer that detects a silent node."""
        self._silence.end(self.now())
        self._news_at = None

    def note_held(self, size: int, *, is_news: bool) -> bool:
        """Reserve memory for buffering an event from the replacement node until that node takes over. Return False if
        memory is short.

        - `is_news`: True if the current node has not sent this event yet."""
        if is_news and self._news_at is None:
            self._news_at = self.now()
        return self._memory.try_grow(size + HELD_EVENT_BYTES)

    async def make_room(self) -> bool:
        """Free subscriber slots at nodes, by pausing the test subscriptions that check for silent nodes. Wait until
        those have closed. Return False if no extra connections to nodes are open."""
        if not self._spares.used:
            return False
        self._spares.paused_until = self.now() + PAUSE_SECONDS
        await asyncio.sleep(CHECK_INTERVAL + MOVING_INTERVAL)
        return True

    @property
    def overlap_seconds(self) -> float:
        """Seconds since the relay subscribed at the node that is to replace the current one."""
        return self.now() - self._opened_at

    @property
    def is_settled(self) -> bool:
        """True if the current node and its replacement have both been subscribed for long enough that a switch should
        lose no event."""
        return self.splice.is_settled(self.overlap_seconds)

    def has_joined(self, keys: Iterable[Key]) -> bool:
        """True if the replacement node can continue the event streams with these keys without a gap. That is so if both
        nodes have sent the same event on each stream, or if both have been subscribed for long enough."""
        return all(map(self.splice.overlaps, keys)) or self.is_settled

    @property
    def is_outrun(self) -> bool:
        """True if the replacement node has sent a new event, and the current node has sent nothing in the several
        seconds since."""
        return self._news_at is not None and self.now() - self._news_at >= SETTLE_SECONDS

    async def follow(self, link: L) -> None:
        """Serve the subscriptions from the node behind `link`, and move them to other nodes as needed. Return when
        nobody needs them any more, or when their node is lost and no other can take over. All connections to nodes are
        closed on return."""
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
            # `self.end()` may cancel this task, so this cleanup must not await anything before its final step, which
            # closes the connections.
            links = [self.current, *filter(None, [self._drop_next()])]
            self.current.reading.cancel()
            self.end()
            await asyncio.gather(*(each.close() for each in links))

    def end(self) -> None:
        """A hook that runs when the subscriptions have ended. It runs before the connections to nodes are closed,
        because closing them can take a second."""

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
            # Pause after this test at a second node, so that another silent subscription can use one of the few extra
            # connections.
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
