"""A gateway's copy of the shared keys: in memory, and in a SQLite file that outlasts a restart."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import uuid
from collections.abc import Mapping
from contextlib import suppress
from operator import attrgetter
from pathlib import Path

from pydantic import BaseModel, Field, ValidationError

from nodegate.base.files.private import set_aside
from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile, SqliteStore, code_of
from nodegate.errors import Unavailable
from nodegate.model import Instant, Seconds
from nodegate.store.recovery import checkpoints
from nodegate.store.recovery.rules import Record
from nodegate.store.recovery.store import prefix_of

log = logging.getLogger("nodegate.registry")

FILE = "shared-registry.db"
"""The file with the gateway's local copy of the shared keys. It holds secrets, so its name must contain `registry.db`:
support bundles leave such files out."""
RETENTION = Seconds(30 * 86_400.0)
"""Seconds for which the local copy of the shared keys remembers deletions. A copy that has not been used for that long
is discarded."""
MAX_TOMBSTONES = 10_000
"""The most deleted keys that are remembered per key prefix. The limit is per prefix so that many expired bans cannot
push out the memory of removed nodes."""

_TABLES = """
    CREATE TABLE header (one INTEGER PRIMARY KEY CHECK (one = 1), document TEXT NOT NULL);
    CREATE TABLE records (
        key TEXT NOT NULL PRIMARY KEY,
        value BLOB,
        stamp INTEGER NOT NULL,
        version INTEGER NOT NULL,
        container TEXT NOT NULL,
        checkpoint INTEGER NOT NULL,
        deleted_at REAL
    );
"""
# The format of the SQLite file with the local copy of the shared keys; its application id is "nodc" in ASCII.
_SPEC = DatabaseSpec(name="copy of the registry", application=0x6E6F6463, schema=1, tables=_TABLES)
_DAMAGED = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
_COLUMNS = attrgetter("value", "stamp", "version", "container", "checkpoint", "deleted_at")
"""Returns a record's columns. They have the same order in the table and in `Record`."""


class Header(BaseModel):
    """The metadata of a gateway's local copy of the shared store that `location` names.

    Each copy has a *checkpoint*: a counter in the store, under a key named after `id`, that reveals a rollback.
    `issued` is the last value that was sent to the store. `written` is the last value that the store acknowledged, at
    the time `written_at`. `peers` has the other gateways' checkpoints by key, as read just before the whole store was
    last compared with this copy.
    """

    location: str
    id: str = Field(default_factory=lambda: uuid.uuid4().hex)
    issued: int = 0
    written: int = 0
    written_at: float = 0.0
    peers: dict[str, str] = {}


