"""The node registry in a key-value store that gateways share: Consul or Kubernetes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from nodegate.base.memo import Memo
from nodegate.model import Node
from nodegate.nodes.records.node import Records, StoredNode, read_records, write_record
from nodegate.nodes.registry.cache import CacheFile
from nodegate.ports import Clock, Listing, Registry
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.store.recovery.losses import drop_lost_nodes, keep_lost_nodes
from nodegate.store.recovery.store import MARKER_KEY, NODES_PREFIX, Store


class SharedRegistry(Registry):
    """Keeps each node in one key of `store`. A subclass adds how its store is read and watched, and the format of the
    `cache_file`.

    The attribute `shared` gives access to all of nodegate's keys. It keeps a local copy of them in `copy_file`, and
    writes back what the store loses.
    """

    def __init__(self, store: Store, clock: Clock, cache_file: Path | None, copy_file: Path | None) -> None:
        self.clock = clock
        self.shared = RecoveringKeys(store, clock, copy_file)
        self._cache = CacheFile(cache_file, clock)
        self._listing = Listing(entries={}, index=0)
        self._records = Records()
        self._parsed = Memo[str, StoredNode | str]()

    @property
    def stored(self) -> Mapping[str, StoredNode]:
        """The records as last read, by node id."""
        return self._records.stored

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        return await self._write(nodes)

    async def delete(self, node_id: str, version: int) -> None:
        await self.shared.delete(NODES_PREFIX + node_id, version=version)

    async def confirm(self) -> tuple[str, ...]:
        """Accept a data loss in the store: delete the lost nodes that the gateways had written back, and return their
        ids."""
        return await drop_lost_nodes(self.shared)

    async def restore(self) -> tuple[str, ...]:
        """End the alert about a data loss in the store, keeping what the gateways have written back. Return the ids of
        the nodes that the store had lost."""
        return await keep_lost_nodes(self.shared)

    async def close(self) -> None:
        await self._cache.finish()
        await self.shared.close()

    async def _write(self, nodes: Sequence[Node], agent: str | None = None) -> tuple[Node, ...]:
        writes = [
            (NODES_PREFIX + node.id, write_record(node, agent).encode(), node.version) for node in nodes
        ]
        versions = await self.shared.put_all(writes)
        return tuple(replace(node, version=version) for node, version in zip(nodes, versions, strict=True))

    def _use(self, listing: Listing) -> bool:
        """Take the records from a `listing` of the node keys, and return whether it is new."""
        if listing == self._listing:
            return False
        self._listing = listing
        entries = (one for one in listing.entries.values() if one.key != MARKER_KEY)
        stored = {one.key.removeprefix(NODES_PREFIX): (one.value, one.version) for one in entries}
        self._records = read_records(stored, self._parsed)
        return True

    def _start_from(self, listing: Listing, container: str = "") -> None:
        """Use the node keys that an earlier run has cached. They are written back if the store has lost them and the
        local copy is missing. `container` identifies the part of the store that held them."""
        self._use(listing)
        self.shared.seed(listing.entries.values(), container)
