"""Nodes in the Kubernetes API, with a copy on disk for a start while the API server is unreachable."""

from __future__ import annotations

import asyncio
import json
import logging
from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from nodegate.common.errors import Malformed, Unavailable
from nodegate.common.memo import Memo
from nodegate.common.model import Instant, Inventory, Node
from nodegate.common.ports import Clock, Listing, Registry
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.nodes.registry.kubernetes.contents import compress, decode, to_json
from nodegate.nodes.registry.kubernetes.keys import KubernetesKeys
from nodegate.nodes.registry.kubernetes.layout import NODES
from nodegate.nodes.registry.kubernetes.store import KubernetesStore
from nodegate.nodes.registry.records.node import read_records, write_record
from nodegate.nodes.registry.recovery.keys import RecoveringKeys
from nodegate.nodes.registry.recovery.losses import describe_loss, drop_lost_nodes, keep_lost_nodes
from nodegate.nodes.registry.recovery.rules import Record
from nodegate.nodes.registry.saver import Saver

log = logging.getLogger("nodegate.registry")

(PREFIX,) = NODES.prefixes


class KubernetesRegistry(Registry):
    """A node registry in Kubernetes, on top of the key-value store `keys`. `cache_file` keeps the nodes as last read.

    The attribute `shared` gives access to all of nodegate's keys. It keeps a local copy of them in `copy_file`, and
    writes back what Kubernetes loses.
    """

    def __init__(
        self, keys: KubernetesKeys, clock: Clock, *, cache_file: Path, copy_file: Path | None = None
    ) -> None:
        self.keys = keys
        self.shared = RecoveringKeys(KubernetesStore(keys, clock), clock, copy_file)
        self._shard = keys.shards[NODES.name]
        self._clock = clock
        self._file = cache_file
        self._origin = f"{keys.namespace}/{keys.cluster}"
        self._parsed = Memo[str, Node | str]()
        self._saver = Saver(self._save, clock)
        self._read_at: Instant | None = None
        self._listing = Listing(entries={}, index=1)
        self._saved: Listing | None = None
        self._load()

    async def close(self) -> None:
        await self._saver.finish()
        await self.keys.aclose()
        await self.shared.close()

    async def read(self) -> Inventory:
        """Read all nodes; invalid records are reported in `faults`."""
        read_at = self._clock.now()
        self._listing = await self.shared.below(PREFIX)
        self._read_at = read_at
        if self._listing != self._saved:
            self._saver.schedule()
        return self._inventory(read_at)

    def cached(self) -> Inventory | None:
        """The nodes as last read, also by an earlier run; None if they never were."""
        if self._read_at is None:
            return None
        return self._inventory(self._read_at)

    async def changed(self, after: int) -> int:
        """Wait until the nodes' change counter differs from `after`, and return it."""
        await self._shard.refresh()
        return await self.keys.changed(NODES.shards, after)

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Create or replace `nodes` in one write, and return them with their new versions. Raises Conflict if any
        node's version is not the stored one."""
        writes = [(PREFIX + node.id, write_record(node).encode(), node.version) for node in nodes]
        versions = await self.shared.put_all(writes)
        return tuple(replace(node, version=version) for node, version in zip(nodes, versions, strict=True))

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the node if it has this `version`. Raises NotFound or Conflict."""
        await self.shared.delete(PREFIX + node_id, version=version)

    async def confirm(self) -> tuple[str, ...]:
        """Accept a data loss in Kubernetes: delete the lost nodes that the gateways had written back, and return their
        ids."""
        return await drop_lost_nodes(self.shared)

    async def restore(self) -> tuple[str, ...]:
        """End the alert about a data loss in Kubernetes, keeping what the gateways have written back. Return the ids of
        the nodes that Kubernetes had lost."""
        return await keep_lost_nodes(self.shared)

    def _inventory(self, read_at: Instant) -> Inventory:
        listing = self._listing
        records = {key.removeprefix(PREFIX): (one.value, one.version) for key, one in listing.entries.items()}
        nodes, faults = read_records(records, self._parsed)
        loss = describe_loss(self.shared, "Kubernetes")
        return Inventory(nodes=nodes, index=listing.index, read_at=read_at, faults=faults, loss=loss)

    def _load(self) -> None:
        try:
            text = read_private(self._file)
            if text is not None and (document := json.loads(text))["origin"] == self._origin:
                self._shard.remember(decode(b64decode(document["shard"])))
                self._read_at = Instant(float(document["read_at"]))
                self._listing = self.keys.cached(PREFIX)
                self.shared.seed(
                    {
                        key: Record(value=entry.value, stamp=entry.version, version=entry.version)
                        for key, entry in self._listing.entries.items()
                    }
                )
        except (Unavailable, Malformed, ValueError, KeyError, TypeError) as error:
            log.warning("%s cannot be used and is ignored: %s", self._file, error)

    async def _save(self) -> None:
        listing = self._listing
        contents = replace(self._shard.contents, index=listing.index, entries=listing.entries)

        def write() -> None:
            shard = b64encode(compress(to_json(contents))).decode()
            document = {"origin": self._origin, "read_at": self._read_at, "shard": shard}
            write_private(self._file, json.dumps(document))

        await asyncio.to_thread(write)
        self._saved = listing
