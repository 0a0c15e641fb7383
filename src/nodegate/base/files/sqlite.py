"""Shared SQLite code: schema and ownership checks, serialised transactions, readable errors.

A database is created atomically, and a foreign or corrupt one is never written to. `SqliteFile` is single-threaded;
`SqliteStore` provides its thread.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Self, TypeVar

from nodegate.base.files import reserve, sqlite_journal
from nodegate.base.files.private import locked, set_aside
from nodegate.base.pace import until_tick, wait_at_most
from nodegate.errors import Unavailable

T = TypeVar("T")

_HARMLESS = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL}
"""Errors that leave the connection usable."""
_READ_WRITE, _IMMUTABLE = "mode=rw", "immutable=1"
"""Options in SQLite's URIs, neither of which creates a missing database."""

_DISK_FULL = {sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL, sqlite3.SQLITE_CANTOPEN}
"""Errors that SQLite reports when it cannot create its files."""


class Migration:
    """A numbered change of a database (see `store.migrations`). If the query `is_needed` returns a row, the
    `statements` run in one transaction."""

    def __init__(self, number: int, is_needed: str, *statements: str) -> None:
        self.number = number
        self._is_needed = is_needed
        self._statements = statements

    def apply(self, db: sqlite3.Connection) -> None:
        """Raises sqlite3.Error, and then leaves the database unchanged."""
        if not db.execute(self._is_needed).fetchall():
            return
        try:
            with db:
                db.execute("BEGIN IMMEDIATE")
                if db.execute(self._is_needed).fetchall():  # another process may have been faster
                    for statement in self._statements:
                        db.execute(statement)
        except sqlite3.Error as error:
            error.args = (f"migration {self.number}: {error}",)
            raise


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseSpec:
    """The identity, schema and durability settings of one SQLite database."""

    name: str
    application: int
    """The application id in the database file's header, which tells this database from foreign ones."""
    schema: int
    tables: str
    """The SQL statements that create the first schema."""
    migrations: Sequence[Migration] = ()
    """The later changes, which are applied in this order to new and old files alike."""
    synchronous: Literal["FULL", "NORMAL"] = "FULL"
    """With FULL, commits survive a power cut. NORMAL may lose the last commits, but is as safe against corruption."""
    has_reserve: bool = False
    """Whether space is preallocated so that writes work on a full disk (see `sqlite_journal.Journal`). Set it for
    databases that hold changes made by operators or clients."""
    busy: float = 2.0
    """Seconds to wait for another process's lock."""


class NewerSchema(sqlite3.DatabaseError):
    """A newer nodegate wrote the file."""


