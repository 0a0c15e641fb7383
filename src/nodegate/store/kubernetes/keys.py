"""The cluster's key-value store, in ConfigMaps and Secrets."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial

from nodegate.base.pace import wait_at_most
from nodegate.errors import Unavailable
from nodegate.model import Seconds
from nodegate.ports import MAX_BLOCKING_WAIT, Clock, Entry, Listing, system_clock
from nodegate.settings.registry import RegistrySettings
from nodegate.store.kubernetes.api import Api, connect
from nodegate.store.kubernetes.contents import Contents
from nodegate.store.kubernetes.layout import GROUPS, shard_of, shards_below
from nodegate.store.kubernetes.shard import Shard
from nodegate.store.recovery.store import Write


class KubernetesKeys:
    """A key-value store (`ports.KeyValues`) in ConfigMaps and Secrets. `settings` gives their namespace and the prefix
    of their names. Connects on first use.

    Ordinary reads go to the API server; reads that wait for a change are served from Kubernetes watches. Methods raise
    Unavailable, or Refused if a permission is missing or an object is full.
    """

    def __init__(self, settings: RegistrySettings, clock: Clock) -> None:
        assert settings.kubernetes is not None
        self.namespace, self.cluster = settings.kubernetes
        self._settings = settings
        self._clock = system_clock(clock)
        self.shards = {
            part: Shard(
                self.api,
                namespace=self.namespace,
                cluster=self.cluster,
                resource=group.resource,
                part=part,
                changed=self._notify,
            )
            for group in GROUPS
            for part in group.shards
        }
        self._api: Api | None = None
        self._connecting = asyncio.Lock()
        self._connection = AsyncExitStack()
        self._watches: dict[str, asyncio.Task[None]] = {}
        # For each prefix, the change counter that its last blocking read returned.
        self._followed: dict[str, int] = {}
        self._changed = asyncio.Event()  # replaced, not cleared, so that every waiter wakes

    async def api(self) -> Api:
        """The connection to the API server."""
        async with self._connecting:
            if self._api is None:
                settings = self._settings
                connection = connect(str(settings.kubeconfig or ""), request_timeout=settings.timeout)
                self._api = await self._connection.enter_async_context(connection)
            return self._api

    async def aclose(self) -> None:
        watches = self._watches.values()
        self._watches = {}
        for watch in watches:
            watch.cancel()
        await asyncio.gather(*watches, return_exceptions=True)
        self._api = None
        await self._connection.aclose()

    async def create_secrets(self) -> None:
        """Create those of the registry's Secrets that do not exist yet.

        This closes a security hole: the permission to create a missing Secret could be abused to give it the type that
        receives a service account's token. The type of an existing Secret cannot change.
        """
        parts = (part for group in GROUPS if group.resource == "secrets" for part in group.shards)
        await asyncio.gather(*(self.shards[part].create() for part in parts))

    async def get(self, key: str) -> Entry | None:
        """Read a key; None if it does not exist."""
        shard = self.shards[shard_of(key)]
        await shard.refresh()
        return shard.contents.entries.get(key)

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change."""
        parts = shards_below(prefix)
        if index == 0 and any(self.shards[part].error for part in parts):
            # After an error, a watching caller passes index 0, which would re-read every object and fail again.
            # Continue from the caller's last index instead, so that one failing object does not hold back changes in
            # the others.
            index = self._followed.get(prefix, 0)
        if not index or not self._watches.keys() >= set(parts):
            await self.refresh(parts)
        if index:
            await wait_at_most(wait, self.changed(parts, index))
        entries = (pair for part in parts for pair in self.shards[part].contents.entries.items())
        found = {key: entry for key, entry in entries if key.startswith(prefix)}
        listing = Listing(entries=dict(sorted(found.items())), index=self.index(parts))
        if index is not None:
            self._followed[prefix] = listing.index
        return listing

    def index(self, parts: Iterable[str]) -> int:
        """A counter that grows with every change in the ConfigMaps and Secrets that `parts` names."""
        return sum(self.shards[part].contents.index for part in parts) or 1

    async def refresh(self, parts: Iterable[str]) -> None:
        await asyncio.gather(*(self.shards[part].refresh() for part in parts))

    async def changed(self, parts: Sequence[str], after: int) -> int:
        """Wait until the change counter of the ConfigMaps and Secrets that `parts` names differs from `after`, and
        return it. The Kubernetes watches that this starts keep running afterwards."""
        for part in set(parts) - self._watches.keys():
            self._watches[part] = asyncio.create_task(self.shards[part].follow(), name=f"watch of {part}")
        while (index := self.index(parts)) == after:
            for error in filter(None, (self.shards[part].error for part in parts)):
                raise Unavailable(str(error))
            await self._changed.wait()
        return index

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key by compare-and-set on `version` (None: any); return the new version."""
        return (await self.put_all([(key, value, version)]))[0]

    async def put_all(self, writes: Sequence[Write]) -> tuple[int, ...]:
        """Write all keys or none, and return their versions. The keys must belong to the same ConfigMap or Secret, as
        those of all nodes do."""
        if not writes:
            return ()
        (part,) = {shard_of(key) for key, _, _ in writes}
        written = await self.shards[part].change(lambda contents: contents.put(writes, self._clock.now()))
        return (written.index,) * len(writes)

    async def put_missing(self, values: Mapping[str, bytes]) -> int:
        """Create those keys of `values` that do not exist yet, with one write per ConfigMap or Secret. Return how many
        were created."""
        created: dict[str, int] = {}

        def add(part: str, contents: Contents) -> Contents:
            missing = [
                (key, value, 0)
                for key, value in values.items()
                if parts[key] == part and key not in contents.entries
            ]
            created[part] = len(missing)
            return contents.put(missing, self._clock.now())

        parts = {key: shard_of(key) for key in values}
        for part in sorted(set(parts.values())):
            await self.shards[part].change(partial(add, part))
        return sum(created.values())

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key by compare-and-set on `version` (None: any). Raises NotFound or Conflict."""
        await self.shards[shard_of(key)].change(
            lambda contents: contents.delete(key, version, self._clock.now())
        )

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
