"""The node registry in the Kubernetes API."""

from __future__ import annotations

from base64 import b64decode, b64encode
from functools import partial
from pathlib import Path
from typing import Any

from nodegate.model import Instant, Inventory
from nodegate.nodes.registry.shared import SharedRegistry
from nodegate.ports import Clock, Listing
from nodegate.store.kubernetes.contents import Contents, compress, decode, to_json
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.kubernetes.layout import NODES
from nodegate.store.kubernetes.store import KubernetesStore
from nodegate.store.recovery.losses import describe_loss
from nodegate.store.recovery.store import NODES_PREFIX


class KubernetesRegistry(SharedRegistry):
    """The node registry in the key-value store `keys`."""

    def __init__(
        self, keys: KubernetesKeys, clock: Clock, *, cache_file: Path, copy_file: Path | None = None
    ) -> None:
        super().__init__(KubernetesStore(keys, clock), clock, cache_file, copy_file)
        self.keys = keys
        self._origin = f"{keys.namespace}/{keys.cluster}"
        self._read_at: Instant | None = None
        self._cache.load(self._from_cache)

    async def close(self) -> None:
        await self.keys.aclose()
        await super().close()

    async def read(self) -> Inventory:
        """Read all nodes; invalid records are reported in `faults`."""
        read_at = self.clock.now()
        is_new = self._use(await self.shared.below(NODES_PREFIX))
        self._read_at = read_at
        self._cache.update(partial(self._to_cache, self._listing, read_at), unchanged=not is_new)
        return self._inventory(read_at)

    def cached(self) -> Inventory | None:
        """The nodes as last read, also by an earlier run; None if they never were."""
        if self._read_at is None:
            return None
        return self._inventory(self._read_at)

    async def changed(self, after: int) -> int:
        await self.keys.refresh(NODES.shards)
        return await self.keys.changed(NODES.shards, after)

    def _inventory(self, read_at: Instant) -> Inventory:
        return Inventory(
            nodes=self._records.nodes,
            index=self._listing.index,
            read_at=read_at,
            faults=tuple(self._records.faults.values()),
            loss=describe_loss(self.shared, "Kubernetes"),
        )

    def _to_cache(self, listing: Listing, read_at: Instant) -> dict[str, Any]:
        shard = compress(to_json(Contents(index=listing.index, entries=listing.entries)))
        return {"origin": self._origin, "read_at": read_at, "shard": b64encode(shard).decode()}

    def _from_cache(self, document: Any, read_at: Instant) -> None:
        if document["origin"] == self._origin:
            contents = decode(b64decode(document["shard"]))
            self._start_from(Listing(entries=contents.entries, index=contents.index))
            self._read_at = read_at
