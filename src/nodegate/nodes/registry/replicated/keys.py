"""One gateway's replica of the shared key-value store.

Conflicts are last-write-wins, whatever the order in which changes arrive. A change always gets a higher version than
the value that it replaces, even if the writer's clock is behind. Deletions leave tombstones for a while, so that a
gateway that was offline does not resurrect deleted keys.

Each change carries a version vector. It plays no part in resolving conflicts, and only shows whether the change has
overwritten one that its writer had not seen.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from nodegate.common.errors import Conflict, NotFound
from nodegate.common.memo import Memo
from nodegate.common.model import Inventory, Node, Seconds
from nodegate.common.ports import (
    MAX_BLOCKING_WAIT,
    Clock,
    Entry,
    Listing,
    Registry,
    retention_time,
    system_clock,
)
from nodegate.common.systemfile.sqlite import DatabaseSpec, SqliteStore
from nodegate.nodes.registry.embedded.registry import DatabaseFile
from nodegate.nodes.registry.records.node import read_records, write_record

T = TypeVar("T")

POLL_INTERVAL = 1.0
"""Seconds between reads of the replica's SQLite file while waiting for a change. The file is read even if it seems
unchanged, so that damage is noticed."""
MAX_CHANGE_BYTES = 4 * 2**20
"""Bytes of values after which a batch of changes ends, so that it fits into a response."""
TOMBSTONE_TTL = Seconds(30 * 86_400.0)
VERSIONS_PER_MS = 1000
"""A key's version is the time in milliseconds since the epoch, times this factor, plus a random number below it that is
fixed per replica (the column `part`). That number keeps different gateways' versions distinct."""

# In the table `keys`, `value` is NULL for a deleted key. `number` orders the changes by their arrival at this replica.
_TABLES = """
    CREATE TABLE state (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        latest INTEGER NOT NULL CHECK (typeof(latest) = 'integer'),
        part INTEGER NOT NULL
    );
    INSERT INTO state VALUES (1, 1, abs(random() % 1000));
    CREATE TABLE keys (
        key TEXT NOT NULL PRIMARY KEY,
        value BLOB,
        version INTEGER NOT NULL,
        number INTEGER NOT NULL
    ) WITHOUT ROWID;
    CREATE INDEX changes ON keys (number);
"""
# These tables are created on first use and without a new schema number, so that releases without them can still open
# the file.
_LATER_TABLES = (
    "CREATE TABLE IF NOT EXISTS vectors (key TEXT NOT NULL PRIMARY KEY, seen TEXT NOT NULL) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS outdated (version INTEGER NOT NULL, noticed INTEGER NOT NULL)",
)
OUTDATED_FOR = Seconds(7 * 86_400.0)
"""A replica that was offline for so long that it may have missed deletions is marked as outdated. The mark expires
after this many seconds if no newer replica has been contacted by then."""
# The format of the replica's SQLite file; its application id is "nodk" in ASCII.
_FORM = DatabaseSpec(name="registry", application=0x6E6F646B, schema=1, tables=_TABLES, has_reserve=True)


@dataclass(frozen=True, slots=True)
class KeyChange:
    """The latest change of a key; a `value` of None is a deletion.

    `seen` is a version vector, or empty if unknown. For each gateway, it has that gateway's latest version of the key
    that was known to the writer of this change. It includes this change's own `version`.
    """

    key: str
    value: bytes | None
    version: int
    seen: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class LostChange:
    """The outcome of two gateways changing a key concurrently: the value `lost` was overwritten by the value `kept`.
    None stands for a deletion."""

    key: str
    lost: bytes | None
    kept: bytes | None


