"""The embedded registry with a backup: nodes lost from its file are kept until an operator decides.

Three files accompany `registry.db`. `backup-registry.db` is copied half a second after each change, never from a
damaged file. `lost-registry.db` holds lost nodes until an operator restores them or confirms the loss.
`confirmed-registry.db` holds the nodes of the last confirmed loss."""

from __future__ import annotations

import asyncio
import logging
import tempfile
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from nodegate.errors import Conflict, NotFound, Unavailable
from nodegate.model import Inventory, Node
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.ports import Clock
from nodegate.store.database_file import backup_of
from nodegate.store.losses import is_worth_keeping, loss_of
from nodegate.store.saver import Saver

log = logging.getLogger("nodegate.registry")


class RecoverableRegistry:
    """A node registry in the SQLite file at `path`, which keeps a backup and notices if the file loses nodes.

    The file's change counter grows with every write, even a deletion. If it has decreased, the file was replaced by a
    new one or an old copy. Nodes that are then missing stay in the inventory, with version 0, until `confirm` drops
    them, `restore` writes them back, or they are written or deleted individually.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self._path = path.absolute()
        self._clock = clock
        self._file = file = SqliteRegistry(self._path, clock)
        # These methods need no special case for a node that the file has lost: such a node has version 0, so writing it
        # simply creates it again.
        self.changed = file.changed
        self.put = file.put
        self.put_all = file.put_all
        self._last: Inventory | None = None
        self._lost: dict[str, Node] = {}
        self._lock = asyncio.Lock()
        self._backup_index: int | None = None
        self._saver = Saver(self._back_up, clock)

    async def read(self) -> Inventory:
        """Read all nodes, including those that the file has lost."""
        async with self._lock:
            found = await self._file.read()
            await self._compare(found)
            if self._backup_index != found.index:
                self._saver.schedule()
            return self._with_lost(found)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the node if it has this `version`. A node that the registry file has lost, but that is still in use,
        has version 0."""
        try:
            await self._file.delete(node_id, version)
        except NotFound:
            async with self._lock:
                if node_id not in self._lost:
                    raise
                if version:
                    raise Conflict(f"node {node_id!r} has version 0 now: the registry has lost it") from None
                await self._set_lost(node for node in self._lost.values() if node.id != node_id)
            await self._file.add(())

    async def confirm(self) -> tuple[str, ...]:
        """Remove the lost nodes; returns their ids. Their records stay in `confirmed-registry.db`."""
        async with self._lock:
            gone = tuple(self._lost)
            self._lost = {}
            if gone:
                self._sibling("lost").replace(self._sibling("confirmed"))
        if gone:
            # Insert nothing, only to raise the change counter, which wakes the callers of `changed`.
            await self._file.add(())
        return gone

    async def restore(self) -> tuple[str, ...]:
        """Write the lost nodes into the registry again; returns their ids."""
        async with self._lock:
            lost = dict(self._lost)
        if lost:
            await self._file.add(lost.values())
        return tuple(lost)

    async def close(self) -> None:
        """Make the last backup and close all files; later calls raise Unavailable. Idempotent."""
        await self._saver.finish()
        await self._file.close()

    async def _compare(self, found: Inventory) -> None:
        """Detect whether the registry file, whose inventory is `found`, was replaced by a new file or an old copy. If
        so, remember the nodes that it lacks, so that they stay in use."""
        before = self._last
        if before is None:
            if self._sibling("lost").exists():
                async with self._opened(self._sibling("lost")) as file:
                    self._lost = _without_version((await file.read()).nodes)
            before = await self._read_backup(found)
        present = {node.id for node in found.nodes}
        if before is not None and found.index < before.index:
            self._backup_index = None
            missing = [node for node in before.nodes if node.id not in present and is_worth_keeping(node)]
            if missing:
                await self._set_lost([*missing, *self._lost.values()])
        if self._lost.keys() & present:
            await self._set_lost(node for node in self._lost.values() if node.id not in present)
        self._last = found

    def _with_lost(self, found: Inventory) -> Inventory:
        if not self._lost:
            return found
        nodes = {node.id: node for node in found.nodes} | self._lost
        cause = f"registry {self._path} is a new file, or an old copy"
        ordered = tuple(nodes[node_id] for node_id in sorted(nodes))
        return replace(found, nodes=ordered, loss=loss_of(self._lost, cause))

    async def _read_backup(self, found: Inventory) -> Inventory | None:
        """Read the registry's backup file. Returns None if it is missing, unreadable, or not newer than `found`, the
        inventory of the main file."""
        path = backup_of(self._path)
        if not path.exists():
            return None
        try:
            async with self._opened(path) as copy:
                self._backup_index = await copy.changed(-1)
                if found.index < self._backup_index:
                    return await copy.read()
                return None
        except Unavailable as error:
            log.warning("%s", error)
            return None

    async def _set_lost(self, nodes: Iterable[Node]) -> None:
        """Replace the set of lost nodes, and persist it for the next start."""
        lost = _without_version(nodes)
        path = self._sibling("lost")
        if lost:
            with tempfile.TemporaryDirectory(dir=path.parent, prefix=f".{path.name}-") as folder:
                async with self._opened(Path(folder) / "draft") as file:
                    await file.add(lost.values())
                (Path(folder) / "draft").replace(path)
        else:
            path.unlink(missing_ok=True)
        self._lost = lost

    @asynccontextmanager
    async def _opened(self, path: Path) -> AsyncIterator[SqliteRegistry]:
        file = SqliteRegistry(path, self._clock, is_copy=True)
        try:
            yield file
        finally:
            await file.close()

    def _sibling(self, what: str) -> Path:
        return self._path.with_name(f"{what}-{self._path.name}")

    async def _back_up(self) -> None:
        if self._last is not None and self._backup_index != self._last.index:
            index = self._last.index
            await self._file.copy(backup_of(self._path))
            self._backup_index = index


def _without_version(nodes: Iterable[Node]) -> dict[str, Node]:
    return {node.id: replace(node, version=0) for node in nodes}
