"""Stores events, last reported states, alerts, silences and the outbox in one SQLite file.

The gateway can run without its contents: a file that is damaged, or that a newer nodegate wrote, is renamed (never
deleted) and a new one is created. Everything here runs on one thread."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from pydantic import TypeAdapter, ValidationError

from nodegate.base.files.private import set_aside
from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile, SqliteStore
from nodegate.base.text.formats import readable
from nodegate.model import Instant, Seconds, Status
from nodegate.model.actor import Actor, ActorType
from nodegate.monitoring.alerting.events import GONE, StateChange
from nodegate.monitoring.alerting.rules import Alert, Key, Silence
from nodegate.monitoring.telemetry.events import Event, Kind, Severity
from nodegate.ports import Clock, retention_time
from nodegate.store import migrations

_TABLES = """
    CREATE TABLE events (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        at REAL NOT NULL, kind TEXT NOT NULL, severity TEXT NOT NULL, subject TEXT NOT NULL,
        text TEXT NOT NULL, data TEXT NOT NULL
    );
    CREATE INDEX events_by_subject ON events (subject, id);
    CREATE INDEX events_by_kind ON events (kind, id);
    CREATE TABLE said (
        topic TEXT NOT NULL, subject TEXT NOT NULL, word TEXT NOT NULL, PRIMARY KEY (topic, subject)
    ) WITHOUT ROWID;
    CREATE TABLE alerts (
        rule TEXT NOT NULL, subject TEXT NOT NULL, record TEXT NOT NULL, PRIMARY KEY (rule, subject)
    ) WITHOUT ROWID;
    CREATE TABLE silences (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        rule TEXT NOT NULL, subject TEXT NOT NULL, until REAL NOT NULL, reason TEXT NOT NULL
    );
    CREATE TABLE outbox (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        channel TEXT NOT NULL, made_at REAL NOT NULL, payload TEXT NOT NULL,
        tries INTEGER NOT NULL DEFAULT 0, next_at REAL NOT NULL, error TEXT NOT NULL DEFAULT ''
    );
    CREATE INDEX outbox_by_channel ON outbox (channel, id);
"""
# With `synchronous="NORMAL"`, a power failure may lose the last events, but cannot damage the file.
_FORM = DatabaseSpec(
    name="event log",
    application=0x6E6F6465,
    schema=1,
    tables=_TABLES,
    migrations=migrations.EVENTS,
    synchronous="NORMAL",
)

_ACTOR_COLUMNS = ("actor", "actor_name", "actor_via", "actor_address")
"""The columns of `events` that record who made a change. A migration adds them."""
ANY_ACTOR = "any"
"""The `Query.actor` that matches every audit entry."""


class EventFile(SqliteFile):
    """The SQLite file with events and alerts. Methods raise Unavailable if it cannot be read or written."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, _FORM)
        self.put_aside: str | None = None
        """A message for the operator if an unusable database file was renamed and replaced. It has the reason and the
        file's new name."""

    def _connect(self) -> sqlite3.Connection:
        try:
            return super()._connect()
        except sqlite3.DatabaseError as error:
            # A locked, full or unwritable file is not damaged.
            if isinstance(error, sqlite3.OperationalError):
                raise
            self._set_aside(str(error))
            return super()._connect()

    def _set_aside(self, why: str) -> None:
        aside = set_aside(self._path)
        for ending in ("-wal", "-shm"):
            self._path.with_name(self._path.name + ending).unlink(missing_ok=True)
        self.put_aside = (
            f"the event log could not be read ({why}); it was moved to {aside}, and a new one created"
        )


_KNOWN = frozenset(kind.value for kind in Kind)
_ACTOR_TYPES = frozenset(each.value for each in ActorType)
_ALERT = TypeAdapter(Alert)