class SqliteFile:
    """A database file, created with mode 0600 on first use and reopened after a failure. Methods raise Unavailable."""

    def __init__(self, path: Path, form: DatabaseSpec) -> None:
        self._path = path
        self._form = form
        self._journal = sqlite_journal.Journal(path, has_reserve=form.has_reserve)
        self._db: sqlite3.Connection | None = None

    def __str__(self) -> str:
        return f"{self._form.name} {self._path}"

    def transact(self, work: Callable[[sqlite3.Connection], T], *, write: bool = True) -> T:
        """Run `work` in one transaction. An exception rolls the transaction back and propagates.

        On a full disk, reads still succeed, and so do writes if the database preallocates space (`has_reserve`). `work`
        may be called twice in that case."""
        try:
            return self._transact(work, write=write)
        except Unavailable as error:
            if code_of(error.__cause__) not in _DISK_FULL:
                raise
            if self._form.has_reserve:
                failure = self._leave_wal()
                if failure is None:
                    return self._transact(work, write=write, may_enter_wal=False)
                if write and code_of(failure) == sqlite3.SQLITE_BUSY:
                    hint = f"or end the other program that has the file open (`fuser {self._path}` names it)"
                    raise Unavailable(f"{error}, {hint}") from error
            if write:
                raise
            try:
                return self._read_without_space(work)
            except sqlite3.Error:
                raise error from None

    def _read_without_space(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` on a connection that creates no files. Raises sqlite3.Error."""
        # An immutable connection ignores the WAL, so it is right only if the main file has all commits.
        options = _READ_WRITE if sqlite_journal.has_commits(self._path) else _IMMUTABLE
        with self._alone(options) as db:
            return work(db)

    def _transact(
        self, work: Callable[[sqlite3.Connection], T], *, write: bool, may_enter_wal: bool = True
    ) -> T:
        try:
            db = self._ready()
            if may_enter_wal and self._journal.enter_wal(db):
                self._committed()
            if write:
                self._journal.limit_growth(db)
            db.execute("BEGIN IMMEDIATE" if write else "BEGIN")
            try:
                result = work(db)
                db.execute("COMMIT")
            except BaseException:
                with suppress(sqlite3.Error):
                    db.execute("ROLLBACK")
                raise
            if self._journal.maintain(db, has_written=write) or write:
                self._committed()
        except (sqlite3.Error, UnicodeDecodeError, OSError) as error:
            if code_of(error) not in _HARMLESS:
                self.close()
            raise Unavailable(self._error_message(error)) from error
        return result

    def _leave_wal(self) -> Exception | None:
        """Convert the file to a rollback journal, for lack of space for its WAL. Returns the error if that failed."""
        self.close()
        reserve.release_inodes(self._path, 1)  # SQLite creates the WAL file even for leaving WAL mode
        try:
            with self._alone(_READ_WRITE) as db:
                _verify(db, self._form)
                sqlite_journal.use_rollback_journal(db)
        except (sqlite3.Error, UnicodeDecodeError) as error:
            return error
        return None

    @contextmanager
    def _alone(self, options: str) -> Iterator[sqlite3.Connection]:
        """Open a temporary connection that locks the database exclusively. SQLite then keeps the WAL's index in memory,
        and needs no disk space for it. `options` is the query of the SQLite URI."""
        uri = f"{self._path.absolute().as_uri()}?{options}"
        with closing(sqlite3.connect(uri, uri=True, timeout=self._form.busy)) as db:
            db.execute("PRAGMA locking_mode = EXCLUSIVE")
            yield db

    def finish(self) -> None:
        """Close the file for the last time. On a full disk it is converted to a rollback journal, because reopening a
        WAL needs free space."""
        was_open = self._db is not None
        self.close()
        if was_open and self._form.has_reserve:
            with suppress(OSError):
                if self._journal.has_room():
                    self._journal.allocate()  # SQLite deleted the reserved WAL file on closing
                else:
                    self._leave_wal()

    def close(self) -> None:
        if self._db is not None:
            with suppress(sqlite3.Error):
                self._db.close()
        self._db = None

    def _ready(self) -> sqlite3.Connection:
        if self._db is None:
            self._db = self._connect()
        return self._db

    def _connect(self) -> sqlite3.Connection:
        if not self._is_missing_or_empty():
            return open_database(str(self._path), self._form)
        with locked(self._path.parent.resolve(strict=True)):  # another process may be creating it
            if self._path.exists() and self._is_missing_or_empty():
                # An empty database file means that data was lost. Rename it to `NAME.damaged-N`, so that the loss is
                # noticed.
                set_aside(self._path)
            os.close(os.open(self._path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600))
            try:
                return open_database(str(self._path), self._form)
            finally:
                # A file that is still empty could not be initialised, because the disk is full. Do not leave it behind.
                if self._is_missing_or_empty():
                    self._path.unlink(missing_ok=True)

    def _is_missing_or_empty(self) -> bool:
        return not self._path.exists() or not self._path.stat().st_size

    def _committed(self) -> None:
        """Called after each write."""

    def _error_message(self, error: Exception) -> str:
        if isinstance(error, OSError):
            return f"{self}: {error.strerror}; check its directory"
        return f"{self}: {error}; check the disk, its free space and the file's owner"


class SqliteStore:
    """Runs a `SqliteFile` on its own thread, off the event loop. All methods raise Unavailable."""

    def __init__(self, file: SqliteFile, thread: str) -> None:
        self._file = file
        self._worker = ThreadPoolExecutor(max_workers=1, thread_name_prefix=thread)
        self._closed = False
        # Signals a write. After each write it is set and replaced by a new event, instead of cleared, so that every
        # waiter wakes.
        self._written = asyncio.Event()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def transact(self, work: Callable[[sqlite3.Connection], T], *, write: bool = True) -> T:
        """Run `SqliteFile.transact` in the store's thread."""
        result = await self._run(lambda: self._file.transact(work, write=write))
        if write:
            self._announce()
        return result

    async def next_index(self, index: Callable[[sqlite3.Connection], int], after: int, every: float) -> int:
        """Wait for a change in the database: run the query `index` until its result differs from `after`, and return
        that result. Writes through this store are noticed at once, and those of other processes within `every`
        seconds."""
        while True:
            written = self._written
            found = await self.transact(index, write=False)
            if found != after:
                return found
            await wait_at_most(until_tick(every), written.wait())

    async def close(self) -> None:
        """Close the file; waiting and later calls raise Unavailable. Idempotent."""
        if self._closed:
            return
        closed = self._worker.submit(self._file.finish)
        self._closed = True
        self._worker.shutdown(wait=False)
        await asyncio.wrap_future(closed)
        self._announce()

    def _announce(self) -> None:
        self._written.set()
        self._written = asyncio.Event()

    async def _run(self, work: Callable[[], T]) -> T:
        if self._closed:
            raise Unavailable(f"{self._file} is closed: nodegate is stopping")
        return await asyncio.wrap_future(self._worker.submit(work))


def open_database(
    database: str, form: DatabaseSpec, *, uri: bool = False, make: bool = True
) -> sqlite3.Connection:
    """Open a database, verify that it matches `form`, and migrate it. With `make`, an empty one gets its tables.

    Raises sqlite3.DatabaseError if the file is corrupt or belongs to another application, and sqlite3.Error for other
    failures."""
    db = sqlite3.connect(database, uri=uri, isolation_level=None, timeout=form.busy, check_same_thread=False)
    try:
        if make and _is_empty(db):
            create_schema(db, form)
        else:
            _verify(db, form)
        sqlite_journal.configure(db, has_reserve=form.has_reserve)
        db.execute(f"PRAGMA synchronous = {form.synchronous}")
        for migration in form.migrations:
            migration.apply(db)
    except BaseException:
        db.close()
        raise
    return db


def create_schema(db: sqlite3.Connection, form: DatabaseSpec) -> None:
    """Create the tables in an empty file, atomically."""
    db.execute("PRAGMA journal_mode = WAL")
    marks = f"PRAGMA application_id = {form.application}; PRAGMA user_version = {form.schema};"
    db.executescript(f"BEGIN; {marks} {form.tables} COMMIT;")


def code_of(error: BaseException | None) -> int:
    """SQLite's primary result code, without the detail in the upper bits; 0 for all other errors."""
    return (getattr(error, "sqlite_errorcode", None) or 0) & 0xFF


def _is_empty(db: sqlite3.Connection) -> bool:
    tables: int = db.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
    return not tables and _header_ids(db) == (0, 0)


def _header_ids(db: sqlite3.Connection) -> tuple[int, int]:
    """The file's application id and schema version; (0, 0) for a new one."""
    return sqlite_journal.pragma(db, "application_id"), sqlite_journal.pragma(db, "user_version")


def _verify(db: sqlite3.Connection, form: DatabaseSpec) -> None:
    """Raise DatabaseError for a foreign or corrupt file."""
    application, schema = _header_ids(db)
    if application != form.application:
        raise sqlite3.DatabaseError("it is another application's database")
    if schema > form.schema:
        raise NewerSchema(f"schema {schema}, this one knows {form.schema}")
    if schema < form.schema:
        raise sqlite3.DatabaseError(f"schema {schema} is unknown")
    found = str(db.execute("PRAGMA quick_check(1)").fetchone()[0])
    if found != "ok":
        raise sqlite3.DatabaseError(found)
