"""The embedded backend: one SQLite file. A damaged or deleted file is replaced by an empty one.

It has a rollback journal. WAL mode maps a file into memory, and truncating that file would kill every process that uses it."""

# ruff: noqa: S608 -- only placeholders are formatted into statements

from __future__ import annotations

import os
import resource
import shutil
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from nodegate.common.errors import Unavailable
from nodegate.common.systemfile.sqlite import code_of
from nodegate.relay.cache.backend import Counts, Origin, Selection, Size, Stored, Usage
from nodegate.relay.cache.state import prepare_directory

FILE_NAME = "finalized-1.sqlite"
"""The number is the format's version."""

MIN_RESERVE_BYTES = 256 * 2**20
MAX_RESERVE_BYTES = 5 * 2**30
"""The cache leaves a tenth of the file system free, within these bounds."""

JOURNAL_BYTES = 8 * 2**20
"""The free space that the journal of a deletion needs."""

LOCK_TIMEOUT = 2.0
"""Seconds to wait for a lock."""

ROWS_PER_TRANSACTION = 1000
"""Bulk deletions hold the write lock only briefly, and keep the journal small."""

MAX_EVICTIONS = 5000
"""Entries that are evicted at a time: enough small ones to make room for a group of large ones."""

ROWS_PER_STATEMENT = 90
"""Python releases its global lock for each statement, and getting it back is what costs most. Old versions of SQLite
allow 999 parameters."""

SLOW_READ = 0.005
"""Seconds. A read that takes longer, and has needed the disk, shows that the disk is too slow for the event loop."""

STALLED_READ = 0.25
"""Seconds. So does any read that takes this long: not all file systems report their input."""

SLOW_DISK_MEMORY = 30.0
"""Seconds after a slow read for which all reads take a thread."""

_PROGRESS_INSTRUCTIONS = 200
"""A read on the event loop checks its deadline after this many of SQLite's instructions: every few keys."""

# Values have their own table, so that marking an entry as used, or searching entries, does not touch them.
# The column `identity` also holds the anchor, after a space, so that release 0.4.0 can still write to the file.
_SCHEMA = """
PRAGMA auto_vacuum = INCREMENTAL;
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

# Of the least recently used entries, as many as add up to a number of bytes.
_EVICT = """
DELETE FROM entries WHERE id IN (
    SELECT id FROM (
        SELECT id, sum(size) OVER (ORDER BY used_at, id) - size AS preceding_bytes
        FROM (SELECT id, size, used_at FROM entries ORDER BY used_at LIMIT ?)
    ) WHERE preceding_bytes < ?
)
"""

_ENTRY_BYTES = 300
"""What an entry's row and index entries take, besides its value and request."""

_GARBAGE_ERRORS = (msgspec.ValidationError, UnicodeDecodeError, OverflowError)
"""What garbage in a row raises. SQLite checks only the structure of its pages."""

_ERRORS = (sqlite3.Error, OSError, UnicodeEncodeError, MemoryError, *_GARBAGE_ERRORS)

_DAMAGE_CODES = {
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_ERROR,  # the statements are constant, so the schema is wrong
    sqlite3.SQLITE_READONLY,  # the header names an unknown version
}

_T = TypeVar("_T")