def read_event(row: Sequence[Any]) -> Event | None:
    """Parse a row of `EVENT_COLUMNS`; None for a kind from another nodegate version."""
    number, at, kind, severity, subject, text, data, actor, *details = row
    if kind not in _KNOWN:
        return None
    origin = None
    if actor in _ACTOR_TYPES:
        origin = Actor(ActorType(actor), *details)
    return Event(
        id=number,
        at=Instant(at),
        kind=Kind(kind),
        severity=Severity(severity),
        subject=subject,
        text=text,
        data=json.loads(data),
        actor=origin,
    )


def write_alert(alert: Alert) -> str:
    return _ALERT.dump_json(replace(alert, text=readable(alert.text))).decode()


def read_alert(text: str) -> Alert | None:
    """Parse an alert; None if another version of nodegate wrote an incompatible one."""
    try:
        return _ALERT.validate_json(text)
    except ValidationError:
        return None


K = TypeVar("K")
V = TypeVar("V")

EVENTS_PER_TRIM = 500
"""The number of events that are stored between two deletions of old and excess events."""
EVENT_COLUMNS = f"id, at, kind, severity, subject, text, data, {', '.join(_ACTOR_COLUMNS)}"
DELIVERY_COLUMNS = "id, channel, made_at, payload, next_at, tries, error"
MAX_ROWS = 10_000
"""Maximum events per response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A filter for stored events.

    It selects events with an id greater than `after`, and a time from `since` up to but excluding `until`. `actor` is a
    type of actor, an actor's name, or `ANY_ACTOR` for all audit entries. The newest `limit` matches are returned, or
    the oldest if `first` is set.
    """

    after: int = 0
    since: Instant | None = None
    until: Instant | None = None
    kinds: tuple[str, ...] = ()
    subject: str | None = None
    actor: str | None = None
    limit: int = 100
    first: bool = False


@dataclass(frozen=True, slots=True)
class Delivery:
    """A notice queued for a channel. `tries` attempts have failed so far, the last with `error`."""

    id: int
    channel: str
    made_at: Instant
    payload: str
    next_at: Instant
    tries: int = 0
    error: str = ""


