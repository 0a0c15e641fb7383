"""Keeps one CometBFT query subscribed at a node, and moves the subscription to another node if necessary.

Block and transaction events have a position in the chain. So the relay knows which of them were missed during a move,
and derives those from the blocks. Other events, such as votes, cannot be recovered. A subscription to them can move
only while the old node still delivers, as during a drain (`splice`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count

import aiohttp
import msgspec
from msgspec import Raw

from nodegate.base.process.offload import offload
from nodegate.chains.cometbft.relay.events import (
    Event,
    NotDerivable,
    Position,
    Query,
    events_of,
    position_of,
)
from nodegate.chains.cometbft.relay.progress import Progress
from nodegate.errors import Malformed, Unavailable
from nodegate.relay.jsonrpc import encode_call, json_object
from nodegate.relay.memory.budget import MemoryBudget, Reservation
from nodegate.relay.reads import MAX_ATTEMPTS
from nodegate.relay.subscriptions.handover import Cause, Handover, SocketLink, Spares
from nodegate.relay.subscriptions.relayed import MAX_EVENT_BYTES, NO_NODE, SUBSCRIBE_TIMEOUT
from nodegate.relay.subscriptions.sources import Socket, Sources
from nodegate.relay.subscriptions.splice import SETTLE_SECONDS, Splice

CONFIRMED = b"{}"
"""The result with which a CometBFT node confirms a `subscribe` call."""

RECOVERY_SECONDS = 10.0
"""Seconds for which another node is sought after a query's node is lost."""

MAX_FETCHED_BLOCKS = 256
"""The longest gap, in blocks, whose missed events are derived from the blocks."""

FETCH_INTERVAL = 1.0
"""Seconds between two attempts to fill a gap. The next node may not have executed its newest block yet."""

STATUS_INTERVAL, PAID_STATUS_INTERVAL, MOVING_STATUS_INTERVAL = 10.0, 300.0, 0.5
"""Seconds without an event after which the relay asks a subscription's node for its height. If the node is lost later,
that height limits the blocks to search for missed events. The second value applies in a pool with a paid provider or
only providers. The third applies during a move to another node."""

CACHE_SECONDS = 5.0
"""Seconds for which the events derived from a block are cached. When a node is lost, all queries that were subscribed
there need the same blocks."""

PARSED_FACTOR = 5
"""Bytes of memory for each byte of a block's JSON, once it is parsed."""

_SUBSCRIBE_ID, _STATUS_ID = 1, 2

_FULL = "max_subscription_clients"
"""Part of the error of a node that has reached its limit on subscribers."""


class _Response(msgspec.Struct):
    id: int | str | None = None
    result: Raw = Raw(b"")
    error: object = None


_RESPONSE = msgspec.json.Decoder(_Response)


