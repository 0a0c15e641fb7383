"""A database's journal: its mode, its checkpoints, and the space that it keeps for a full disk.

A database has a WAL, so that another program's reader never blocks a write. An open WAL works on a full disk, because
its space is allocated in advance. But SQLite needs new space for the WAL's index each time it opens the file. If
there is none, the database falls back to a rollback journal, also allocated in advance, until the disk has room
again."""

from __future__ import annotations

import ctypes
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from nodegate.base.files import reserve
from nodegate.base.files.private import owner_for

MAX_WAL_BYTES = 4 * 2**20
"""The size to which a journal is cut back after a large transaction. SQLite checkpoints a WAL at about this size."""
RESERVED_JOURNAL_BYTES = 2**19
"""The space that is allocated for the rollback journal: enough for a transaction that changes 120 pages."""
RESERVED_WAL_BYTES = 2**18
"""The disk space that is preallocated for the write-ahead log (WAL): enough for 60 changed pages. It is kept small,
because this space is given up when a full disk forces the database to switch to a rollback journal."""
RESERVED_PAGES = 32
"""The minimum number of free pages in a database with a reserve. On a full disk, new data goes into them."""
CHECKPOINT_TIMEOUT_MS = 50
"""How long the WAL checkpoint after a commit waits for other connections to release their locks. The checkpoint should
hold the write lock: SQLite before 3.51.3 can corrupt a database if a checkpoint coincides with another connection's
commit."""

_MAX_PAGES = 2**30 - 1
_FALLOC_FL_KEEP_SIZE = 1


class Journal:
    """Manages the write-ahead log or rollback journal of the database at `path`. Call its methods only with a
    connection that is outside a transaction.

    With `has_reserve`, each commit is checkpointed at once, so that the main file alone is a complete copy. If such a
    database is in a gateway's state directory, space is also preallocated so that it can be changed on a full disk."""

    def __init__(self, path: Path, *, has_reserve: bool) -> None:
        self._path = path
        self._has_reserve = has_reserve
        self._wal = wal_of(path)
        self._rollback_journal = path.with_name(f"{path.name}-journal")

    def has_room(self) -> bool:
        """Whether the disk has enough free space for new journals."""
        return reserve.shortage(self._path.parent, 2 * RESERVED_JOURNAL_BYTES) is None

    def enter_wal(self, db: sqlite3.Connection) -> bool:
        """Switch a database from a rollback journal to a WAL, if the disk has free space. Returns True if it tried."""
        if _is_wal(db) or not self.has_room():
            return False
        # Another program's reader prevents the conversion. The next transaction tries again.
        with _busy_timeout(db, 0), suppress(sqlite3.OperationalError):
            db.execute("PRAGMA journal_mode = WAL")
        return True

    def limit_growth(self, db: sqlite3.Connection) -> None:
        """Forbid the database to grow while the disk is full.

        Otherwise a commit might fit into the WAL but not into the main file. Every later checkpoint would then fail,
        which would block even the changes that need no extra space."""
        if self._has_reserve:
            is_full = _is_wal(db) and reserve.shortage(self._path.parent) == "space"
            db.execute(f"PRAGMA max_page_count = {pragma(db, 'page_count') if is_full else _MAX_PAGES}")

    def maintain(self, db: sqlite3.Connection, *, has_written: bool) -> bool:
        """After a transaction, checkpoint the WAL and refill the space that is preallocated for a full disk. Returns
        True if that may have written to the main database file.

        Errors are ignored: the transaction itself has succeeded, and this runs again after the next one."""
        if not self._has_reserve:
            return False
        is_changed = False
        timeout_ms = CHECKPOINT_TIMEOUT_MS if has_written else 0
        with suppress(OSError, sqlite3.Error):
            if self._lacks_pages(db) and self.has_room():
                is_changed = True
                with _busy_timeout(db, timeout_ms):
                    _add_free_pages(db)
            if has_commits(self._path):
                is_changed = True
                # On a full disk, do not truncate the WAL. A blockchain node on the same disk would take the freed space
                # at once.
                mode = "TRUNCATE" if self.has_room() else "RESTART"
                with _busy_timeout(db, timeout_ms):
                    db.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()
            self.allocate()
        return is_changed

    def allocate(self) -> None:
        """Preallocate disk space for the rollback journal and the WAL, if the disk has room. This may create an empty
        WAL file, which is harmless because SQLite ignores it. Raises OSError."""
        if not self._is_in_state_directory():
            return
        if _is_short(self._rollback_journal, RESERVED_JOURNAL_BYTES) and self.has_room():
            with _opened(self._rollback_journal) as handle:
                os.posix_fallocate(handle, 0, RESERVED_JOURNAL_BYTES)
        if _is_short(self._wal, RESERVED_WAL_BYTES) and self.has_room():
            with _opened(self._wal) as handle:
                _allocate_beyond_end(handle, RESERVED_WAL_BYTES)

    def _lacks_pages(self, db: sqlite3.Connection) -> bool:
        return self._is_in_state_directory() and pragma(db, "freelist_count") < RESERVED_PAGES

    def _is_in_state_directory(self) -> bool:
        return self._path.with_name(reserve.FOLDER).exists()