class EventStore(SqliteStore):
    """The event database at `path`. Events expire by the time of `clock`, or without one by the time of the newest
    event. All methods raise Unavailable."""

    _file: EventFile

    def __init__(self, path: Path, *, keep_events: int, keep: Seconds, clock: Clock | None = None) -> None:
        super().__init__(EventFile(path.absolute()), "events")
        self._keep_events = keep_events
        self._keep = keep
        self._clock = clock
        self._unsaved_alerts: dict[Key, Alert | None] = {}
        self._unsaved_deliveries: dict[int, Delivery | None] = {}
        self._since_trim = EVENTS_PER_TRIM

    @property
    def put_aside(self) -> str | None:
        """A message for the operator if an unusable database file was renamed and replaced, and otherwise None. It has
        the reason and the file's new name."""
        return self._file.put_aside

    async def append(self, events: Iterable[Event], changes: Iterable[StateChange] = ()) -> tuple[Event, ...]:
        """Store events and changed states in one transaction; returns the events with their ids."""
        given = tuple(events)
        states = tuple(item._replace(subject=readable(item.subject)) for item in changes)
        now = None if self._clock is None else retention_time(self._clock)

        def work(db: sqlite3.Connection) -> tuple[Event, ...]:
            stored = tuple(_insert(db, event) for event in given)
            db.executemany("INSERT OR REPLACE INTO said VALUES (?, ?, ?)", [item[:3] for item in states])
            db.execute("DELETE FROM said WHERE word = ?", (GONE,))
            self._since_trim += len(given)
            if given and self._since_trim >= EVENTS_PER_TRIM:
                self._since_trim = 0
                self._trim(db, given[-1].at if now is None else now)
            return stored

        return await self.transact(work)

    async def events(self, query: Query) -> tuple[Event, ...]:
        """The events that match `query`, oldest first. If `query.after` is beyond the newest id, the log must have been
        replaced, so that filter is ignored."""

        def work(db: sqlite3.Connection) -> tuple[Event, ...]:
            ahead = query.after > _newest(db)
            text, values = _select(replace(query, after=0) if ahead else query)
            rows = [event for row in db.execute(text, values) if (event := read_event(row)) is not None]
            if query.first:
                return tuple(rows)
            return tuple(reversed(rows))

        return await self.transact(work, write=False)

    async def newest(self) -> int:
        """The highest event id ever assigned, 0 before the first."""
        return await self.transact(_newest, write=False)

    async def wait(self, query: Query, within: Seconds) -> tuple[Event, ...]:
        """The events that match `query`, oldest first. If there are none yet, wait up to `within` seconds for one."""
        deadline = asyncio.get_running_loop().time() + within
        while True:
            written = self._written
            found = await self.events(query)
            if found or within <= 0:
                return found
            try:
                async with asyncio.timeout_at(deadline):
                    await written.wait()
            except TimeoutError:
                return ()

    async def last_reported(self) -> dict[tuple[str, str], str]:
        rows = await self._rows("SELECT topic, subject, word FROM said")
        return {(topic, subject): word for topic, subject, word in rows}

    async def last_statuses(self) -> dict[str, tuple[Status, Instant]]:
        """Each node's last reported status and the time at which that status began, by node id.

        The time is that of the node's newest event about its status or about being added. If the log has no such event,
        it is the time of the log's oldest event.
        """
        text = """
            SELECT subject, word, COALESCE(
                (SELECT at FROM events WHERE subject = said.subject AND kind IN
                    ('node-up', 'node-degraded', 'node-down', 'node-unknown', 'node-added') ORDER BY id DESC LIMIT 1),
                (SELECT at FROM events ORDER BY id LIMIT 1))
            FROM said WHERE topic = 'status'
        """
        rows = await self._rows(text)
        return {
            subject.removeprefix("node/"): (Status(word.removeprefix("node-")), Instant(since))
            for subject, word, since in rows
            if since is not None
        }

    async def alerts(self) -> dict[Key, Alert]:
        found = (read_alert(record) for (record,) in await self._rows("SELECT record FROM alerts"))
        return {alert.key: alert for alert in found if alert is not None}

    async def save(
        self, alerts: Mapping[Key, Alert | None], deliveries: Mapping[int, Delivery | None]
    ) -> None:
        """Store alerts and queued notifications; a value of None deletes the entry. A failed write is retried by the
        next call.

        Both are written in one transaction, so that an alert that is marked as sent is queued exactly once.
        """
        self._unsaved_alerts |= alerts
        self._unsaved_deliveries |= deliveries
        alerts = dict(self._unsaved_alerts)
        deliveries = dict(self._unsaved_deliveries)
        if not alerts and not deliveries:
            return

        def work(db: sqlite3.Connection) -> None:
            db.executemany("DELETE FROM alerts WHERE rule = ? AND subject = ?", list(alerts))
            db.executemany(
                "INSERT INTO alerts VALUES (?, ?, ?)",
                [(*key, write_alert(alert)) for key, alert in alerts.items() if alert is not None],
            )
            db.executemany("DELETE FROM outbox WHERE id = ?", [(one,) for one in deliveries])
            db.executemany(
                f"INSERT INTO outbox ({DELIVERY_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?)",  # noqa: S608 -- constants
                [astuple(delivery) for delivery in deliveries.values() if delivery is not None],
            )

        await self.transact(work)
        self._unsaved_alerts = _without(self._unsaved_alerts, alerts)
        self._unsaved_deliveries = _without(self._unsaved_deliveries, deliveries)

    async def deliveries(self, channel: str) -> tuple[Delivery, ...]:
        """A channel's queued deliveries, oldest first."""
        text = f"SELECT {DELIVERY_COLUMNS} FROM outbox WHERE channel = ? ORDER BY id"  # noqa: S608 -- constant
        found = [Delivery(*row) for row in await self._rows(text, channel)]
        return tuple(one for one in found if one.id not in self._unsaved_deliveries)

    async def silences(self, now: Instant) -> tuple[Silence, ...]:
        text = "SELECT rule, subject, until, reason, id FROM silences WHERE until > ? ORDER BY id"
        return tuple(Silence(*row) for row in await self._rows(text, now))

    async def silence(self, silence: Silence) -> Silence:
        """Store a new silence; return it with its id."""
        text = "INSERT INTO silences (rule, subject, until, reason) VALUES (?, ?, ?, ?)"
        values = (silence.rule, silence.subject, silence.until, silence.reason)
        number = await self.transact(lambda db: db.execute(text, values).lastrowid)
        return replace(silence, id=number or 0)

    async def unsilence(self, silence_id: int) -> bool:
        """End a silence; False when there is none of that id."""
        return await self.transact(
            lambda db: db.execute("DELETE FROM silences WHERE id = ?", (silence_id,)).rowcount > 0
        )

    async def _rows(self, text: str, *values: object) -> list[Any]:
        return await self.transact(lambda db: db.execute(text, values).fetchall(), write=False)

    def _trim(self, db: sqlite3.Connection, now: Instant) -> None:
        # Each type of actor has its own limit, so that no flood of events or automatic bans evicts an operator's
        # changes.
        for actor in (None, *_ACTOR_TYPES):
            db.execute(
                "DELETE FROM events WHERE actor IS :actor AND id <= "
                "(SELECT id FROM events WHERE actor IS :actor ORDER BY id DESC LIMIT 1 OFFSET :keep)",
                {"actor": actor, "keep": self._keep_events},
            )
        db.execute("DELETE FROM events WHERE at < ?", (now - self._keep,))
        db.execute("DELETE FROM silences WHERE until <= ?", (now,))


