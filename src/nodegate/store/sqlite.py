"""A key-value store in one SQLite file. It holds the records that a cluster shares, such as API keys, where a gateway
keeps them for itself."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from pathlib import Path

from nodegate.base.files.sqlite import DatabaseSpec, SqliteStore
from nodegate.base.pace import wait_at_most
from nodegate.errors import Conflict, NotFound
from nodegate.model import Seconds
from nodegate.ports import MAX_BLOCKING_WAIT, Clock, Entry, Listing, system_clock, version_of
from nodegate.store.database_file import DatabaseFile

POLL_INTERVAL = 1.0
"""Seconds between reads of the file while waiting for a change. The file is read even if it seems unchanged, so that
damage is noticed."""

# In the table `keys`, `value` is NULL for a deleted key, and `number` orders the changes. The column `part` is unused,
# but release 0.9.0 reads it after a rollback.
_TABLES = """
    CREATE TABLE state (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        latest INTEGER NOT NULL CHECK (typeof(latest) = 'integer'),
        part INTEGER NOT NULL
    );
    INSERT INTO state VALUES (1, 1, 0);
    CREATE TABLE keys (
        key TEXT NOT NULL PRIMARY KEY,
        value BLOB,
        version INTEGER NOT NULL,
        number INTEGER NOT NULL
    ) WITHOUT ROWID;
"""
# The file's application id is "nodk" in ASCII.
_FORM = DatabaseSpec(name="registry", application=0x6E6F646B, schema=1, tables=_TABLES, has_reserve=True)


class SqliteKeys(SqliteStore):
    """A key-value store (`ports.KeyValues`) in the SQLite file at `path`, which is created on first use."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self.path = path.absolute()
        super().__init__(DatabaseFile(self.path, _FORM, "state, keys"), "registry")
        self._clock = system_clock(clock)

    async def get(self, key: str) -> Entry | None:
        """Read a key; None if it does not exist."""
        return await self.transact(lambda db: _get(db, key), write=False)

    async def check(self) -> None:
        """Raise Unavailable if the file is damaged. Otherwise, renew the disk space that is reserved for
        writing on a full disk. Does nothing if the file does not exist yet."""
        if self.path.exists():
            await self.get("")

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change."""
        if index:
            await wait_at_most(wait, self.next_index(lambda db: _index(db, prefix), index, POLL_INTERVAL))
        return await self.transact(lambda db: _listing(db, prefix), write=False)

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key by compare-and-set on `version` (None: any); return the new version."""
        return (await self.put_all([(key, value, version)]))[0]

    async def put_all(self, entries: Sequence[tuple[str, bytes, int | None]]) -> tuple[int, ...]:
        """Write all keys or none; each entry is a key, value and expected version, as in `put`."""
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> tuple[int, ...]:
            return tuple(_put(db, key, value, expected, now) for key, value, expected in entries)

        return await self.transact(work)

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key by compare-and-set on `version` (None: any). Raises NotFound or Conflict."""
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> None:
            if _get(db, key) is None:
                raise NotFound(f"there is no {key}")
            _put(db, key, None, version, now)

        await self.transact(work)


async def read_values(file: Path, clock: Clock, *prefixes: str) -> dict[str, bytes]:
    """The values below `prefixes` in the key-value store in `file`; empty if there is no such file. Raises
    Unavailable."""
    async with SqliteKeys(file, clock) as keys:
        if not keys.path.exists():
            return {}
        listings = [await keys.below(prefix) for prefix in prefixes]
    return {key: entry.value for listing in listings for key, entry in listing.entries.items()}


async def write_values(file: Path, clock: Clock, values: Mapping[str, bytes]) -> None:
    """Store all `values` or none in the key-value store in `file`. Raises Unavailable."""
    if values:
        async with SqliteKeys(file, clock) as keys:
            await keys.put_all([(key, value, None) for key, value in values.items()])


def _get(db: sqlite3.Connection, key: str) -> Entry | None:
    row = db.execute(
        "SELECT key, value, version FROM keys WHERE key = ? AND value IS NOT NULL", (key,)
    ).fetchone()
    if row is None:
        return None
    return Entry(*row)


def _key_range(prefix: str) -> tuple[str, str]:
    return prefix, f"{prefix}\U0010ffff"


def _listing(db: sqlite3.Connection, prefix: str) -> Listing:
    rows = db.execute(
        "SELECT key, value, version FROM keys WHERE key >= ? AND key < ? AND value IS NOT NULL ORDER BY key",
        _key_range(prefix),
    )
    return Listing(entries={row[0]: Entry(*row) for row in rows}, index=_index(db, prefix))


def _index(db: sqlite3.Connection, prefix: str) -> int:
    found: int | None = db.execute(
        "SELECT max(number) FROM keys WHERE key >= ? AND key < ?", _key_range(prefix)
    ).fetchone()[0]
    return found or 1


def _put(db: sqlite3.Connection, key: str, value: bytes | None, expected: int | None, now: float) -> int:
    """Change the key if it has the expected version; return the new version."""
    found = version_of(_get(db, key))
    if expected is not None and expected != found:
        raise Conflict(f"{key} was changed meanwhile (version {found}, not {expected}); read it again")
    # Base the version on the time in microseconds, so that none is used twice even if an older file is restored.
    db.execute("UPDATE state SET latest = max(latest + 1, ?)", (int(now * 1_000_000),))
    version: int = db.execute("SELECT latest FROM state").fetchone()[0]
    db.execute("INSERT OR REPLACE INTO keys VALUES (?, ?, ?, ?)", (key, value, version, version))
    return version