class BlockEvents:
    """Fetches blocks and derives their events, one block at a time and once for all queries of a pool."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._locks: dict[str, asyncio.Lock] = {}
        self._cache: dict[tuple[str, int], list[Event]] = {}

    async def of(self, nodes: Sources, height: int, server: str) -> list[Event]:
        """Return a block's events, preferably from this server. Raises NotDerivable if no node that was asked can ever
        provide them, and otherwise Unavailable."""
        async with self._locks.setdefault(nodes.pool, asyncio.Lock()):
            if (events := self._cache.get((nodes.pool, height))) is not None:
                return events
            routes: list[int | str] = [server] if server and nodes.third_party_at(server) is None else []
            routes += range(min(MAX_ATTEMPTS, len(nodes.rotation()) or 1))
            errors = []
            for route in routes:
                try:
                    return await self._fetch(nodes, height, route)
                except Malformed as error:
                    errors.append(error)
        if all(isinstance(error, NotDerivable) for error in errors):
            raise errors[0]
        raise Unavailable(f"no node of pool {nodes.pool} returns block {height} and its results")

    async def _fetch(self, nodes: Sources, height: int, route: int | str) -> list[Event]:
        calls = (encode_call(method, {"height": str(height)}) for method in ("block", "block_results"))
        (_, block), (_, results) = await asyncio.gather(*(nodes.send(call, route) for call in calls))
        size = len(block) + len(results)
        events = await offload(size, events_of, height, block, results)
        memory = self._budget.reserve(f"pool {nodes.pool}")
        if memory.try_resize(PARSED_FACTOR * size):
            self._cache[nodes.pool, height] = events
            asyncio.get_running_loop().call_later(CACHE_SECONDS, self._evict, (nodes.pool, height), memory)
        return events

    def _evict(self, key: tuple[str, int], memory: Reservation) -> None:
        del self._cache[key]
        memory.release()


class _Link(SocketLink):
    """A WebSocket with the subscription at one node."""

    def __init__(self, nodes: Sources, socket: Socket) -> None:
        super().__init__(nodes, socket)
        self.confirmed = asyncio.Event()
        self.height: int | None = None
        """The first height that this node reported after the relay subscribed; None until then. The node sends all
        events of later blocks."""
        self.held: list[tuple[Position, bytes]] = []
        self.repeats_until: Position | None = None
        """The chain position up to which subscribers already have the events from another source. This node's events up
        to there are dropped as duplicates.

        Later events are accepted in any order. Otherwise, where several third parties confirm each other's events, one
        of them could suppress an event by sending the next one first."""

    async def ask_height(self) -> None:
        await self.call(_STATUS_ID, "status", {})


class QueryFeed(Handover[_Link, None, bytes]):
    """Delivers a query's events once and in order, from whichever node works.

    - `publish`: called with each event.
    - `on_end`: called when events may have been missed."""

    def __init__(
        self,
        nodes: Sources,
        query: str,
        *,
        blocks: BlockEvents,
        memory: Reservation,
        spares: Spares,
        publish: Callable[[bytes | memoryview], None],
        on_end: Callable[[], None],
    ) -> None:
        super().__init__(memory, spares, Splice())
        self.error: object = NO_NODE
        """The error with which a node has last refused the query."""
        self._nodes = nodes
        self._text = query
        self._query = Query(query)
        self._blocks = blocks
        self._publish = publish
        self._on_end = on_end
        self._progress = Progress(self._query)
        # Two event loop times: when the node last sent an event or was asked for its height, and the earliest time for
        # the next attempt to fetch missed blocks.
        self._seen_at = self.now()
        self._fetch_at = 0.0
        self.recovery_seconds = 0.0 if self._query.has_other_types else RECOVERY_SECONDS

    async def subscribe(self, turns: count[int]) -> _Link | None:
        """Subscribe at the first node. If one refuses, as when it has reached its limit on subscribers, try the next."""
        link = await self._find_node(turns)
        if link is None and _FULL in str(self.error) and await self.make_room():
            return await self._find_node(turns)
        return link

    async def _find_node(self, turns: count[int]) -> _Link | None:
        for _ in range(MAX_ATTEMPTS):
            with suppress(aiohttp.ClientError, OSError):
                async with asyncio.timeout(SUBSCRIBE_TIMEOUT):
                    self.current = _Link(
                        self._nodes, await self._nodes.open_socket(next(turns), MAX_EVENT_BYTES)
                    )
                    return await self._subscribe_at(self.current)
        return None

    async def open_next(self, current: _Link, turn: int) -> _Link | None:
        if current.reading.done():
            # Close the lost node's WebSocket, so that the same node may be chosen again.
            await current.close()
        async with asyncio.timeout(SUBSCRIBE_TIMEOUT):
            socket = await self._nodes.open_other(current.socket, turn, MAX_EVENT_BYTES)
            return await self._subscribe_at(_Link(self._nodes, socket))

    async def is_joined(self, link: _Link, cause: Cause) -> bool:
        first = link.held[0][0] if link.held else None
        if (
            self.current is not None
            and cause is not Cause.LOST
            and self.is_outrun
            and self._has_skipped(link, cause)
        ):
            # The current node has skipped an event, so treat it as lost. If the missed events cannot be fetched, the
            # subscribers' connections are then closed.
            self._progress.distrust_reports()
            self.current.reading.cancel()
            return False
        if cause is Cause.SILENT:
            # A silent node may merely be lagging, so replace it only if a second node has sent a new event and the
            # switch would miss none. Events without a chain position, such as votes, cannot reveal a gap, so for them
            # the new event is enough.
            if not self.is_outrun or first is None:
                return self.is_outrun
        elif self._query.has_other_types and not self._joins_by_content(cause):
            return False
        if not self._query.ordered_types:
            return True
        missing = self._progress.missing(first, link.height)
        if missing is None:
            # The two nodes' positions in the chain are unknown, so decide by whether they have sent identical events.
            # This happens if several third parties serve the subscription together, because they report different
            # heights.
            return cause is not Cause.LOST and first is None and self._joins_by_content(cause)
        if not missing:
            return True
        # Wait a few seconds before fetching missed events from blocks. A drained node that is only a little behind
        # still sends those events itself.
        if cause is Cause.LEAVING and self.overlap_seconds < SETTLE_SECONDS:
            return False
        return await self._fetch(missing, link)

    def take_over(self, link: _Link, due: list[bytes]) -> None:
        link.repeats_until = self._progress.position
        for position, event in link.held:
            self._deliver(link, position, event)
        link.held.clear()
        for event in due:
            self._publish(event)
            self.note_event()

    def is_compared(self) -> bool:
        return self.current is not None and self._nodes.has_other(self.current.socket)

    async def tick(self, current: _Link) -> None:
        if self.next is not None and (self.next.held or current.is_leaving()):
            interval = MOVING_STATUS_INTERVAL
        elif self._query.matches_every_block or not self._query.ordered_types:
            return
        else:
            members = self._nodes.members()
            interval = PAID_STATUS_INTERVAL if members.is_paid or members.spares_calls else STATUS_INTERVAL
        if self.now() - self._seen_at >= interval:
            self._seen_at = self.now()
            await current.ask_height()

    def end(self) -> None:
        self._on_end()

    def _has_skipped(self, link: _Link, cause: Cause) -> bool:
        """True if the current node has skipped an event that the replacement node (`link`) has sent. For a query that
        matches every block, a long silence of the current node counts as skipping."""
        if self._query.matches_every_block and link.held and cause is Cause.SILENT:
            return True
        return any(self._progress.is_skipped(position) for position, _ in link.held)

    def _joins_by_content(self, cause: Cause) -> bool:
        is_settled = cause is not Cause.LOST and self.is_settled
        return is_settled or self.splice.overlaps(None)

    async def _subscribe_at(self, link: _Link) -> _Link:
        """Subscribe, and wait for the confirmation. Raises aiohttp.ClientError and OSError, after closing the link."""
        link.start(partial(self._handle, link))
        link.reading.add_done_callback(lambda _: link.confirmed.set())
        try:
            await link.call(_SUBSCRIBE_ID, "subscribe", {"query": self._text})
            await link.confirmed.wait()
            if link.reading.done():
                raise ConnectionError("the node has refused the query")
            await link.ask_height()
        except BaseException:
            await link.close()
            raise
        return link

    async def _handle(self, link: _Link, message: bytes) -> bool:
        """Handle a node's message: a confirmation, an event, its status or an error. Return False to drop the node."""
        try:
            response = _RESPONSE.decode(message)
        except (ValueError, RecursionError):
            return False
        if response.id == _STATUS_ID:
            self._read_status(link, bytes(response.result))
            return True
        event = memoryview(response.result)
        if response.error is not None or not event:
            self.error = response.error or NO_NODE
            return False
        # Any result confirms the subscription, because the node's first event may overtake its confirmation.
        link.confirmed.set()
        if event == CONFIRMED:
            return True
        position = position_of(event)
        if link is not self.current:
            return self._hold(link, position, bytes(event))
        if position is not None:
            self._deliver(link, position, event)
        elif self.splice.admits(None, _content_of(event), self.now()):
            self._publish(event)
            self.note_event()
        return True

    def _read_status(self, link: _Link, status: bytes) -> None:
        with suppress(LookupError, TypeError, ValueError):
            height = int(json_object(status)["sync_info"]["latest_block_height"])
            link.height = link.height or height
            if link is self.current:
                self._progress.report(height, self.now())

    def _hold(self, link: _Link, position: Position | None, event: bytes) -> bool:
        if position is None:
            return self.note_held(len(event), is_news=self.splice.hold(None, _content_of(event), event))
        link.held.append((position, event))
        return self.note_held(len(event), is_news=self._progress.is_new(position))

    def _deliver(self, link: _Link, position: Position, event: bytes | memoryview) -> None:
        if link.repeats_until is None or position > link.repeats_until:
            self._publish_at(position, event)

    def _publish_at(self, position: Position, event: bytes | memoryview) -> None:
        self._progress.add(position)
        if self.next is None:
            self._seen_at = self.now()
        self._publish(event)
        self.note_event()

    async def _fetch(self, heights: range, link: _Link) -> bool:
        """Deliver the events of these blocks. Return False if some cannot be derived now."""
        if not self._query.is_fetchable or len(heights) > MAX_FETCHED_BLOCKS:
            self._give_up_recovery()
            return False
        if self.now() < self._fetch_at:
            return False
        for height in heights:
            try:
                events = await self._blocks.of(self._nodes, height, self._nodes.server_of(link.socket))
            except (Unavailable, NotDerivable) as error:
                if isinstance(error, NotDerivable):
                    self._give_up_recovery()
                self._fetch_at = self.now() + FETCH_INTERVAL
                return False
            for event in events:
                if self._progress.is_new(event.position) and self._query.matches(event.tags):
                    self._publish_at(event.position, event.encode(self._text))
            self._progress.add_block(height)
            # Mark the fetched block's events as delivered, so that they are dropped as duplicates if the current node
            # is still alive and sends them later.
            if self.current is not None:
                self.current.repeats_until = self._progress.position
        return True

    def _give_up_recovery(self) -> None:
        """Stop looking for a replacement node if the current node is lost, so that the subscription ends now.
        Subscribers then miss all events until they have reconnected."""
        if self.current is not None and self.current.reading.done():
            self.recovery_seconds = 0.0


def _content_of(event: bytes | memoryview) -> bytes:
    """The part of an event that all nodes encode alike. The order of its tags varies."""
    try:
        return bytes(msgspec.json.decode(event, type=dict[str, Raw])["data"])
    except (ValueError, KeyError):
        return bytes(event)