def _without(unsaved: Mapping[K, V], saved: Mapping[K, V]) -> dict[K, V]:
    """The entries that were not saved, or have changed since."""
    return {key: value for key, value in unsaved.items() if key not in saved or saved[key] is not value}


def _newest(db: sqlite3.Connection) -> int:
    row = db.execute("SELECT seq FROM sqlite_sequence WHERE name = 'events'").fetchone()
    if not row:
        return 0
    return int(row[0])


def _insert(db: sqlite3.Connection, event: Event) -> Event:
    # Text from a node may contain a lone surrogate, which SQLite cannot store.
    text = readable(event.text)
    subject = readable(event.subject)
    data = json.dumps(dict(event.data), default=str)
    actor: list[str | None] = [None] * len(_ACTOR_COLUMNS)
    if event.actor is not None:
        actor = list(map(readable, astuple(event.actor)))
    done = db.execute(
        f"INSERT INTO events ({EVENT_COLUMNS}) VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",  # noqa: S608 -- constant
        (event.at, event.kind.value, event.severity.value, subject, text, data, *actor),
    )
    return replace(event, id=done.lastrowid or 0, text=text, subject=subject)


def _select(query: Query) -> tuple[str, list[object]]:
    conditions: dict[str, object] = {
        "id > ?": query.after,
        "at >= ?": query.since,
        "at < ?": query.until,
        "subject = ?": query.subject,
    }
    if query.actor == ANY_ACTOR:
        conditions["actor IS NOT NULL AND ?"] = True
    else:
        condition = "actor = ?" if query.actor in _ACTOR_TYPES else "actor_name = ?"
        conditions[condition] = query.actor
    conditions = {text: value for text, value in conditions.items() if value is not None}
    values = [*conditions.values(), *query.kinds, min(query.limit, MAX_ROWS)]
    where = " AND ".join(conditions)
    if query.kinds:
        where += f" AND kind IN ({', '.join('?' * len(query.kinds))})"
    order = "ASC" if query.first else "DESC"
    text = f"SELECT {EVENT_COLUMNS} FROM events WHERE {where} ORDER BY id {order} LIMIT ?"  # noqa: S608 -- constants
    return text, values
