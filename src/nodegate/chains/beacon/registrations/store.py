"""The stored registrations: one SQLite file, which the relay's processes and the daemon all open."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile, SqliteStore
from nodegate.chains.beacon.registrations.formats import Registration, Topic

FILE_NAME = "validators.db"

_SPEC = DatabaseSpec(
    name="the validator registrations",
    application=0x6E677672,
    schema=1,
    # The tables need IF NOT EXISTS, because several processes may create the file at the same moment.
    tables="""
        CREATE TABLE IF NOT EXISTS registrations (
            pool TEXT NOT NULL, topic TEXT NOT NULL, key TEXT NOT NULL,
            item TEXT NOT NULL, last_slot INTEGER, received REAL NOT NULL, revision INTEGER NOT NULL,
            PRIMARY KEY (pool, topic, key)
        ) WITHOUT ROWID;
        CREATE TABLE IF NOT EXISTS revisions (
            pool TEXT NOT NULL, topic TEXT NOT NULL, revision INTEGER NOT NULL,
            PRIMARY KEY (pool, topic)
        ) WITHOUT ROWID;
    """,
    has_reserve=True,
)

_IN_SCOPE = "pool = :pool AND topic = :topic"
_CURRENT = "received > :oldest AND (last_slot IS NULL OR last_slot >= :head)"

_UPSERT = """
    INSERT INTO registrations VALUES (?, ?, ?, ?, ?, ?, ?)
    ON CONFLICT DO UPDATE SET
        revision = iif(item = excluded.item, revision, excluded.revision), item = excluded.item,
"""
_FROM_CLIENT = _UPSERT + "received = max(excluded.received, received + 0.001)"
"""The SQL that stores a client's registration. It always replaces the stored one, and gets a later timestamp, even if
the stored one came from another gateway whose clock is ahead."""
_FROM_PEER = (
    _UPSERT + "received = excluded.received WHERE (excluded.received, excluded.item) > (received, item)"
)


class Scope(NamedTuple):
    """Selects the unexpired registrations of one type in one pool."""

    pool: str
    topic: Topic
    now: float
    """The current Unix time."""
    head: int | None
    """The slot of the pool's head; None if unknown."""

    def covers(self, registration: Registration) -> bool:
        is_past = registration.last_slot is not None and registration.last_slot < (self.head or 0)
        return registration.received > self.now - self.topic.lifetime and not is_past

    @property
    def parameters(self) -> dict[str, object]:
        oldest = self.now - self.topic.lifetime
        return {"pool": self.pool, "topic": self.topic.name, "oldest": oldest, "head": self.head or 0}


class RegistrationStore:
    """The SQLite database of validator registrations. All methods raise Unavailable.

    Each type of registration has a revision per pool. It grows when an item is added or changed, but not when a client
    only sends the item again."""

    def __init__(self, state_directory: Path) -> None:
        self._path = state_directory / FILE_NAME
        self._db = SqliteStore(SqliteFile(self._path, _SPEC), "validators")

    async def close(self) -> None:
        await self._db.close()

    async def revisions(self) -> dict[tuple[str, str], int]:
        """Return a counter for each (pool, type of registration), which grows whenever a registration is added or
        changed. The result is empty if the database does not exist yet."""
        if not self._path.exists():
            return {}
        query = "SELECT pool, topic, revision FROM revisions"
        rows = await self._db.transact(lambda db: db.execute(query).fetchall(), write=False)
        return {(pool, topic): revision for pool, topic, revision in rows}

    async def read(
        self, scope: Scope, *, after: int = 0, key: str | None = None, limit: int = -1
    ) -> list[Registration]:
        """Return the unexpired registrations of one type in one pool.

        - `after`: return only those that have changed since this revision.
        - `key`: return only the registration with this key.
        - `limit`: the most to return; -1 for all."""
        if not self._path.exists():
            return []
        key_condition = "" if key is None else "AND key = :key"
        query = f"""
            SELECT key, item, last_slot, received FROM registrations
            WHERE {_IN_SCOPE} AND {_CURRENT} AND revision > :after {key_condition}
            LIMIT :limit
        """  # noqa: S608 -- only constants are interpolated
        parameters = {**scope.parameters, "after": after, "key": key, "limit": limit}
        return await self._db.transact(
            lambda db: list(map(Registration._make, db.execute(query, parameters))), write=False
        )

    async def has_room(self, scope: Scope, registrations: Sequence[Registration]) -> bool:
        """Return whether these registrations fit into the pool's capacity for their type, together with the stored
        ones."""
        query = f"""
            SELECT count(*) FROM registrations
            WHERE {_IN_SCOPE} AND {_CURRENT} AND key NOT IN (SELECT value FROM json_each(:keys))
        """  # noqa: S608 -- only constants are interpolated

        def count_others(db: sqlite3.Connection) -> int:
            keys = json.dumps([each.key for each in registrations])
            return int(db.execute(query, {**scope.parameters, "keys": keys}).fetchone()[0])

        others = await self._db.transact(count_others, write=False)
        return others + len(registrations) <= scope.topic.capacity

    async def put(self, scope: Scope, registrations: Sequence[Registration]) -> None:
        """Store what a client has just sent, and delete what has expired."""
        await self._db.transact(lambda db: _write(db, _FROM_CLIENT, scope, registrations))

    async def merge(self, scope: Scope, registrations: Sequence[Registration]) -> None:
        """Store those of another gateway's registrations that are newer, and delete what has expired."""
        await self._db.transact(lambda db: _write(db, _FROM_PEER, scope, registrations))


def _write(db: sqlite3.Connection, upsert: str, scope: Scope, registrations: Sequence[Registration]) -> None:
    parameters = scope.parameters
    db.execute(f"DELETE FROM registrations WHERE {_IN_SCOPE} AND NOT ({_CURRENT})", parameters)  # noqa: S608
    last = db.execute(f"SELECT revision FROM revisions WHERE {_IN_SCOPE}", parameters).fetchone()  # noqa: S608
    revision = last[0] + 1 if last else 1
    rows = ((scope.pool, scope.topic.name, *each, revision) for each in registrations if scope.covers(each))
    db.executemany(upsert, rows)
    db.execute(
        f"""
        REPLACE INTO revisions SELECT pool, topic, revision FROM registrations
        WHERE {_IN_SCOPE} AND revision = :revision LIMIT 1
        """,  # noqa: S608
        {**parameters, "revision": revision},
    )