def size_limit(max_bytes: int, file_bytes: int, free: int, total: int) -> int:
    """The size to which a cache file of `file_bytes` may grow, on a file system of `total` bytes with `free` left."""
    reserve = min(max(total // 10, MIN_RESERVE_BYTES), MAX_RESERVE_BYTES)
    return max(0, min(max_bytes, file_bytes + free - reserve))


class SqliteBackend:
    """See `Backend`. Each thread has its own connection."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._path = directory / FILE_NAME
        self._name = str(self._path)
        self._max_bytes = max_bytes
        self._connections: dict[int, tuple[sqlite3.Connection, int]] = {}  # by thread, with the file's inode
        self._nowait: tuple[sqlite3.Connection, int] | None = None  # for the event loop
        self._nowait_lock = threading.Lock()
        self._nowait_deadline = 0.0
        self._slow_until = 0.0
        self._threads_in_wal_mode: set[int] = set()

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        with self._connection() as db:
            found = self._timed_read(db, keys, max_bytes)
            if threading.get_ident() not in self._threads_in_wal_mode:
                self._connect_nowait()
            return found

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None] | None:
        """A read from the page cache costs a fraction of a change of thread. Whether a page is there is not known in
        advance, so one read finds out that the disk is slow, and is cut short."""
        now = time.monotonic()
        if self._nowait is None or now < self._slow_until:
            return None
        db, inode = self._nowait
        self._nowait_deadline = now + SLOW_READ
        try:
            if inode == self._inode():
                return self._timed_read(db, keys, max_bytes)
        except _ERRORS as error:
            if code_of(error) in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_INTERRUPT}:
                return None
        self._close_nowait()  # `get` finds out what is wrong
        return None

    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        with self._connection() as db:
            query = "SELECT key FROM entries WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
            rows = _typed_rows(db.execute(query, (low, high, limit)), tuple[str])
            return [key for (key,) in rows]

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        with self._transaction() as db:
            limit = self._limit()
            latest = list({entry[0]: entry for entry in entries}.values())
            for part in _parts(latest):
                _replace(db, part, limit)

    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        with self._transaction() as db:
            for keys in _parts(used):
                db.execute(f"UPDATE entries SET used_at = ? WHERE key IN {_row(len(keys))}", (now, *keys))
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
                cursor = db.execute(query, (last, ROWS_PER_TRANSACTION))
                rows = _typed_rows(cursor, tuple[int, str, str, str, str, float, str])
                if rows and rows[-1][0] <= last:  # this loop would never end
                    raise sqlite3.OperationalError("the entries are out of order")
            if not rows:
                return deleted
            last = rows[-1][0]
            ids = [row[:1] for row in rows if selection.matches(_origin(row[1:]))]
            if ids:
                with self._transaction() as db:
                    deleted += db.executemany("DELETE FROM entries WHERE id = ?", ids).rowcount

    def usage(self) -> Usage:
        with self._connection() as db:
            query = "SELECT pool, method, entries, bytes FROM sizes WHERE entries > 0"
            sizes = _typed_rows(db.execute(query), tuple[str, str, int, int])
            counts = _typed_rows(db.execute("SELECT * FROM counts"), tuple[str, int, int])
            return Usage(
                sizes={(pool, method): Size(*size) for pool, method, *size in sizes},
                counts={pool: Counts(hits, misses) for pool, hits, misses in counts},
                limit=self._limit(),
            )

    def shrink(self) -> None:
        """Also returns free pages to the file system, if the file is over the limit."""
        while True:
            with self._connection() as db:
                limit = self._limit()
                pages = _pragma(db, "page_count")
                if pages * _pragma(db, "page_size") <= limit * 1.01:  # pages split when entries are added
                    return
            with self._transaction() as db:
                _evict(db, limit)
            with self._connection() as db:
                db.executescript("PRAGMA incremental_vacuum(1000);")
                if _pragma(db, "page_count") >= pages:
                    return

    def close(self) -> None:
        self._close_nowait()
        while self._connections:
            self._connections.popitem()[1][0].close()

    def _timed_read(self, db: sqlite3.Connection, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        start = time.monotonic()
        blocks = _blocks_read()
        try:
            return _read(db, keys, max_bytes)
        finally:
            end = time.monotonic()
            # Time alone would mistake a busy CPU for a slow disk.
            if end - start > STALLED_READ or (end - start > SLOW_READ and _blocks_read() > blocks):
                self._slow_until = end + SLOW_DISK_MEMORY

    def _connect_nowait(self) -> None:
        """Open the event loop's connection from another thread, once the file is known to be usable."""
        with self._nowait_lock:
            if self._nowait is None:
                inode = self._connections[threading.get_ident()][1]
                uri = f"{self._path.absolute().as_uri()}?mode=rw"
                db = sqlite3.connect(uri, timeout=0, isolation_level=None, check_same_thread=False, uri=True)
                db.set_progress_handler(
                    lambda: time.monotonic() > self._nowait_deadline, _PROGRESS_INSTRUCTIONS
                )
                self._nowait = db, inode

    def _close_nowait(self) -> None:
        if self._nowait is not None:
            self._nowait[0].close()
            self._nowait = None

    def _limit(self) -> int:
        disk = shutil.disk_usage(self._path)
        return size_limit(self._max_bytes, self._path.stat().st_size, disk.free, disk.total)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._connection() as db, db:
            db.execute("BEGIN IMMEDIATE")
            yield db

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        thread = threading.get_ident()
        try:
            if not self._is_current(thread):
                self._connect(thread)
            yield self._connections[thread][0]
        except _ERRORS as error:
            # Deleting rows needs space, too, and the gateway needs it more.
            is_full = code_of(error) == sqlite3.SQLITE_FULL and not self._has_journal_space()
            if (is_full or _is_damage(error)) and self._is_current(thread):
                self._discard()
            self._disconnect(thread)
            raise Unavailable(f"{self._path}: {error}") from error
        finally:
            if thread in self._threads_in_wal_mode:
                self._disconnect(thread)  # or this connection would keep the file in that mode

    def _is_current(self, thread: int) -> bool:
        """Whether the thread is connected to the file that the path names now."""
        with suppress(OSError):
            return thread in self._connections and self._connections[thread][1] == self._inode()
        return False

    def _connect(self, thread: int) -> None:
        self._disconnect(thread)
        prepare_directory(self._path.parent)
        if self._inode() is None:
            self._discard()  # the journal of a deleted database must not be applied to the new one
        db = sqlite3.connect(self._path, timeout=LOCK_TIMEOUT, isolation_level=None, check_same_thread=False)
        self._connections[thread] = db, self._inode() or 0
        if not _leave_wal_mode(db):
            self._threads_in_wal_mode.add(thread)
        # Readers wait for a commit, so it must not wait for the disk. A power failure may cost the cache.
        db.execute("PRAGMA synchronous = OFF")
        if not _pragma(db, "user_version"):
            db.executescript(_SCHEMA)
        db.execute("PRAGMA secure_delete = OFF")  # some builds overwrite whatever is deleted

    def _disconnect(self, thread: int) -> None:
        self._threads_in_wal_mode.discard(thread)
        if thread in self._connections:
            self._connections.pop(thread)[0].close()

    def _has_journal_space(self) -> bool:
        with suppress(OSError):
            return shutil.disk_usage(self._path).free > JOURNAL_BYTES
        return False

    def _inode(self) -> int | None:
        try:
            return os.stat(self._name).st_ino
        except FileNotFoundError:
            return None

    def _discard(self) -> None:
        """Delete the files. Other connections notice that by the inode."""
        for suffix in ("-journal", "-wal", "-shm", ""):
            with suppress(OSError):
                self._path.with_name(FILE_NAME + suffix).unlink()


def _leave_wal_mode(db: sqlite3.Connection) -> bool:
    """Convert a file of release 0.5.0 or earlier. False while another connection has it open, as during an upgrade."""
    if db.execute("PRAGMA journal_mode").fetchall() != [("wal",)]:
        return True
    try:
        return db.execute("PRAGMA journal_mode = DELETE").fetchall() == [("delete",)]
    except sqlite3.OperationalError as error:
        if code_of(error) != sqlite3.SQLITE_BUSY:
            raise
        return False


def _is_damage(error: Exception) -> bool:
    """Whether the file's content has caused `error`, as opposed to a lock, the disk or a client's request."""
    if code := code_of(error):
        return code in _DAMAGE_CODES
    # Python raises an OperationalError without a code for text that is not UTF-8.
    return isinstance(error, (sqlite3.OperationalError, *_GARBAGE_ERRORS))


def _typed_rows(cursor: sqlite3.Cursor, row_type: type[_T]) -> list[_T]:
    """Raises ValidationError for a row of another type."""
    return [msgspec.convert(row, row_type) for row in cursor.fetchall()]


def _blocks_read() -> int:
    """What this thread has read from disks, as opposed to the page cache."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock


def _parts(rows: Sequence[_T]) -> Iterator[Sequence[_T]]:
    for start in range(0, len(rows), ROWS_PER_STATEMENT):
        yield rows[start : start + ROWS_PER_STATEMENT]


def _row(columns: int) -> str:
    """The placeholders for one row, or for a list."""
    return f"({','.join('?' * columns)})"


def _read(db: sqlite3.Connection, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
    """Values within an equal share of `max_bytes` come with their entries; larger ones are read one by one."""
    found: dict[str, Stored] = {}
    for part in _parts(keys):
        found.update(_select(db, part, max_bytes // len(keys)))
    values = [entry.value for entry in found.values()]
    if None not in values:
        return list(map(found.get, keys))
    max_bytes -= sum(len(value) for value in values if value)
    entries = []
    for key in keys:
        entry = found.get(key)
        if entry is not None and entry.value is None and max_bytes > 0:
            entry = _select(db, [key], sys.maxsize).get(key)
            if entry is not None and entry.value:
                max_bytes -= len(entry.value)
        entries.append(entry)
    return entries


def _select(db: sqlite3.Connection, keys: Sequence[str], max_size: int) -> dict[str, Stored]:
    """Entries over `max_size` lack their value."""
    rows = db.execute(_select_statement(len(keys)), (max_size, *keys))
    return {key: Stored(str(node), str(chain).partition(" ")[2], value) for key, node, chain, value in rows}


@cache
def _select_statement(keys: int) -> str:
    """`key IN (…)` would first build a temporary index. CROSS JOIN keeps the keys in the outer loop. The casts turn a
    damaged row into a value that fails its checksum."""
    return (
        "SELECT key, node, identity, "
        "CASE WHEN CAST(size AS INTEGER) > ? THEN NULL "
        "ELSE coalesce((SELECT CAST(value AS BLOB) FROM blobs WHERE blobs.id = entries.id), x'') END "
        f"FROM (VALUES {','.join([_row(1)] * keys)}) CROSS JOIN entries ON key = column1"
    )


def _replace(db: sqlite3.Connection, entries: Sequence[tuple[str, Origin, bytes]], limit: int) -> None:
    """Add or replace those of `entries` that fit into a file of `limit` bytes."""
    db.execute(f"DELETE FROM entries WHERE key IN {_row(len(entries))}", [key for key, _, _ in entries])
    (row_id,) = db.execute("SELECT coalesce(max(id), 0) FROM entries").fetchone()
    rows: list[object] = []
    blobs: list[object] = []
    count = 0
    for key, origin, value in entries:
        size = len(value) + len(origin.request) + _ENTRY_BYTES
        if size <= limit:
            limit -= size
            count += 1
            rows += (row_id + count, key, origin.stored_at, size, *_columns(origin))
            blobs += (row_id + count, value)
    if count and _evict(db, limit):
        db.execute(f"INSERT INTO entries VALUES {','.join([_row(len(rows) // count)] * count)}", rows)
        db.execute(f"INSERT INTO blobs VALUES {','.join([_row(2)] * count)}", blobs)


def _columns(origin: Origin) -> tuple[str | float, ...]:
    chain = f"{origin.identity} {origin.anchor}".rstrip()
    return origin.pool, chain, origin.method, origin.node, origin.stored_at, origin.request


def _origin(columns: Sequence[Any]) -> Origin:
    pool, chain, method, node, stored_at, request = columns
    identity, _, anchor = chain.partition(" ")
    return Origin(
        pool=pool,
        identity=identity,
        anchor=anchor,
        method=method,
        node=node,
        stored_at=stored_at,
        request=request,
    )


def _pragma(db: sqlite3.Connection, name: str) -> int:
    return int(db.execute(f"PRAGMA {name}").fetchone()[0])


def _evict(db: sqlite3.Connection, limit: int) -> bool:
    """Evict entries until the pages in use take at most `limit` bytes. False if one transaction is not enough."""
    page_bytes = _pragma(db, "page_size")
    evicted = 0
    while (excess := (_pragma(db, "page_count") - _pragma(db, "freelist_count")) * page_bytes - limit) > 0:
        if evicted >= MAX_EVICTIONS or not (
            count := db.execute(_EVICT, (ROWS_PER_STATEMENT, excess)).rowcount
        ):
            return False
        evicted += count
    return True
