"""The embedded backend: one SQLite file in WAL mode. A damaged or deleted file is replaced by an empty one."""

from __future__ import annotations

import shutil
import sqlite3
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from nodegate.common.errors import Unavailable
from nodegate.relay.cache.backend import Counts, Origin, Selection, Size, Stored, Usage
from nodegate.relay.cache.state import prepare_directory

FILE_NAME = "finalized-1.sqlite"
"""The number is the format's version."""

MIN_RESERVE_BYTES, MAX_RESERVE_BYTES = 256 * 2**20, 5 * 2**30
"""The cache leaves a tenth of the file system free, within these bounds."""

MAX_LOG_BYTES = 8 * 2**20
"""The size to which the write-ahead log is truncated."""

LOCK_TIMEOUT = 2.0
"""Seconds to wait for another writer."""

ROWS_PER_TRANSACTION = 1000
"""Bulk deletions hold the write lock only briefly, and keep the write-ahead log small."""

# Values have their own table, so that marking an entry as used, or searching entries, does not touch them.
# The column `identity` also holds the anchor, after a space, so that release 0.4.0 can still write to the file.
_SCHEMA = """
PRAGMA auto_vacuum = INCREMENTAL;
PRAGMA journal_mode = WAL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS entries (
    id INTEGER PRIMARY KEY, key TEXT UNIQUE, used_at REAL, size INTEGER,
    pool TEXT, identity TEXT, method TEXT, node TEXT, stored_at REAL, request TEXT
);
CREATE INDEX IF NOT EXISTS by_use ON entries (used_at);
CREATE TABLE IF NOT EXISTS blobs (id INTEGER PRIMARY KEY, value BLOB);
CREATE TABLE IF NOT EXISTS sizes (pool TEXT, method TEXT, entries INTEGER, bytes INTEGER, PRIMARY KEY (pool, method));
CREATE TABLE IF NOT EXISTS counts (pool TEXT PRIMARY KEY, hits INTEGER, misses INTEGER);
CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON entries BEGIN
    INSERT INTO sizes VALUES (new.pool, new.method, 1, new.size)
        ON CONFLICT (pool, method) DO UPDATE SET entries = entries + 1, bytes = bytes + new.size;
END;
CREATE TRIGGER IF NOT EXISTS deleted AFTER DELETE ON entries BEGIN
    DELETE FROM blobs WHERE id = old.id;
    UPDATE sizes SET entries = entries - 1, bytes = bytes - old.size WHERE pool = old.pool AND method = old.method;
END;
PRAGMA user_version = 1;
COMMIT;
"""

_ENTRY_BYTES = 300
"""What an entry's row and index entries take, besides its value and request."""


