"""The numbered migrations that convert stored state of earlier releases. All other code knows only today's formats.

A migration follows these rules:

- It recognises its old format by the data, and does nothing otherwise. No counter says which ones have run, because a
  restored backup or a copied file can bring an old format back.
- Its change is atomic, or can be repeated. So an interrupted migration loses nothing, and runs again.
- The preceding release can use its result, so that a rollback works. That release refuses a database with a higher
  schema number, so only additions to a schema are possible.
- It spells its formats out, and is never edited.

A database is migrated when it is opened, and the other files when the daemon starts."""

# ruff: noqa: S608 -- statements are built from our own words only

from __future__ import annotations

import json
import os
import re
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from nodegate.base.files.private import write_private
from nodegate.base.files.sqlite import Migration, SqliteStore
from nodegate.errors import NotFound, Unavailable
from nodegate.model import Intent, Node


def _lacks(name: str) -> str:
    return f"SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = '{name}')"


# events.db

_ACTORS = Migration(
    1,
    _lacks("events_by_actor"),
    *(
        f"ALTER TABLE events ADD COLUMN {column} TEXT"
        for column in ("actor", "actor_name", "actor_via", "actor_address")
    ),
    "CREATE INDEX events_by_actor ON events (actor, id)",
)
# The end of a state was once stored as a state of its own, whose disappearance would be reported as another end.
_ENDED_STATES = Migration(
    2,
    "SELECT 1 FROM said WHERE word IN ('released', 'channel-back', 'unbanned')",
    "DELETE FROM said WHERE word IN ('released', 'channel-back', 'unbanned')",
)
EVENTS = (_ACTORS, _ENDED_STATES)

# key-usage.db

_POOL = "iif(instr({0}, '@'), substr({0}, instr({0}, '@') + 1), '')"
_MONTHLY_USAGE = Migration(
    3,
    _lacks("months"),
    """CREATE TABLE notifications (
        day TEXT NOT NULL, source TEXT NOT NULL, key TEXT NOT NULL, method TEXT NOT NULL,
        calls INTEGER NOT NULL, units INTEGER NOT NULL,
        PRIMARY KEY (day, source, key, method)
    ) WITHOUT ROWID""",
    """CREATE TABLE months (
        month TEXT NOT NULL, key TEXT NOT NULL, pool TEXT NOT NULL, method TEXT NOT NULL,
        calls INTEGER DEFAULT 0, units INTEGER DEFAULT 0, notifications INTEGER DEFAULT 0,
        shared_calls INTEGER DEFAULT 0, shared_units INTEGER DEFAULT 0, shared_notifications INTEGER DEFAULT 0,
        PRIMARY KEY (month, key, pool, method)
    ) WITHOUT ROWID""",
    f"""INSERT INTO months (month, key, pool, method, calls, units)
    SELECT substr(day, 1, 7), key, {_POOL.format("source")}, method, sum(calls), sum(units)
    FROM counts WHERE method != '' GROUP BY 1, 2, 3, 4""",
    *(
        f"""CREATE TRIGGER {table}_{event} AFTER {event} ON {table} WHEN new.method != '' BEGIN
            INSERT INTO months (month, key, pool, method, {column}, units)
            VALUES (substr(new.day, 1, 7), new.key, {_POOL.format("new.source")}, new.method, {added})
            ON CONFLICT DO UPDATE SET {column} = {column} + excluded.{column}, units = units + excluded.units;
        END"""
        for table, column in (("counts", "calls"), ("notifications", "notifications"))
        for event, added in (
            ("insert", "new.calls, new.units"),
            ("update", "new.calls - old.calls, new.units - old.units"),
        )
    ),
)
KEY_USAGE = (_MONTHLY_USAGE,)

# portal.db

