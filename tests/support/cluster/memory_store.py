"""A `recovery.Store` in memory that can lose its data. Like Consul's, its versions start again when it is emptied."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress

from nodegate.errors import Conflict, NotFound
from nodegate.model import Seconds
from nodegate.ports import MAX_BLOCKING_WAIT, Entry, Listing
from nodegate.store.recovery.store import Container, Repair, Write, prefix_of


class MemoryStore:
    """An entry's flags are its stamp, and 0 stands for none. Each call lets other tasks run."""

    def __init__(self, location: str = "memory") -> None:
        self.location = location
        self.entries: dict[str, Entry] = {}
        self.index = 0

    def snapshot(self) -> dict[str, Entry]:
        return dict(self.entries)

    def restore(self, snapshot: dict[str, Entry], *, keep_index: bool = True) -> None:
        self.entries = dict(snapshot)
        if not keep_index:
            self.index = max((entry.version for entry in snapshot.values()), default=0)

    def values(self, prefix: str) -> dict[str, bytes]:
        """By the remainder of the key."""
        return {
            key.removeprefix(prefix): each.value
            for key, each in self.entries.items()
            if key.startswith(prefix)
        }

    async def get(self, key: str) -> Entry | None:
        await asyncio.sleep(0)
        return self.entries.get(key)

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        await asyncio.sleep(0)
        entries = {key: entry for key, entry in self.entries.items() if key.startswith(prefix)}
        return Listing(entries=entries, index=max(1, self.index))

    async def read_consistent(self, prefix: str) -> Listing:
        return await self.below(prefix)

    async def require_own(self) -> None:
        pass

    async def prefixes(self, excluded: Collection[str]) -> set[str]:
        return set(map(prefix_of, self.entries)) - set(excluded)

    async def write(self, writes: Sequence[Write], stamp: int) -> Sequence[Entry]:
        await asyncio.sleep(0)
        for key, value, version in writes:
            self._require_version(key, version)
            self.index += 1
            self.entries[key] = Entry(key, value, self.index, stamp)
        return [self.entries[key] for key, _, _ in writes]

    async def delete(self, key: str, *, version: int | None = None) -> None:
        await asyncio.sleep(0)
        if key not in self.entries:
            raise NotFound(key)
        self._require_version(key, version)
        del self.entries[key]

    async def write_back(self, repairs: Sequence[Repair]) -> None:
        for repair in repairs:
            version = repair.found.version if repair.found else 0
            with suppress(Conflict, NotFound):
                if repair.value is None:
                    await self.delete(repair.key, version=version)
                else:
                    await self.write([(repair.key, repair.value, version)], repair.stamp)

    def stamp_of(self, entry: Entry) -> int | None:
        return entry.flags or None

    def container_of(self, key: str) -> Container:
        return Container("")

    def _require_version(self, key: str, version: int | None) -> None:
        if version not in {None, self.entries[key].version if key in self.entries else 0}:
            raise Conflict(key)
