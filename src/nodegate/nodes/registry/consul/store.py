"""Adapts Consul's key-value store to `recovery.Store`, the interface for recovering from data loss.

Recovery needs the time of each key's last change (its *stamp*), which is kept in the key's 64-bit `Flags` field. The
highest bit says that a stamp is present; older releases never set it. Then follow the stamp and some random bits.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress

from nodegate.common.errors import Conflict, Malformed, NotFound
from nodegate.common.model import Seconds
from nodegate.common.ports import MAX_BLOCKING_WAIT, Entry, Listing, version_of
from nodegate.nodes.consul.client import ConsulClient, gather_or_cancel
from nodegate.nodes.consul.kv import KeyValues
from nodegate.nodes.registry.consul.marker import StoreIdentity, parse_marker
from nodegate.nodes.registry.consul.nodes import MARKER_KEY, NODES_PREFIX
from nodegate.nodes.registry.recovery.store import ROOT, Container, Repair, Write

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
    was replaced. The callback `require_own` raises Refused if Consul has another cluster's data.
    """

    stamp_of = staticmethod(stamp_of)

    def __init__(
        self, client: ConsulClient, datacenter: str | None, require_own: Callable[[], Awaitable[None]]
    ) -> None:
        self._keys = KeyValues(client)
        self._nodes = Container("")
        self.location = f"consul/{datacenter or ''}"
        self._require_own = require_own
        self.get = self._keys.get
        self.delete = self._keys.delete

    async def require_own(self) -> None:
        await self._require_own()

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

    def _note_marker(self, prefix: str, listing: Listing) -> Listing:
        if MARKER_KEY.startswith(prefix):
            marker = listing.entries.get(MARKER_KEY)
            # Ignore a corrupt marker key here: `RecordKeys` reports it when it reads the nodes.
            with suppress(Malformed):
                store_id = parse_marker(marker, StoreIdentity()).id if marker else ""
                self._nodes = Container(store_id)
        return listing