def size_limit(max_bytes: int, file_bytes: int, free: int, total: int) -> int:
    """The size to which a cache file of `file_bytes` may grow, on a file system of `total` bytes with `free` left."""
    reserve = min(max(total // 10, MIN_RESERVE_BYTES), MAX_RESERVE_BYTES)
    return max(0, min(max_bytes, file_bytes + free - reserve))


class SqliteBackend:
    """See `Backend`. Each thread has its own connection."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._path = directory / FILE_NAME
        self._max_bytes = max_bytes
        self._connections: dict[int, tuple[sqlite3.Connection, int]] = {}  # by thread, with the file's inode

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        found: list[Stored | None] = []
        with self._transaction("DEFERRED") as db:
            for key in keys:
                row = db.execute("SELECT id, node, identity FROM entries WHERE key = ?", (key,)).fetchone()
                value = None
                if row and max_bytes > 0:
                    (value,) = db.execute("SELECT value FROM blobs WHERE id = ?", row[:1]).fetchone() or (
                        b"",
                    )
                    max_bytes -= len(value)
                found.append(row and Stored(row[1], str(row[2]).partition(" ")[2], value))
        return found

    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        with self._connection() as db:
            query = "SELECT key FROM entries WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
            return [key for (key,) in db.execute(query, (low, high, limit))]

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        with self._transaction() as db:
            limit = self._limit()
            for key, origin, value in entries:
                size = len(value) + len(origin.request) + _ENTRY_BYTES
                db.execute("DELETE FROM entries WHERE key = ?", (key,))
                if size <= limit and _evict(db, limit - size):
                    row = (key, origin.stored_at, size, *_columns(origin))
                    added = db.execute("INSERT INTO entries VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?)", row)
                    db.execute("INSERT INTO blobs VALUES (?, ?)", (added.lastrowid, value))

    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        with self._transaction() as db:
            db.executemany("UPDATE entries SET used_at = ? WHERE key = ?", ((now, key) for key in used))
            db.executemany(
                "INSERT INTO counts VALUES (?, ?, ?) ON CONFLICT (pool) "
                "DO UPDATE SET hits = hits + excluded.hits, misses = misses + excluded.misses",
                ((pool, *each) for pool, each in counts.items()),
            )

    def remove(self, keys: Sequence[str]) -> None:
        with self._transaction() as db:
            db.executemany("DELETE FROM entries WHERE key = ?", ((key,) for key in keys))

    def delete(self, selection: Selection) -> int:
        deleted = last = 0
        query = "SELECT id, pool, identity, method, node, stored_at, request FROM entries WHERE id > ? ORDER BY id LIMIT ?"
        while True:
            with self._connection() as db:
                rows = db.execute(query, (last, ROWS_PER_TRANSACTION)).fetchall()
            if not rows:
                return deleted
            last = rows[-1][0]
            ids = [row[:1] for row in rows if selection.matches(_origin(row[1:]))]
            if ids:
                with self._transaction() as db:
                    deleted += db.executemany("DELETE FROM entries WHERE id = ?", ids).rowcount

    def usage(self) -> Usage:
        with self._connection() as db:
            sizes = db.execute("SELECT pool, method, entries, bytes FROM sizes WHERE entries > 0")
            return Usage(
                sizes={(pool, method): Size(*size) for pool, method, *size in sizes},
                counts={pool: Counts(*counts) for pool, *counts in db.execute("SELECT * FROM counts")},
                limit=self._limit(),
            )

    def shrink(self) -> None:
        """Also returns free pages to the file system, if the file is over the limit."""
        while True:
            with self._connection() as db:
                limit, pages = self._limit(), _pragma(db, "page_count")
                if pages * _pragma(db, "page_size") <= limit * 1.01:  # pages split when entries are added
                    return
            with self._transaction() as db:
                _evict(db, limit)
            with self._connection() as db:
                db.executescript("PRAGMA incremental_vacuum(1000); PRAGMA wal_checkpoint(TRUNCATE);")
                if _pragma(db, "page_count") >= pages:
                    return

    def close(self) -> None:
        while self._connections:
            self._connections.popitem()[1][0].close()

    def _limit(self) -> int:
        disk = shutil.disk_usage(self._path)
        return size_limit(self._max_bytes, self._path.stat().st_size, disk.free, disk.total)

    @contextmanager
    def _transaction(self, mode: str = "IMMEDIATE") -> Iterator[sqlite3.Connection]:
        with self._connection() as db, db:
            db.execute(f"BEGIN {mode}")
            yield db

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        thread = threading.get_ident()
        try:
            if thread not in self._connections or self._connections[thread][1] != self._inode():
                self._connect(thread)
            yield self._connections[thread][0]
        except (sqlite3.Error, OSError, TypeError, UnicodeError) as error:  # the last two: garbage in a row
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CONSTRAINT}:
                self._discard()
            elif code == sqlite3.SQLITE_FULL and not self._has_room():
                self._discard()  # deleting rows needs space, too, and the gateway needs it more
            self._disconnect(thread)
            raise Unavailable(f"{self._path}: {error}") from error

    def _connect(self, thread: int) -> None:
        self._disconnect(thread)
        prepare_directory(self._path.parent)
        if self._inode() is None:
            self._discard()  # the log of a deleted database must not be applied to the new one
        db = sqlite3.connect(self._path, LOCK_TIMEOUT, isolation_level=None, check_same_thread=False)
        self._connections[thread] = db, self._inode() or 0
        if not _pragma(db, "user_version"):
            db.executescript(_SCHEMA)
        # A power failure may lose the latest entries, but does not damage the file.
        db.executescript(f"PRAGMA synchronous = NORMAL; PRAGMA journal_size_limit = {MAX_LOG_BYTES};")
        db.execute("PRAGMA secure_delete = OFF")  # some builds overwrite whatever is deleted

    def _disconnect(self, thread: int) -> None:
        if thread in self._connections:
            self._connections.pop(thread)[0].close()

    def _has_room(self) -> bool:
        with suppress(OSError):
            return shutil.disk_usage(self._path).free > MAX_LOG_BYTES
        return False

    def _inode(self) -> int | None:
        with suppress(FileNotFoundError):
            return self._path.stat().st_ino
        return None

    def _discard(self) -> None:
        """Delete the files. Other connections notice that by the inode."""
        for suffix in ("-wal", "-shm", ""):
            with suppress(OSError):
                self._path.with_name(FILE_NAME + suffix).unlink()


def _columns(origin: Origin) -> tuple[str | float, ...]:
    chain = f"{origin.identity} {origin.anchor}".rstrip()
    return origin.pool, chain, origin.method, origin.node, origin.stored_at, origin.request


def _origin(columns: Sequence[Any]) -> Origin:
    pool, chain, method, node, stored_at, request = columns
    identity, _, anchor = str(chain).partition(" ")
    return Origin(
        pool=pool,
        identity=identity,
        anchor=anchor,
        method=method,
        node=str(node),
        stored_at=stored_at,
        request=request,
    )


def _pragma(db: sqlite3.Connection, name: str) -> int:
    return int(db.execute(f"PRAGMA {name}").fetchone()[0])


def _evict(db: sqlite3.Connection, limit: int) -> bool:
    """Evict entries until the pages in use take at most `limit` bytes. False if one transaction is not enough."""
    page_bytes = _pragma(db, "page_size")
    for _ in range(ROWS_PER_TRANSACTION):
        if (_pragma(db, "page_count") - _pragma(db, "freelist_count")) * page_bytes <= limit:
            return True
        if not db.execute(
            "DELETE FROM entries WHERE id = (SELECT id FROM entries ORDER BY used_at LIMIT 1)"
        ).rowcount:
            break
    return False
