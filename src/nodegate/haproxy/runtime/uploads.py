"""Ends clients' unfinished uploads in the running HAProxy. `protocol.uploads` decides which."""

from __future__ import annotations

from collections.abc import Callable, Collection

from nodegate.haproxy.config.firewall.counters import TOTALS, UPLOADS
from nodegate.haproxy.config.firewall.open_requests import ALL_ADDRESSES, busy_level
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.contract.internals import Internal
from nodegate.haproxy.protocol import client_sockets, streams, uploads, wire
from nodegate.haproxy.protocol.streams import UnfinishedStreams
from nodegate.haproxy.protocol.uploads import Upload
from nodegate.haproxy.runtime.exclusions import exclusions_of
from nodegate.haproxy.runtime.lifecycle import read_load
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_counter

BATCH_SIZE = 100
"""The number of streams that are checked and ended in one batch."""


class ClientUploads:
    """Ends the uploads of banned and denied addresses, and slow ones on a crowded gateway.

    - `static`: a function that returns HAProxy's current configuration.
    - `has`: whether an internal of the running HAProxy works."""

    def __init__(
        self, runtime: RuntimeSocket, static: Callable[[], StaticConfig], has: Callable[[Internal], bool]
    ) -> None:
        self._runtime = runtime
        self._static = static
        self._has = has
        self._first_seen: dict[str, float] = {}
        """By its key in HAProxy's table, when each upload was first listed."""
        self._settled: set[str] = set()
        """The keys of the uploads that have been ended, or found to be complete. HAProxy lists them until their
        response is sent."""

    @property
    def are_open(self) -> bool:
        """Whether the last call of `end_unwelcome` has found an upload that may be unfinished."""
        return len(self._first_seen) > len(self._settled)

    async def end_unwelcome(self, now: float, *, is_refusing: bool = False) -> int:
        """End the uploads that must give way, and return their number. Raises NodegateError.

        - `now`: a monotonic time in seconds. An upload is considered from the second call that finds it.
        - `is_refusing`: whether the gateway has lately refused an address for what it holds."""
        static = self._static()
        if not static.guarded.used or not self._has(Internal.STREAMS):
            return 0
        (reply,) = await self._runtime.send([f"{wire.show_table(UPLOADS)} data.conn_cur gt 0 data.gpc0 eq 0"])
        self._first_seen = {key: self._first_seen.get(key, now) for key in read_counter(reply, "conn_cur")}
        self._settled &= self._first_seen.keys()
        lasting = {
            uploads.parse_entry(key): key
            for key, since in self._first_seen.items()
            if since < now and key not in self._settled
        }
        slow = [each for each, key in lasting.items() if now - self._first_seen[key] >= uploads.SLOW_SECONDS]
        chosen = {
            *await self._excluded(static, lasting),
            *await self._crowding(static, slow, is_refusing=is_refusing),
        }
        ended = await self._end({each.number for each in chosen}) if chosen else 0
        self._settled.update(lasting[each] for each in chosen)
        return ended

    async def _excluded(self, static: StaticConfig, lasting: Collection[Upload]) -> list[Upload]:
        unchecked = [each for each in lasting if not each.is_checked]
        exclusions = await exclusions_of(self._runtime, static.guarded, {each.address for each in unchecked})
        return [each for each in unchecked if each.falls_under(exclusions.get(each.address))]

    async def _crowding(
        self, static: StaticConfig, slow: Collection[Upload], *, is_refusing: bool
    ) -> list[Upload]:
        if not slow:
            return []
        info = await read_load(self._runtime, static)
        (totals,) = await self._runtime.send([wire.show_entry(TOTALS, ALL_ADDRESSES)])
        requests = read_counter(totals, "conn_cur").get(ALL_ADDRESSES, 0)
        maxconn, capacity = info.max_connections, static.request_capacity
        # A gateway that is merely busy limits only addresses with many requests, and there may be none. So use the
        # lower limit only if an address has been refused.
        limit = busy_level(capacity, maxconn) if is_refusing else capacity
        count = max(
            uploads.excess(info.connections, len(slow), capacity=maxconn, limit=maxconn),
            uploads.excess(requests, len(slow), capacity=capacity, limit=limit),
        )
        return uploads.giving_way(slow, count)

    async def _end(self, numbers: Collection[int]) -> int:
        listing = UnfinishedStreams(numbers)
        await self._runtime.scan(streams.SHOW_STREAMS, listing.read)
        found = list(listing.found)
        batches = (found[start : start + BATCH_SIZE] for start in range(0, len(found), BATCH_SIZE))
        return sum([await self._end_batch(batch, listing) for batch in batches])

    async def _end_batch(self, numbers: Collection[int], listing: UnfinishedStreams) -> int:
        # HAProxy reuses the name of a finished stream. So each stream is checked again just before it is ended.
        known = listing.descriptors if self._has(Internal.DESCRIPTORS) else {}
        descriptors = [known[each] for each in numbers if each in known]
        queries = [client_sockets.show_descriptor(each) for each in descriptors]
        queries += [streams.show_stream(listing.found[each]) for each in numbers]
        replies = "\n".join(await self._runtime.send(queries))
        confirmed = UnfinishedStreams(numbers)
        confirmed.read(replies.encode())
        # A stream that is shut down while it awaits an HTTP/1 body keeps its connection until the client's timeout. So
        # that connection is cut instead. Doing both could hit the next stream that gets the name.
        listed = {each.descriptor: each for each in client_sockets.parse_all_descriptors(replies)}
        commands = []
        for number, name in confirmed.found.items():
            connection = listed.get(confirmed.descriptors.get(number, -1))
            commands.append(streams.disconnect(connection) if connection else streams.shut_down(name))
        await self._runtime.send(commands)
        return len(confirmed.found)
