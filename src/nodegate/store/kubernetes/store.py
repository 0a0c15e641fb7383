"""Adapts the keys in Kubernetes to `recovery.Store`, the interface for recovering from data loss. Recovery needs the
time of each key's last change; here a key's version is that time."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from nodegate.ports import Clock, Entry, Listing, system_clock
from nodegate.store.kubernetes.contents import Contents
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.kubernetes.layout import GROUPS, OTHER, shard_of
from nodegate.store.recovery.store import Container, Repair, Write, prefix_of


class KubernetesStore:
    """The keys in Kubernetes, adapted for data loss recovery (`recovery.Store`). Each ConfigMap or Secret counts as a
    unit that can be lost separately."""

    def __init__(self, keys: KubernetesKeys, clock: Clock) -> None:
        self._keys = keys
        self._clock = system_clock(clock)
        self.location = f"kubernetes/{keys.namespace}/{keys.cluster}"
        self.get = keys.get
        self.below = keys.below
        self.delete = keys.delete

    async def require_own(self) -> None:
        """Do nothing. This store cannot hold another cluster's data, because its objects' names include the cluster's
        name."""

    async def read_consistent(self, prefix: str) -> Listing:
        return await self._keys.below(prefix)

    async def prefixes(self, excluded: Collection[str]) -> set[str]:
        await self._keys.refresh(OTHER.shards)
        others = map(prefix_of, self._keys.shards[OTHER.name].contents.entries)
        return {*others, *(prefix for group in GROUPS for prefix in group.prefixes)} - set(excluded)

    async def write(self, writes: Sequence[Write], stamp: int) -> Sequence[Entry]:
        versions = await self._keys.put_all(writes)
        return [Entry(key, value, version) for (key, value, _), version in zip(writes, versions, strict=True)]

    async def write_back(self, repairs: Sequence[Repair]) -> None:
        """Write lost changes back to Kubernetes, with one write per ConfigMap or Secret."""
        by_shard: dict[str, list[Repair]] = {}
        for repair in repairs:
            by_shard.setdefault(shard_of(repair.key), []).append(repair)
        for part, own in by_shard.items():
            edit = partial(Contents.write_back, repairs=own, now=self._clock.now())
            await self._keys.shards[part].change(edit, use_reserve=True)

    def stamp_of(self, entry: Entry) -> int:
        return entry.version

    def container_of(self, key: str) -> Container:
        shard = self._keys.shards[shard_of(key)]
        return Container(shard.identity, shard.contents.index)
