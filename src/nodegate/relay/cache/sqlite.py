"""The cache's embedded backend: one SQLite file. A damaged or deleted file is replaced by an empty one.

The database uses a rollback journal. WAL mode maps a file into memory, and truncating that file would kill every
process that uses it."""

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

from nodegate.base.files.sqlite import code_of
from nodegate.base.files.sqlite_journal import pragma
from nodegate.errors import Unavailable
from nodegate.relay.cache.backend import Counts, Origin, Selection, Size, Stored, Usage
from nodegate.relay.cache.state import prepare_directory

FILE_NAME = "finalized-1.sqlite"
"""The name of the cache's database file. The number is the format's version."""

MIN_RESERVE_BYTES = 256 * 2**20
MAX_RESERVE_BYTES = 5 * 2**30
"""The upper bound on the disk space that the cache leaves free, which is normally a tenth of the file system."""

JOURNAL_BYTES = 8 * 2**20
"""The free disk space that SQLite's journal needs in order to delete rows."""

LOCK_TIMEOUT = 2.0
"""Seconds to wait for another connection's lock on the database."""

ROWS_PER_TRANSACTION = 1000
"""The most rows that a bulk deletion handles at a time, so that it holds the write lock briefly and its journal stays
small."""

MAX_EVICTIONS = 5000
"""The number of evicted entries at which one transaction stops evicting. It is high enough that evicting only small
entries still frees space for several large ones."""

ROWS_PER_STATEMENT = 90
"""The most rows in one SQL statement. Fewer statements are faster, because Python must reacquire the GIL after each,
but old versions of SQLite allow only 999 parameters."""

SLOW_READ = 0.005
"""Seconds that a cache read may block the event loop. If a read takes longer and has accessed the disk, the following
reads run in a thread for a while."""

STALLED_READ = 0.25
"""Seconds that a cache read may take even without measured disk I/O, which some file systems do not report. After a
longer read, the following reads run in a thread for a while, instead of on the event loop."""

SLOW_DISK_MEMORY = 30.0
"""Seconds after a slow read for which all cache reads run in a thread, instead of on the event loop."""

_PROGRESS_INSTRUCTIONS = 200
"""A read on the event loop checks its deadline after this many of SQLite's instructions: every few keys."""

# The cached results have their own table, so that searching entries, or marking one as used, reads no large rows.
# The column `identity` holds the chain's identity, a space, and `HEIGHT:HASH` of a finalized block on that chain.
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

# This statement deletes the least recently used entries until their sizes add up to a given number of bytes.
_EVICT = """
DELETE FROM entries WHERE id IN (
    SELECT id FROM (
        SELECT id, sum(size) OVER (ORDER BY used_at, id) - size AS preceding_bytes
        FROM (SELECT id, size, used_at FROM entries ORDER BY used_at LIMIT ?)
    ) WHERE preceding_bytes < ?
)
"""

_ENTRY_BYTES = 300
"""The estimated disk space for a cache entry's row and indexes, besides its value and request."""

_GARBAGE_ERRORS = (msgspec.ValidationError, UnicodeDecodeError, OverflowError)
"""The exceptions that reading a row with corrupt content raises. SQLite itself checks only the structure of its
pages."""

_ERRORS = (sqlite3.Error, OSError, UnicodeEncodeError, MemoryError, *_GARBAGE_ERRORS)

_DAMAGE_CODES = {
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    # SQLite's generic error counts as damage to the file. The cache's SQL statements are fixed, so this error means
    # that the file's schema is wrong.
    sqlite3.SQLITE_ERROR,
    # SQLite treats a file as read-only if its header names an unknown format version.
    sqlite3.SQLITE_READONLY,
}

_T = TypeVar("_T")