class ReplicatedKeys(SqliteStore):
    """This gateway's replica of the shared key-value store (`ports.KeyValues`), in the SQLite file at `path`, which is
    created on first use.

    The callback `on_write` is called with the keys of each local write. `on_lost` is called when another gateway's
    change overwrites a value that its writer had not seen.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self.path = path.absolute()
        super().__init__(DatabaseFile(self.path, _FORM, "state, keys"), "registry")
        self._clock = system_clock(clock)
        self.on_write: Callable[[Sequence[str]], None] = lambda keys: None
        self.on_lost: Callable[[LostChange], None] = lambda change: None

    async def get(self, key: str) -> Entry | None:
        """Read a key; None if it does not exist."""
        return await self.transact(lambda db: _get(db, key), write=False)

    async def check(self) -> None:
        """Raise Unavailable if the replica's file is damaged. Otherwise, renew the disk space that is reserved for
        writing on a full disk. Does nothing if the file does not exist yet."""
        if self.path.exists():
            await self.get("")

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change."""
        if index:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await self.changed(prefix, index)
        return await self.transact(lambda db: _listing(db, prefix), write=False)

    async def changed(self, prefix: str, after: int) -> int:
        """Wait until the change counter of the keys below `prefix` differs from `after`, and return it."""
        return await self.next_index(lambda db: _index(db, prefix), after, POLL_INTERVAL)

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key by compare-and-set on `version` (None: any); return the new version."""
        return (await self.put_all([(key, value, version)]))[0]

    async def put_all(self, entries: Sequence[tuple[str, bytes, int | None]]) -> tuple[int, ...]:
        """Write all keys or none; each entry is a key, value and expected version, as in `put`."""
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> tuple[int, ...]:
            return tuple(_put(db, key, value, expected, now) for key, value, expected in entries)

        versions = await self._write(work)
        self.on_write([key for key, _, _ in entries])
        return versions

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key by compare-and-set on `version` (None: any). Raises NotFound or Conflict."""
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> None:
            if _get(db, key) is None:
                raise NotFound(f"there is no {key}")
            _put(db, key, None, version, now)

        await self._write(work)
        self.on_write([key])

    async def _write(self, work: Callable[[sqlite3.Connection], T]) -> T:
        def with_tables(db: sqlite3.Connection) -> T:
            for statement in _LATER_TABLES:
                db.execute(statement)
            return work(db)

        return await self.transact(with_tables)

    async def changes(self, after: int, limit: int) -> tuple[tuple[KeyChange, ...], int]:
        """Return up to `limit` changes that reached this replica after its sequence number `after`, oldest first. Only
        the latest change of each key is included. Also return the sequence number to pass as `after` next time."""

        def work(db: sqlite3.Connection) -> tuple[tuple[KeyChange, ...], int]:
            found = db.execute(
                "SELECT key, value, version, number FROM keys WHERE number > ? ORDER BY number LIMIT ?",
                (after, limit),
            )
            rows = []
            size = 0
            while size < MAX_CHANGE_BYTES and (row := found.fetchone()) is not None:
                rows.append(row)
                size += len(row[1] or b"")
            has_vectors = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'vectors'").fetchone()
            changes = (
                KeyChange(key, value, version, _seen(db, key, version) if has_vectors else ())
                for key, value, version, _ in rows
            )
            last_number = rows[-1][3] if rows else after
            return tuple(changes), last_number

        return await self.transact(work, write=False)

    async def merge(self, changes: Iterable[KeyChange]) -> int:
        """Apply the changes that are newer than the local values; return their count."""
        expired = _version_at(retention_time(self._clock) - TOMBSTONE_TTL)

        def work(db: sqlite3.Connection) -> tuple[int, list[LostChange]]:
            applied = 0
            lost = []
            for change in changes:
                if change.value is None and change.version < expired:
                    continue
                row = db.execute("SELECT version, value FROM keys WHERE key = ?", (change.key,)).fetchone()
                if row is None or (change.version, change.value or b"") > (row[0], row[1] or b""):
                    if row is not None and row[1] != change.value and _is_concurrent(change, row[0]):
                        lost.append(LostChange(change.key, row[1], change.value))
                    _store(db, change)
                    applied += 1
            if db.execute("DELETE FROM keys WHERE value IS NULL AND version < ?", (expired,)).rowcount:
                db.execute("DELETE FROM vectors WHERE key NOT IN (SELECT key FROM keys)")
            return applied, lost

        applied, lost = await self._write(work)
        for change in lost:
            self.on_lost(change)
        return applied

    async def outdated(self) -> int:
        """Check whether this replica was offline for longer than deletions are remembered, and so may have missed some.
        If so, return the newest version that it had when it went offline; otherwise 0.

        Call this at startup, before any write.
        """
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> int:
            db.execute("DELETE FROM outdated WHERE noticed < ?", (now - OUTDATED_FOR,))
            latest: int = db.execute("SELECT latest FROM state").fetchone()[0]
            if 1 < latest < _version_at(now - TOMBSTONE_TTL):
                db.execute("DELETE FROM outdated")
                db.execute("INSERT INTO outdated VALUES (?, ?)", (latest, int(now)))
            return int(db.execute("SELECT coalesce(max(version), 0) FROM outdated").fetchone()[0])

        return await self._write(work)

    async def discard(self, *, keep: Collection[str], outdated: int) -> list[str]:
        """Catch up on deletions that this replica missed during a long time offline: delete its keys from before that
        time that are not in `keep`, the keys of a newer replica. Return the deleted keys.

        `outdated` is the version up to which the newer replica may itself have missed deletions, or 0. It now applies
        to this replica too.
        """
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> list[str]:
            old = "SELECT key FROM keys WHERE value IS NOT NULL AND version <= (SELECT version FROM outdated)"
            gone = [key for (key,) in db.execute(old).fetchall() if key not in keep]
            for key in gone:
                _put(db, key, None, None, now)
            db.execute("UPDATE outdated SET version = ?", (outdated,))
            return gone

        return await self._write(work)


