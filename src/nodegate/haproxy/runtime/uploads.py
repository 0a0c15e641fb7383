"""Ends clients' unfinished uploads in the running HAProxy. `protocol.uploads` decides which."""

from __future__ import annotations

from collections.abc import Callable, Collection

from nodegate.haproxy.config.firewall.counters import TOTALS, UPLOADS
from nodegate.haproxy.config.firewall.open_requests import ALL_ADDRESSES, busy_level
from nodegate.haproxy.config.static_config import StaticConfig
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

    - `static`: a function that returns HAProxy's current configuration."""

    def __init__(self, runtime: RuntimeSocket, static: Callable[[], StaticConfig]) -> None:
        self._runtime = runtime
        self._static = static
        self._first_seen: dict[str, float] = {}
        """The time at which each upload was first seen, by its key in HAProxy's stick table."""
        self._settled: set[str] = set()
        """The keys of the uploads that have been ended, or found to be complete. HAProxy lists them until their
        response is sent."""

    @property
    def are_open(self) -> bool:
        """Whether the last call of `end_unwelcome` has found an upload that may be unfinished."""
        return len(self._first_seen) > len(self._settled)

    async def end_unwelcome(self, now: float, *, is_refusing: bool = False) -> int:
        """End the uploads of banned or denied addresses, and slow ones if the gateway is crowded. Return how many were
        ended. Raises NodegateError.

        - `now`: a monotonic time in seconds. An upload is ended only if an earlier call has already seen it.
        - `is_refusing`: whether the gateway has recently refused an address for having too many connections or open
          requests. A banned or denied address may have only a few connections."""
        static = self._static()
        if not static.guarded.used:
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
        # Below its capacity, a busy gateway refuses only addresses with many requests, and there may be none. So the
        # lower limit, `busy_level`, applies only if an address has in fact been refused.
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
        descriptors = [listing.descriptors[each] for each in numbers if each in listing.descriptors]
        queries = [client_sockets.show_descriptor(each) for each in descriptors]
        queries += [streams.show_stream(listing.found[each]) for each in numbers]
        replies = "\n".join(await self._runtime.send(queries))
        confirmed = UnfinishedStreams(numbers)
        confirmed.read(replies.encode())
        # Shutting down a stream that awaits an HTTP/1 body leaves its connection open until the client's timeout, so
        # the connection is cut instead. The stream is not shut down as well, because a new stream may already have its
        # name.
        listed = {each.descriptor: each for each in client_sockets.parse_all_descriptors(replies)}
        commands = []
        for number, name in confirmed.found.items():
            connection = listed.get(confirmed.descriptors.get(number, -1))
            commands.append(streams.disconnect(connection) if connection else streams.shut_down(name))
        await self._runtime.send(commands)
        return len(confirmed.found)