def wal_of(database: Path) -> Path:
    return database.with_name(f"{database.name}-wal")


def has_commits(database: Path) -> bool:
    """Whether the database's WAL may hold commits that are not in its main file yet."""
    with suppress(OSError):
        return wal_of(database).stat().st_size > 0
    return False


def configure(db: sqlite3.Connection, *, has_reserve: bool) -> None:
    """Set the journal's options that apply to one connection. This does not change the file."""
    db.execute(f"PRAGMA journal_size_limit = {MAX_WAL_BYTES}")
    if has_reserve:
        # SQLite's own checkpoints do not take the write lock (see `CHECKPOINT_TIMEOUT_MS`).
        db.execute("PRAGMA wal_autocheckpoint = 0")
        if not _is_wal(db):
            use_rollback_journal(db)


def use_rollback_journal(db: sqlite3.Connection) -> None:
    """Use a rollback journal that keeps its space. A file with a WAL is converted, if no other connection has it
    open."""
    db.execute("PRAGMA journal_mode = PERSIST")


def _is_wal(db: sqlite3.Connection) -> bool:
    return bool(pragma(db, "journal_mode") == "wal")


def _add_free_pages(db: sqlite3.Connection) -> None:
    # Add free pages by creating a large table and dropping it. This takes two transactions, because pages that one
    # transaction adds and frees again might never be allocated on disk.
    size = 2 * RESERVED_PAGES * pragma(db, "page_size")
    db.execute(f"PRAGMA max_page_count = {_MAX_PAGES}")
    db.execute(f"CREATE TABLE IF NOT EXISTS reserve AS SELECT zeroblob({size})")
    db.execute("DROP TABLE IF EXISTS reserve")


def _is_short(journal: Path, size: int) -> bool:
    return not journal.exists() or journal.stat().st_blocks * 512 < size


def _allocate_beyond_end(handle: int, size: int) -> None:
    """Allocate the first `size` bytes of a file, but keep its length, because tools that replicate a WAL would take
    appended zeros for damage. Does nothing on a file system that lacks this."""
    fallocate = ctypes.CDLL(None).fallocate
    fallocate(handle, _FALLOC_FL_KEEP_SIZE, ctypes.c_int64(0), ctypes.c_int64(size))


@contextmanager
def _opened(journal: Path) -> Iterator[int]:
    """Open a journal file to allocate space. Closing it is safe, because SQLite holds no POSIX locks on journals."""
    handle = os.open(journal, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        if (owner := owner_for(journal)) is not None:
            os.fchown(handle, *owner)
        yield handle
    finally:
        os.close(handle)


@contextmanager
def _busy_timeout(db: sqlite3.Connection, milliseconds: int) -> Iterator[None]:
    usual = pragma(db, "busy_timeout")
    db.execute(f"PRAGMA busy_timeout = {milliseconds}")
    try:
        yield
    finally:
        db.execute(f"PRAGMA busy_timeout = {usual}")


def pragma(db: sqlite3.Connection, name: str) -> Any:
    """Return the current value of one of SQLite's pragmas."""
    return db.execute(f"PRAGMA {name}").fetchall()[0][0]
