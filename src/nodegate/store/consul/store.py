"""Adapts Consul's key-value store to `recovery.Store`, the interface for recovering from data loss.

Recovery needs the time of each key's last change (its *stamp*), which is kept in the key's 64-bit `Flags` field. The
highest bit says that a stamp is present; older releases never set it. Then follow the stamp and some random bits.

A marker key among the node keys tells what recovery's checkpoints cannot: that Consul hides those keys from the token,
that only they were deleted, or that `registry.url` now names another cluster's Consul.
"""

from __future__ import annotations

import json
import secrets
import uuid
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from nodegate.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.model import Seconds
from nodegate.ports import MAX_BLOCKING_WAIT, Entry, Listing, version_of
from nodegate.store.consul.client import ConsulClient, gather_or_cancel
from nodegate.store.consul.keys import KeyValues
from nodegate.store.consul.marker import DataChange, StoreIdentity, data_change, parse_marker
from nodegate.store.recovery.store import MARKER_KEY, NODES_PREFIX, ROOT, Container, Repair, Write

_HAS_STAMP = 1 << 63
_RANDOM_BITS = 10
MAX_CONCURRENT_WRITES = 16


def stamp_of(entry: Entry) -> int | None:
    if entry.flags & _HAS_STAMP:
        return (entry.flags - _HAS_STAMP) >> _RANDOM_BITS
    return None


def _flags_for(stamp: int) -> int:
    return _HAS_STAMP | stamp << _RANDOM_BITS | secrets.randbits(_RANDOM_BITS)