class Copy:
    """A gateway's local copy of the keys in the shared store that `location` names, saved in `file` (None: in memory
    only).

    While the file cannot be written, the copy continues in memory, and `fault` has the error. `latest_stamp` is the
    latest time of change among all keys seen, in microseconds. `changes` counts the changes to the copy.
    """

    def __init__(self, file: Path | None, location: str) -> None:
        self._file = file
        self._database = None if file is None else SqliteStore(SqliteFile(file, _SPEC), "registry copy")
        self._records: dict[str, dict[str, Record]] = {}
        self._unsaved: set[str] = set()
        self._saved_header: Header | None = None
        self._lock = asyncio.Lock()
        self.header = Header(location=location)
        self.latest_stamp = 0
        self.changes = 0
        self.fault: str | None = None

    @property
    def prefixes(self) -> set[str]:
        return set(self._records)

    @property
    def checkpoint_key(self) -> str:
        return checkpoints.PREFIX + self.header.id

    def get(self, key: str) -> Record | None:
        return self._records.get(prefix_of(key), {}).get(key)

    def exists(self, key: str) -> bool:
        record = self.get(key)
        return record is not None and record.value is not None

    def below(self, prefix: str) -> dict[str, Record]:
        """The records with `prefix`, including tombstones."""
        groups = (
            records
            for own, records in self._records.items()
            if own.startswith(prefix) or prefix.startswith(own)
        )
        return {
            key: record for records in groups for key, record in records.items() if key.startswith(prefix)
        }

    def set(self, key: str, record: Record | None) -> None:
        """Change a record in memory; None forgets the key."""
        records = self._records.setdefault(prefix_of(key), {})
        if records.get(key) == record:
            return
        if record is None:
            del records[key]
        else:
            records[key] = record
            self.latest_stamp = max(self.latest_stamp, record.stamp)
        self._unsaved.add(key)
        self.changes += 1

    def clear(self) -> None:
        """Empty this local copy of the shared keys, and give it a new id, as if the gateway had never read the
        store."""
        for key in self.below(""):
            self.set(key, None)
        self.header = Header(location=self.header.location)

    def prune(self, now: Instant) -> None:
        """Forget deleted keys once they are older than `RETENTION`, or beyond the newest `MAX_TOMBSTONES` of their
        prefix."""
        for records in self._records.values():
            deleted = [(each.deleted_at, key) for key, each in records.items() if each.deleted_at is not None]
            for count, (deleted_at, key) in enumerate(sorted(deleted, reverse=True)):
                if count >= MAX_TOMBSTONES or deleted_at < now - RETENTION:
                    self.set(key, None)

    async def load(self, now: Instant) -> None:
        """Load the local copy of the shared keys from its file. The copy starts empty if the file is unreadable, is too
        old, or belongs to another store."""
        if self._file is None or self._database is None or not self._file.exists():
            return
        try:
            header, records = await self._database.transact(_read, write=False)
        except (Unavailable, ValidationError) as error:
            log.error("%s cannot be used, so the copy of the registry starts empty: %s", self._file, error)
            if code_of(error.__cause__) in _DAMAGED:
                with suppress(OSError):
                    set_aside(self._file)
            return
        if header is None or header.location != self.header.location:
            return
        if header.written and header.written_at < now - RETENTION:
            log.warning("%s is discarded: it is older than deletions are remembered", self._file)
            return
        for key, record in records.items():
            self.set(key, record)
        self._unsaved.clear()
        self.header = header
        self._saved_header = header.model_copy()

    async def save(self) -> None:
        """Write the changes to the file. A failure is reported in `fault`, and the next call retries."""
        async with self._lock:
            header = self.header.model_copy()
            if self._database is None or (not self._unsaved and header == self._saved_header):
                return
            records = {key: self.get(key) for key in self._unsaved}
            is_first = self._saved_header is None
            try:
                await self._database.transact(lambda db: _write(db, header, records, replace_all=is_first))
            except Unavailable as error:
                if str(error) != self.fault:
                    log.error("%s", error)
                self.fault = str(error)
                return
            self._unsaved -= {key for key, record in records.items() if self.get(key) is record}
            self._saved_header = header
            self.fault = None

    async def close(self) -> None:
        if self._database is not None:
            await self._database.close()


async def values_of(file: Path, prefixes: tuple[str, ...]) -> dict[str, bytes]:
    """Read the keys below `prefixes` from `file`, a gateway's saved copy of the shared keys. It does not matter which
    store the copy was made from. Raises Unavailable."""
    try:
        async with SqliteStore(SqliteFile(file, _SPEC), "registry copy") as database:
            _, records = await database.transact(_read, write=False)
    except ValidationError as error:
        raise Unavailable(f"{file} has an invalid header") from error
    return {key: each.value for key, each in records.items() if each.value and key.startswith(prefixes)}


def _read(db: sqlite3.Connection) -> tuple[Header | None, dict[str, Record]]:
    row = db.execute("SELECT document FROM header").fetchone()
    rows = db.execute("SELECT key, value, stamp, version, container, checkpoint, deleted_at FROM records")
    records = {key: Record(*columns) for key, *columns in rows}
    if row is None:
        return None, records
    return Header.model_validate_json(row[0]), records


def _write(
    db: sqlite3.Connection, header: Header, records: Mapping[str, Record | None], *, replace_all: bool
) -> None:
    if replace_all:
        db.execute("DELETE FROM records")
    db.execute("INSERT OR REPLACE INTO header VALUES (1, ?)", (header.model_dump_json(),))
    for key, each in records.items():
        if each is None:
            db.execute("DELETE FROM records WHERE key = ?", (key,))
        else:
            db.execute("INSERT OR REPLACE INTO records VALUES (?, ?, ?, ?, ?, ?, ?)", (key, *_COLUMNS(each)))
