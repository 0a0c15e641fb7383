"""The embedded registry's SQLite file, used on one thread. A damaged file is never mistaken for an empty registry.

The file is created atomically, and only if it is missing on first use: an empty file, or one that disappears, counts
as damage. Every commit is checkpointed at once, so that a copy of this one file is a backup, and external damage shows
on the next use instead of being hidden by a cache. If something else has changed, replaced or removed the file, it is
reopened and rechecked, so that a repaired file works without a restart. nodegate never deletes or recreates it."""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from nodegate.base.files import reserve
from nodegate.base.files.private import Fingerprint, fingerprint
from nodegate.base.files.sqlite import (
    DatabaseSpec,
    NewerSchema,
    SqliteFile,
    SqliteStore,
    code_of,
    create_schema,
    open_database,
)
from nodegate.base.files.sqlite_journal import has_commits, wal_of
from nodegate.base.memo import Memo
from nodegate.errors import Conflict, NotFound, Unavailable
from nodegate.model import Inventory, Node
from nodegate.nodes.records.node import StoredNode, conflict_message, read_records, write_record
from nodegate.ports import Clock, Registry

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


class DatabaseFile(SqliteFile):
    """A registry's SQLite file at `path`. It counts as damaged if it lacks any of `tables`, a comma-separated list.
    Methods raise Unavailable, with a message that tells the operator what to do."""

    def __init__(self, path: Path, form: DatabaseSpec | None = None, tables: str = "state, nodes") -> None:
        super().__init__(path, form or _FORM)
        self._tables = tables
        self._last_fingerprint: Fingerprint | None = None  # the file as we left it
        self._commits = 0  # the last `PRAGMA data_version`, which changes when another connection commits
        self._seen = False
        has_backup = self._form.application == _FORM.application
        self._cost_of_new_file = (
            "its nodes are kept until you confirm" if has_backup else "what only it holds is then lost"
        )

    def copy(self, target: Path) -> None:
        """Atomically replace `target` with a complete copy, mode 0600."""
        try:
            db = self._ready()
            with tempfile.TemporaryDirectory(dir=target.parent, prefix=f".{target.name}-") as directory:
                draft = Path(directory) / "draft"
                db.execute("VACUUM INTO ?", (str(draft),))
                draft.chmod(0o600)
                with draft.open("rb") as file:
                    os.fsync(file.fileno())
                draft.replace(target)
        except (sqlite3.Error, UnicodeDecodeError, OSError) as error:
            raise Unavailable(f"registry {self._path} could not be copied to {target}: {error}") from error

    def _ready(self) -> sqlite3.Connection:
        found = fingerprint(self._path)
        unchanged = found is not None and found == self._last_fingerprint
        if self._db is not None and unchanged and _commits(self._db) == self._commits:
            return self._db
        self.close()
        if found is None:
            if self._seen:
                raise Unavailable(
                    f"registry {self._path} is gone; put it back{_backup_hint(self._path)}, or restart nodegate to begin "
                    f"with an empty one: {self._cost_of_new_file}"
                )
            self._create()
        self._db = self._connect()
        self._commits = _commits(self._db)
        self._seen = True
        self._last_fingerprint = fingerprint(self._path)
        return self._db

    def _create(self) -> None:
        """Create the file atomically, mode 0600; if another process was faster, its file is used."""
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with tempfile.TemporaryDirectory(dir=self._path.parent, prefix=f".{self._path.name}-") as directory:
            draft = Path(directory) / "draft"
            draft.touch(0o600)
            with closing(sqlite3.connect(draft, isolation_level=None)) as db:
                create_schema(db, self._form)
            with reserve.directory_lock(self._path.parent), suppress(FileExistsError):
                if not self._path.exists():
                    # Delete any write-ahead log that a removed database has left behind, or SQLite would apply it to
                    # the new file.
                    wal_of(self._path).unlink(missing_ok=True)
                os.link(draft, self._path)
        folder = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(folder)  # otherwise a power cut may lose the directory entry
        finally:
            os.close(folder)

    def _connect(self) -> sqlite3.Connection:
        """Connect, and check that the file is intact and ours. `mode=rw` stops SQLite from creating one."""
        if not self._path.stat().st_size:
            raise sqlite3.DatabaseError("it is an empty file")
        db = open_database(f"{self._path.as_uri()}?mode=rw", self._form, uri=True, make=False)
        try:
            db.execute(f"SELECT latest FROM {self._tables} LIMIT 0")  # noqa: S608 -- our own table names
        except BaseException:
            db.close()
            raise
        return db

    def _committed(self) -> None:
        self._last_fingerprint = fingerprint(self._path)

    def _error_message(self, error: Exception) -> str:
        path = self._path
        if isinstance(error, OSError):
            return f"registry {path}: {error.strerror}; check its directory"
        # A UnicodeDecodeError means a damaged file: SQLite's error message quotes the corrupt schema, and Python fails
        # to decode that message.
        if isinstance(error, UnicodeDecodeError):
            return _damage_message(path, "its schema is not text", self._cost_of_new_file)
        if isinstance(error, NewerSchema):
            return (
                f"registry {path} was written by a newer nodegate ({error}); run that version, or point --state to "
                "another directory"
            )
        if advice := _ADVICE.get(code_of(error)):
            return f"registry {path} {advice.replace('FILE', str(path))} ({error})"
        return _damage_message(path, str(error), self._cost_of_new_file)


def backup_of(path: Path) -> Path:
    return path.with_name(f"backup-{path.name}")


def _backup_hint(path: Path) -> str:
    """A parenthesised hint on how to restore the backup; empty if there is none."""
    backup = backup_of(path)
    if not backup.exists():
        return ""
    # The suggested command first deletes the write-ahead log, or SQLite would apply it to the restored backup.
    removal = f"rm -f {wal_of(path)} && " if has_commits(path) else ""
    return f" (`{removal}cp {backup} {path}` restores nodegate's own backup)"


def _commits(db: sqlite3.Connection) -> int:
    """A number that changes whenever another connection, of this process or another, has committed."""
    version: int = db.execute("PRAGMA data_version").fetchone()[0]
    return version


def _damage_message(path: Path, problem: str, cost_of_new_file: str) -> str:
    detail = " ".join(problem.removeprefix("*** in database main ***").split())
    return (
        f"registry {path} is damaged ({detail}); nodegate leaves it as it is. Put a backup in its place{_backup_hint(path)}, "
        f"or rescue it with `sqlite3 {path} .recover`; to begin with an empty one, move it away and restart: {cost_of_new_file}"
    )


_LOCKED = "is locked by another program (`fuser FILE` names it); once that has ended, repeat any change that has failed"
_ADVICE = {
    sqlite3.SQLITE_BUSY: _LOCKED,
    sqlite3.SQLITE_LOCKED: _LOCKED,
    sqlite3.SQLITE_READONLY: "cannot be written; check owner and mode of the file and its directory, and the mount",
    sqlite3.SQLITE_PERM: "cannot be opened; check owner and mode of the file and its directory",
    sqlite3.SQLITE_CANTOPEN: "cannot be opened; check owner and mode of the file and its directory, and the mount",
    sqlite3.SQLITE_FULL: "cannot be written, the disk is full; free some space",
    sqlite3.SQLITE_IOERR: "cannot be read or written; check the disk, its free space and quota",
}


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
        super().__init__(DatabaseFile(self._path, _COPY_FORM if is_copy else _FORM), "registry")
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