class ConsulStore:
    """Consul's key-value store, adapted for data loss recovery (`recovery.Store`).

    The node keys count as one unit that can be lost, and the id in the marker key beside them shows whether that unit
    was replaced.

    Its attributes describe the node keys as last accepted: `identity` is their marker, `origin` has the addresses of the
    Consul that had them, and `index` is its change counter. The callback `forget` discards the gateway's local copy.
    """

    stamp_of = staticmethod(stamp_of)

    def __init__(
        self, client: ConsulClient, datacenter: str | None, forget: Callable[[], Awaitable[None]]
    ) -> None:
        self._client = client
        self._keys = KeyValues(client)
        self._forget = forget
        self._nodes = Container("")
        self.location = f"consul/{datacenter or ''}"
        self.identity = StoreIdentity()
        self.origin: tuple[str, ...] = client.addresses
        self.index = 0
        self.get = self._keys.get
        self.delete = self._keys.delete

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT, stale: bool = False
    ) -> Listing:
        return self._note_marker(prefix, await self._keys.below(prefix, index=index, wait=wait, stale=stale))

    async def read_consistent(self, prefix: str) -> Listing:
        return self._note_marker(prefix, await self._keys.below(prefix, consistent=True))

    async def prefixes(self, excluded: Collection[str]) -> set[str]:
        return await self._keys.children(ROOT) - {ROOT, *excluded}

    async def write(self, writes: Sequence[Write], stamp: int) -> Sequence[Entry]:
        """Write the keys one by one, not atomically."""
        entries = []
        for key, value, expected in writes:
            flags = _flags_for(stamp)
            version = await self._keys.put(key, value, version=expected, flags=flags)
            entries.append(Entry(key, value, version, flags))
        return entries

    async def write_back(self, repairs: Sequence[Repair]) -> None:
        for start in range(0, len(repairs), MAX_CONCURRENT_WRITES):
            await gather_or_cancel(*map(self._repair, repairs[start : start + MAX_CONCURRENT_WRITES]))

    def container_of(self, key: str) -> Container:
        if key.startswith(NODES_PREFIX):
            return self._nodes
        return Container("")

    async def _repair(self, repair: Repair) -> None:
        version = version_of(repair.found)
        with suppress(Conflict, NotFound):
            if repair.value is None:
                await self._keys.delete(repair.key, version=version)
            else:
                await self.write([(repair.key, repair.value, version)], repair.stamp)

    # The marker key

    async def list_nodes(self, *, wait: bool = False) -> Listing:
        """List the node keys. With `wait`, block until they differ from those last accepted."""
        return await self.below(NODES_PREFIX, index=max(1, self.index) if wait else None, stale=True)

    async def with_marker(self, listing: Listing) -> Listing:
        """Return `listing` of the node keys, or a newer listing, after checking that it is complete and current.

        Consul gives a token without read access an empty listing and no error. To detect that, a marker key is created
        among the node keys if it is missing, and a listing without that key is never accepted.

        A listing that is older than the previous one may just have arrived out of order, so the keys are listed again
        in consistent mode, unless Consul has no leader.
        """
        known = 0
        while listing.fresh and 0 < listing.index < self.index and known < self.index:
            known = self.index
            listing = await self.read_consistent(NODES_PREFIX)
        if MARKER_KEY in listing.entries:
            return listing
        if not listing.fresh:
            raise Unavailable(
                "Consul has no leader, or one that is still starting; the responding server has no nodegate data"
            )
        try:
            await self._put_marker(StoreIdentity(id=uuid.uuid4().hex, after=self.identity.id), 0)
        except Conflict:
            again = await self.below(NODES_PREFIX)
            if MARKER_KEY in again.entries:
                return again
            raise Refused(
                f'Consul hides the keys below {NODES_PREFIX} from this token; it needs key_prefix "nodegate/" {{ policy = "write" }}'
            ) from None
        return await self.with_marker(await self.below(NODES_PREFIX))

    async def identify(self, marker: Entry) -> StoreIdentity:
        """Parse the `marker` key. Raises Refused if `registry.url` now points to a different Consul, whose data is not
        the data that this gateway knows. If an operator has confirmed the new data, discard the local copy of the old
        data instead."""
        found = parse_marker(marker, self.identity)
        if self._has_moved and found.id != self.identity.id:
            if data_change(self.identity, found) is DataChange.CONFIRMED:
                await self._forget()
            elif found.after != self.identity.id:
                raise Refused(
                    f"Consul at {self._client.current} has other data than the one at {self.origin[0]}, whose nodes stay "
                    "active. Set registry.url to that one, or accept this one's data: `nodegate registry confirm`"
                )
            self.origin = self._client.addresses
        return found

    def accept(self, identity: StoreIdentity, index: int) -> DataChange:
        """Note that the node keys with this `identity` and change counter are now in use, and return what has happened
        to Consul's data since the previous ones."""
        change = data_change(self.identity, identity)
        self.identity, self.index, self.origin = identity, index, self._client.addresses
        return change

    async def require_own(self) -> None:
        if self._has_moved:
            await self.identify(await self._read_marker())

    async def intact(self) -> bool:
        """True if Consul's data was neither wiped nor replaced since it was last read. Raises Unavailable if Consul has
        no leader."""
        marker = await self.get(MARKER_KEY)
        known = self.identity
        return not known.id or (marker is not None and parse_marker(marker, known).id == known.id)

    async def confirm(self) -> None:
        """Record in Consul that an operator has accepted its present data, so that all gateways stop treating the data
        as lost or foreign."""
        marker = await self._read_marker()
        found = parse_marker(marker, self.identity)
        after = found.after if found.id == self.identity.id else self.identity.id
        await self._put_marker(replace(found, after=after, confirmed=uuid.uuid4().hex), marker.version)

    @property
    def _has_moved(self) -> bool:
        """True if `registry.url` has changed since Consul was last read."""
        return not set(self.origin) & set(self._client.addresses)

    async def _read_marker(self) -> Entry:
        return (await self.with_marker(await self.below(NODES_PREFIX))).entries[MARKER_KEY]

    async def _put_marker(self, identity: StoreIdentity, version: int) -> None:
        await self._keys.put(MARKER_KEY, json.dumps(identity.document()).encode(), version=version)

    def _note_marker(self, prefix: str, listing: Listing) -> Listing:
        if MARKER_KEY.startswith(prefix):
            marker = listing.entries.get(MARKER_KEY)
            # Ignore a corrupt marker key here: `identify` reports it when the nodes are read.
            with suppress(Malformed):
                store_id = parse_marker(marker, StoreIdentity()).id if marker else ""
                self._nodes = Container(store_id)
        return listing