# `held` has the nodes that need an operator's approval to return.
_HELD_NODES = Migration(
    4,
    _lacks("held"),
    "CREATE TABLE held (url TEXT, counted_as TEXT, why TEXT NOT NULL, at REAL NOT NULL, PRIMARY KEY (url, counted_as))",
    """INSERT OR IGNORE INTO held SELECT url, counted_as, 'an operator has rejected or removed this node', ended_at
    FROM registrations WHERE state = 'rejected' OR state = 'removed' AND reason = 'removed by the operator'""",
)
# `predecessors` links the new registration of a volunteer's gateway to its earlier ones.
_MEMBERSHIPS = Migration(
    5,
    _lacks("predecessors"),
    "CREATE TABLE IF NOT EXISTS done (registration TEXT, step TEXT, PRIMARY KEY (registration, step))",
    """CREATE TABLE IF NOT EXISTS grants (
        registration TEXT PRIMARY KEY, key_name TEXT NOT NULL, secret TEXT NOT NULL, capacity INTEGER NOT NULL
    )""",
    """CREATE TABLE predecessors (
        successor TEXT, predecessor TEXT, is_proven INTEGER NOT NULL, owner TEXT NOT NULL,
        PRIMARY KEY (successor, predecessor)
    )""",
)
PORTAL = (_HELD_NODES, _MEMBERSHIPS)


async def move_pauses(
    portal: SqliteStore, change_node: Callable[[str, Callable[[Node], Node]], Awaitable[Node]]
) -> None:
    """Migration 6: move owners' pauses from their registrations to their nodes' field `by_owner`. It needs the
    registry, so the portal runs it once that is reachable. Raises NodegateError."""
    paused = "FROM registrations WHERE paused AND state = 'active'"
    nodes = await portal.transact(lambda db: db.execute(f"SELECT node_id {paused}").fetchall(), write=False)
    for (node_id,) in nodes:
        with suppress(NotFound):
            await change_node(node_id, lambda node: replace(node, by_owner=node.intent is Intent.DRAIN))
    if nodes:
        await portal.transact(lambda db: db.execute("UPDATE registrations SET paused = 0"))


# Other files


def _record_first_sync(state: Path) -> None:
    """Record that a gateway with a member list and a copy of Consul's nodes has had the cluster's state."""
    record = state / "cluster-sync.json"
    if not record.exists() and (state / "cluster.json").exists() and (state / "inventory.json").exists():
        write_private(record, '{"format": 1, "registry": "consul", "done": true}\n')


def _reopen_consul_loss(state: Path) -> None:
    """Let the gateway write back the nodes that Consul has lost, which the field `lost` used to list. With the id that
    Consul's data had before, the gateway detects that loss again."""
    file = state / "inventory.json"
    content = file.read_bytes()
    # Search before parsing, because the file may hold thousands of nodes, and the registry parses it anyway.
    document = json.loads(content) if re.search(rb'"lost":\s*\[\s*"', content) else None
    if isinstance(document, dict) and document.pop("lost", None):
        confirmed_at = file.stat().st_mtime  # the age of the nodes is computed from it
        write_private(file, json.dumps(document | {"store": document.get("after") or "lost", "after": ""}))
        os.utime(file, (confirmed_at, confirmed_at))


def _drop_unconfirmed_cache(state: Path) -> None:
    """Delete the cache that belongs to `state-1.json`. No second node has confirmed its entries."""
    marker = state / "cache/state-1.json"
    if marker.exists():
        for file in (*state.glob("cache/finalized-1.sqlite*"), marker):
            file.unlink()


def _leave_cache_wal(state: Path) -> None:
    """Give the cache a rollback journal instead of a WAL."""
    file = state / "cache/finalized-1.sqlite"
    with file.open("rb") as content:
        has_wal = content.read(20)[18:] == b"\2\2"  # the format versions in SQLite's header
    if has_wal:
        with closing(sqlite3.connect(file)) as db:
            db.execute("PRAGMA journal_mode = DELETE")


_FILES = {7: _record_first_sync, 8: _reopen_consul_loss, 9: _drop_unconfirmed_cache, 10: _leave_cache_wal}


def migrate_files(state: Path) -> None:
    """Migrate the files of a locked state directory. Raises Unavailable if a result cannot be written."""
    for number, migrate in _FILES.items():
        try:
            migrate(state)
        except (OSError, ValueError, sqlite3.Error):
            # The file is missing or damaged. The code that uses it reports or replaces it.
            continue
        except Unavailable as error:
            raise Unavailable(f"the state of an earlier release needs migration {number}: {error}") from error