def size_limit(max_bytes: int, file_bytes: int, free: int, total: int) -> int:
    """The size to which a cache file of `file_bytes` may grow, on a file system of `total` bytes with `free` left."""
    reserve = min(max(total // 10, MIN_RESERVE_BYTES), MAX_RESERVE_BYTES)
    return max(0, min(max_bytes, file_bytes + free - reserve))


class SqliteBackend:
    """The cache `Backend` that stores entries in a local SQLite file. Each thread has its own connection."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._path = directory / FILE_NAME
        self._name = str(self._path)
        self._max_bytes = max_bytes
        self._connections: dict[int, tuple[sqlite3.Connection, int]] = {}
        """Each thread's connection and the inode of the file that it has opened, by thread id."""
        self._nowait: tuple[sqlite3.Connection, int] | None = None
        """The event loop's connection, which never waits for a lock, and the inode of the file that it has opened."""
        self._nowait_lock = threading.Lock()
        self._nowait_deadline = 0.0
        self._slow_until = 0.0
        self._busy_threads: set[int] = set()
        """The ids of the threads that are using their connections."""
        self._is_closed = False
        self._closing_lock = threading.Lock()
        """Guards `_busy_threads` and `_is_closed`."""

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        with self._connection() as db:
            found = self._timed_read(db, keys, max_bytes)
            if not self._is_closed:
                self._connect_nowait()
            return found

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None] | None:
        """Read entries directly on the event loop. Return None if the caller must use `get` in a thread instead.

        A read from the page cache is much cheaper than a switch of threads. Whether a page is cached is not known in
        advance, so a read that turns out to be slow is interrupted."""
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
        # The database file is damaged or has been replaced. Close the event loop's connection, so that the caller falls
        # back to reading in a thread, which reopens the file.
        self._close_nowait()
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
                # This loop pages through the rows by ascending id. In a damaged file the ids may not increase, and the
                # loop would never end.
                if rows and rows[-1][0] <= last:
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
        """Evict entries and return their pages to the file system, while the file is over its size limit."""
        while True:
            with self._connection() as db:
                limit = self._limit()
                pages = pragma(db, "page_count")
                # The file may exceed the limit by 1%, because pages split when entries are added.
                if pages * pragma(db, "page_size") <= limit * 1.01:
                    return
            with self._transaction() as db:
                _evict(db, limit)
            with self._connection() as db:
                db.executescript("PRAGMA incremental_vacuum(1000);")
                if pragma(db, "page_count") >= pages:
                    return

    def close(self) -> None:
        """Close the idle connections. A thread that is using its connection closes it afterwards, because closing it
        from here could crash the process. Cancelling a task does not stop its thread."""
        with self._closing_lock:
            self._is_closed = True
            for thread in set(self._connections) - self._busy_threads:
                self._disconnect(thread)
        self._close_nowait()

    def _timed_read(self, db: sqlite3.Connection, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        start = time.monotonic()
        blocks = _blocks_read()
        try:
            return _read(db, keys, max_bytes)
        finally:
            end = time.monotonic()
            # After a slow read, the following reads move off the event loop. A moderately slow one counts only if it
            # has accessed the disk, because its duration alone does not distinguish a slow disk from a busy CPU.
            if end - start > STALLED_READ or (end - start > SLOW_READ and _blocks_read() > blocks):
                self._slow_until = end + SLOW_DISK_MEMORY

    def _connect_nowait(self) -> None:
        """Open the SQLite connection for reads on the event loop. This runs in a reader thread, after that thread's own
        connection has found the file usable."""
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
        with self._closing_lock:
            self._busy_threads.add(thread)
        try:
            if not self._is_current(thread):
                self._connect(thread)
            yield self._connections[thread][0]
        except _ERRORS as error:
            # On a full disk the whole file is deleted: deleting rows would need space for the journal, and the rest of
            # the gateway needs the space more than the cache does.
            is_full = code_of(error) == sqlite3.SQLITE_FULL and not self._has_journal_space()
            if (is_full or _is_damage(error)) and self._is_current(thread):
                self._discard()
            self._disconnect(thread)
            raise Unavailable(f"{self._path}: {error}") from error
        finally:
            with self._closing_lock:
                self._busy_threads.discard(thread)
                if self._is_closed:
                    self._disconnect(thread)

    def _is_current(self, thread: int) -> bool:
        """Whether the thread has a connection to the current database file, not to one that was deleted or replaced."""
        with suppress(OSError):
            return thread in self._connections and self._connections[thread][1] == self._inode()
        return False

    def _connect(self, thread: int) -> None:
        self._disconnect(thread)
        prepare_directory(self._path.parent)
        if self._inode() is None:
            # The database file is missing. Delete any journal that it has left, so that SQLite does not apply that
            # journal to the new file.
            self._discard()
        db = sqlite3.connect(self._path, timeout=LOCK_TIMEOUT, isolation_level=None, check_same_thread=False)
        self._connections[thread] = db, self._inode() or 0
        # Commits skip fsync, because they block readers. A power failure may therefore destroy the cache.
        db.execute("PRAGMA synchronous = OFF")
        if not pragma(db, "user_version"):
            db.executescript(_SCHEMA)
        # Some builds of SQLite overwrite deleted data by default, which costs extra writes.
        db.execute("PRAGMA secure_delete = OFF")

    def _disconnect(self, thread: int) -> None:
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
        """Delete the database and its journal files. Other connections notice, because the path's inode changes."""
        for suffix in ("-journal", "-wal", "-shm", ""):
            with suppress(OSError):
                self._path.with_name(FILE_NAME + suffix).unlink()


def _is_damage(error: Exception) -> bool:
    """Whether the file's content has caused `error`, as opposed to a lock, the disk or a client's request."""
    if code := code_of(error):
        return code in _DAMAGE_CODES
    # Python raises an OperationalError without a code for text that is not UTF-8.
    return isinstance(error, (sqlite3.OperationalError, *_GARBAGE_ERRORS))


def _typed_rows(cursor: sqlite3.Cursor, row_type: type[_T]) -> list[_T]:
    """Fetch all rows, and check their types. Raises ValidationError for a row of another type."""
    return [msgspec.convert(row, row_type) for row in cursor.fetchall()]


def _blocks_read() -> int:
    """The number of blocks that this thread has read from disks, as opposed to the page cache."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock


def _parts(rows: Sequence[_T]) -> Iterator[Sequence[_T]]:
    for start in range(0, len(rows), ROWS_PER_STATEMENT):
        yield rows[start : start + ROWS_PER_STATEMENT]


def _row(columns: int) -> str:
    """Return the SQL placeholders for one row or list, such as `(?,?,?)`."""
    return f"({','.join('?' * columns)})"


def _read(db: sqlite3.Connection, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
    """Read the entry for each key, loading values until they add up to `max_bytes`.

    Values of up to `max_bytes / len(keys)` bytes are read in bulk, because together they cannot exceed the limit.
    Larger ones follow one by one until it is reached. The remaining entries come without their value."""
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
    """Read the entries with these keys in one statement. An entry over `max_size` bytes comes without its value."""
    rows = db.execute(_select_statement(len(keys)), (max_size, *keys))
    return {key: Stored(str(node), str(chain).partition(" ")[2], value) for key, node, chain, value in rows}


@cache
def _select_statement(keys: int) -> str:
    """Return the SQL statement that reads the entries for this many keys.

    The keys are joined as a `VALUES` table, because `key IN (…)` would first build a temporary index. CROSS JOIN makes
    SQLite loop over the keys, not over all entries. Columns are cast to their expected types, so that a damaged row
    just fails its checksum later."""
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


def _evict(db: sqlite3.Connection, limit: int) -> bool:
    """Evict entries until the pages in use take at most `limit` bytes. Return False if the cache is still too large, as
    when this transaction has reached its limit on evictions."""
    page_bytes = pragma(db, "page_size")
    evicted = 0
    while (excess := (pragma(db, "page_count") - pragma(db, "freelist_count")) * page_bytes - limit) > 0:
        if evicted >= MAX_EVICTIONS or not (
            count := db.execute(_EVICT, (ROWS_PER_STATEMENT, excess)).rowcount
        ):
            return False
        evicted += count
    return True
