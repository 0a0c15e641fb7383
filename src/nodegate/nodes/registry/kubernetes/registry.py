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
from nodegate.common.model import Instant, Inventory, Node
from nodegate.common.ports import Clock, Registry
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.nodes.memo import Memo
from nodegate.nodes.registry.kubernetes.contents import Contents, compress, decode, to_json
from nodegate.nodes.registry.kubernetes.keys import KubernetesKeys
from nodegate.nodes.registry.kubernetes.layout import NODES
from nodegate.nodes.registry.records.node import read_records, write_record
from nodegate.nodes.registry.saver import Saver

log = logging.getLogger("nodegate.registry")

(PREFIX,) = NODES.prefixes


class KubernetesRegistry(Registry):
    """`ports.Registry` in `keys`. `cache_file` has the nodes as last read."""

    def __init__(self, keys: KubernetesKeys, clock: Clock, *, cache_file: Path) -> None:
        self.keys = keys
        self._shard = keys.shards[NODES.name]
        self._clock, self._file = clock, cache_file
        self._origin = f"{keys.namespace}/{keys.cluster}"
        self._parsed = Memo[str, Node | str]()
        self._saver = Saver(self._save, clock)
        self._read_at: Instant | None = None
        self._saved: Contents | None = None
        self._load()

    async def close(self) -> None:
        await self._saver.finish()
        await self.keys.aclose()

    async def read(self) -> Inventory:
        """Read all nodes; invalid records are reported in `faults`."""
        read_at = self._clock.now()
        await self._shard.refresh()
        self._read_at = read_at
        if self._shard.contents is not self._saved:
            self._saver.schedule()
        return self._inventory(read_at)

    def cached(self) -> Inventory | None:
        """The nodes as last read, also by an earlier run; None if they never were."""
        return None if self._read_at is None else self._inventory(self._read_at)

    async def changed(self, after: int) -> int:
        """Wait until the index differs from `after`."""
        await self._shard.refresh()
        return await self.keys.changed(NODES.shards, after)

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Create or replace by compare-and-set on their versions, in one write."""
        writes = [(PREFIX + node.id, write_record(node).encode(), node.version) for node in nodes]
        versions = await self.keys.put_all(writes)
        return tuple(replace(node, version=version) for node, version in zip(nodes, versions, strict=True))

    async def delete(self, node_id: str, version: int) -> None:
        """Delete by compare-and-set on `version`."""
        await self.keys.delete(PREFIX + node_id, version=version)

    async def confirm(self) -> tuple[str, ...]:
        """Do nothing: a lost shard is restored without an operator."""
        return ()

    restore = confirm

    def _inventory(self, read_at: Instant) -> Inventory:
        listing = self.keys.cached(PREFIX)
        records = {key.removeprefix(PREFIX): (one.value, one.version) for key, one in listing.entries.items()}
        nodes, faults = read_records(records, self._parsed)
        return Inventory(nodes=nodes, index=listing.index, read_at=read_at, faults=faults)

    def _load(self) -> None:
        try:
            text = read_private(self._file)
            if text is not None and (document := json.loads(text))["origin"] == self._origin:
                self._shard.remember(decode(b64decode(document["shard"])))
                self._read_at = Instant(float(document["read_at"]))
        except (Unavailable, Malformed, ValueError, KeyError, TypeError) as error:
            log.warning("%s cannot be used and is ignored: %s", self._file, error)

    async def _save(self) -> None:
        contents = self._shard.contents

        def write() -> None:
            shard = b64encode(compress(to_json(contents))).decode()
            document = {"origin": self._origin, "read_at": self._read_at, "shard": shard}
            write_private(self._file, json.dumps(document))

        await asyncio.to_thread(write)
        self._saved = contents
