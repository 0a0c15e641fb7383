"""Consul's key-value store as a `recovery.Store`.

A key's stamp is in its flags: the highest bit, which older releases never set, then the stamp, then random bits."""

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
    """`recovery.Store` on Consul. The node records form one container, which the marker key identifies. The callback
    `require_own` implements `Store.require_own`."""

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
            with suppress(Malformed):  # `RecordKeys` reports a corrupt marker
                store_id = parse_marker(marker, StoreIdentity()).id if marker else ""
                self._nodes = Container(store_id)
        return listing