def _version_at(seconds: float) -> int:
    return int(seconds * 1000) * VERSIONS_PER_MS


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
    row = db.execute("SELECT version, value IS NULL FROM keys WHERE key = ?", (key,)).fetchone()
    latest, is_deleted = row or (0, True)
    found = 0 if is_deleted else latest
    if expected is not None and expected != found:
        raise Conflict(f"{key} was changed meanwhile (version {found}, not {expected}); read it again")
    part: int = db.execute("SELECT part FROM state").fetchone()[0]
    version = max(_version_at(now), (latest // VERSIONS_PER_MS + 1) * VERSIONS_PER_MS) + part
    seen = {each % VERSIONS_PER_MS: each for each in (*_seen(db, key, latest), latest, version) if each}
    _store(db, KeyChange(key, value, version, tuple(seen.values())))
    return version


def _seen(db: sqlite3.Connection, key: str, version: int) -> tuple[int, ...]:
    """The stored version vector of `key`: which gateways' versions its writer knew of. Empty if the vector does not
    belong to `version`, because an older release that keeps no vectors wrote that version."""
    row = db.execute("SELECT seen FROM vectors WHERE key = ?", (key,)).fetchone()
    if row is None:
        return ()
    seen = tuple(json.loads(row[0]))
    if version not in seen:
        return ()
    return seen


def _is_concurrent(change: KeyChange, version: int) -> bool:
    """True if `change` was written without knowledge of the key's `version`, according to the change's version vector.
    False if it has no vector."""
    part = version % VERSIONS_PER_MS
    return bool(change.seen) and all(each % VERSIONS_PER_MS != part or each < version for each in change.seen)


def _store(db: sqlite3.Connection, change: KeyChange) -> None:
    key = change.key
    value = change.value
    version = change.version
    db.execute("INSERT OR REPLACE INTO vectors VALUES (?, ?)", (key, json.dumps(change.seen)))
    # Increment the replica's change counter, and raise it to at least this version, because callers that wait for
    # changes compare a key's version with the counter.
    db.execute("UPDATE state SET latest = max(latest + 1, ?)", (version,))
    db.execute(
        "INSERT OR REPLACE INTO keys VALUES (?, ?, ?, (SELECT latest FROM state))", (key, value, version)
    )


NODES_PREFIX = "nodegate/nodes/"


class ReplicatedRegistry(Registry):
    """A node registry that is replicated among the gateways. It stores each node below `nodegate/nodes/` in `keys`,
    this gateway's replica."""

    def __init__(self, keys: ReplicatedKeys, clock: Clock) -> None:
        self.keys = keys
        self.close = keys.close
        self._clock = clock
        self._parsed = Memo[str, Node | str]()
        self.on_confirm: Callable[[], None] = lambda: None

    async def read(self) -> Inventory:
        """Read all nodes; invalid records are reported in `faults`."""
        read_at = self._clock.now()
        listing = await self.keys.below(NODES_PREFIX)
        records = {
            key.removeprefix(NODES_PREFIX): (one.value, one.version) for key, one in listing.entries.items()
        }
        nodes, faults = read_records(records, self._parsed)
        return Inventory(nodes=nodes, index=listing.index, read_at=read_at, faults=faults)

    async def changed(self, after: int) -> int:
        """Wait until the nodes' change counter differs from `after`, and return it."""
        return await self.keys.changed(NODES_PREFIX, after)

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Create or replace `nodes` in one transaction, and return them with their new versions. Raises Conflict if any
        node's version is not the stored one."""
        entries = [(f"{NODES_PREFIX}{node.id}", write_record(node).encode(), node.version) for node in nodes]
        versions = await self.keys.put_all(entries)
        return tuple(replace(node, version=version) for node, version in zip(nodes, versions, strict=True))

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the node if it has this `version`. Raises NotFound or Conflict."""
        await self.keys.delete(f"{NODES_PREFIX}{node_id}", version=version)

    async def confirm(self) -> tuple[str, ...]:
        """Handle an operator's confirmation that this gateway's replica is the cluster's true state, by calling the
        callback `on_confirm`. No nodes are dropped, so the result is empty."""
        self.on_confirm()
        return ()

    async def restore(self) -> tuple[str, ...]:
        """Do nothing: lost nodes are replicated back from the other gateways."""
        return ()
