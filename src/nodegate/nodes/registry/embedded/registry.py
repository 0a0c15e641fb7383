"""The embedded registry's SQLite file, used on one thread. A damaged file is never mistaken for an empty registry.

The file is created atomically, and only if it is missing on first use: an empty file, or one that disappears, counts
as damage. Every commit is checkpointed at once, so that a copy of this one file is a backup, and external damage shows
on the next use instead of being hidden by a cache. If something else has changed, replaced or removed the file, it is
reopened and rechecked, so that a repaired file works without a restart. nodegate never deletes or recreates it."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from nodegate.base.files.sqlite import (
    DatabaseSpec,
    SqliteStore,
)
from nodegate.base.memo import Memo
from nodegate.errors import Conflict, NotFound
from nodegate.model import Inventory, Node
from nodegate.nodes.records.node import StoredNode, conflict_message, read_records, write_record
from nodegate.ports import Clock, Registry
from nodegate.store.database_file import DatabaseFile

SCHEMA = 1

_TABLES = """
    CREATE TABLE state (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        latest INTEGER NOT NULL CHECK (typeof(latest) = 'integer')
    );
    INSERT INTO state VALUES (1, 0);
    CREATE TABLE nodes (
        id TEXT NOT NULL PRIMARY KEY,
        version INTEGER NOT NULL CHECK (typeof(version) = 'integer'),
        record TEXT NOT NULL
    ) WITHOUT ROWID;
"""
# The format of the registry's SQLite file; its application id is "nodg" in ASCII. `synchronous` is FULL so that an
# acknowledged change, such as a drain, survives a power cut. A write holds the file's lock for only milliseconds.
_FORM = DatabaseSpec(
    name="registry",
    application=0x6E6F6467,
    schema=SCHEMA,
    tables=_TABLES,
    synchronous="FULL",
    has_reserve=True,
)
_COPY_FORM = replace(_FORM, has_reserve=False)

_Contents = tuple[int, tuple[Node, ...], tuple[str, ...]]
"""The result of reading the registry file: its change counter, its nodes, and an error message for each invalid
record."""


POLL_INTERVAL = 1.0
"""Seconds between polls for writes by other processes, which are rare: commands go through the daemon."""


class SqliteRegistry(SqliteStore, Registry):
    """A node registry in the SQLite file at `path`, which is created on first use. Several processes may share it.

    It normally reserves some disk space, so that it can still be written on a full disk. `is_copy` turns that off, for
    backups and other copies.
    """

    _file: DatabaseFile

    def __init__(self, path: Path, clock: Clock, *, is_copy: bool = False) -> None:
        self._path = path.absolute()
        file = DatabaseFile(self._path, _COPY_FORM if is_copy else _FORM, "state, nodes", has_backup=True)
        super().__init__(file, "registry")
        self._clock = clock
        self._parsed = Memo[str, StoredNode | str]()
        self._last_read: tuple[sqlite3.Connection, _Contents] | None = None

    def __repr__(self) -> str:
        if self._closed:
            return f"<SqliteRegistry {self._path} closed>"
        return f"<SqliteRegistry {self._path}>"

    async def read(self) -> Inventory:
        """Read all nodes; invalid records are reported in `faults`."""
        read_at = self._clock.now()
        index, nodes, faults = await self.transact(self._read, write=False)
        return Inventory(nodes=nodes, index=index, read_at=read_at, faults=faults)

    async def changed(self, after: int) -> int:
        """Wait until the registry's change counter differs from `after`, and return it. A write by another process is
        noticed within `POLL_INTERVAL` seconds."""
        return await self.next_index(_index, after, POLL_INTERVAL)

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Create or replace `nodes` in one transaction, and return them with their new versions. Raises Conflict if any
        node's version is not the stored one."""
        return await self.transact(lambda db: tuple(_put(db, node) for node in nodes))

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the node if it has this `version`. Raises NotFound or Conflict."""

        def work(db: sqlite3.Connection) -> None:
            if not db.execute("SELECT 1 FROM nodes WHERE id = ?", (node_id,)).fetchone():
                raise NotFound(f"there is no node {node_id!r} in the registry")
            _check_version(db, node_id, version)
            _next_index(db)
            db.execute("DELETE FROM nodes WHERE id = ?", (node_id,))

        await self.transact(work)

    async def add(self, nodes: Iterable[Node]) -> None:
        """Insert those of `nodes` whose ids are not taken, ignoring their versions. The registry's change counter
        increases even if nothing is inserted."""

        def work(db: sqlite3.Connection) -> None:
            version = _next_index(db)
            rows = [(node.id, version, write_record(node)) for node in nodes]
            db.executemany("INSERT OR IGNORE INTO nodes VALUES (?, ?, ?)", rows)

        await self.transact(work)

    async def copy(self, target: Path) -> None:
        """Atomically replace `target` with a copy of the file. A damaged file is not copied."""
        await self._run(lambda: self._file.copy(target))

    def _read(self, db: sqlite3.Connection) -> _Contents:
        # Reuse the last result if the connection and the change counter are the same. Any write changes one of them:
        # our own writes raise the counter, and another process's writes make us reopen the file.
        index = _index(db)
        if self._last_read is not None:
            connection, contents = self._last_read
            if connection is db and contents[0] == index:
                return contents
        rows = db.execute("SELECT CAST(id AS BLOB), version, CAST(record AS BLOB) FROM nodes ORDER BY id")
        records = {row[0].decode("utf-8", "backslashreplace"): (row[2], row[1]) for row in rows}
        found = read_records(records, self._parsed)
        contents = (index, found.nodes, tuple(found.faults.values()))
        self._last_read = (db, contents)
        return contents


def _index(db: sqlite3.Connection) -> int:
    row = db.execute("SELECT latest FROM state").fetchone()
    if row is None:
        raise sqlite3.DatabaseError("the table `state` is empty")
    index: int = row[0]
    return index


def _put(db: sqlite3.Connection, node: Node) -> Node:
    _check_version(db, node.id, node.version)
    version = _next_index(db)
    db.execute("INSERT OR REPLACE INTO nodes VALUES (?, ?, ?)", (node.id, version, write_record(node)))
    return replace(node, version=version)


def _next_index(db: sqlite3.Connection) -> int:
    db.execute("UPDATE state SET latest = latest + 1")
    return _index(db)


def _check_version(db: sqlite3.Connection, node_id: str, expected: int) -> None:
    """Raise Conflict unless the stored version is the expected one; a missing node has version 0."""
    row = db.execute("SELECT version FROM nodes WHERE id = ?", (node_id,)).fetchone()
    found = 0 if row is None else row[0]
    if found != expected:
        raise Conflict(conflict_message(node_id, found, expected))
