"""The portal's SQLite database, used on its own thread. Each query takes a connection inside a transaction."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable
from dataclasses import asdict, fields, replace
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, NamedTuple

from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile, SqliteStore
from nodegate.base.text.formats import iso
from nodegate.errors import NotFound
from nodegate.model import Instant, Seconds
from nodegate.monitoring.outbox import MAX_RETRY_DELAY
from nodegate.store import migrations
from nodegate.views.registrations import MailsView, RegistrationBanRow
from nodegate.web.portal.records import (
    NOT_ENDED,
    OPEN,
    Grant,
    Mail,
    MailKind,
    Predecessor,
    Registration,
    State,
    owner_address,
)

DB = sqlite3.Connection

FILE = "portal.db"

_COLUMNS = tuple(field.name for field in fields(Registration) if field.name != "grant")
MAIL_BATCH_SIZE = 20
ENDED_RETENTION = Seconds(180 * 86_400.0)
"""How long ended registrations are kept, so that an operator can look up their outcome."""
MAX_CLOCK_SKEW = Seconds(60.0)
"""How far a stored time may lie in the future: concurrent requests are stored in any order."""


def save(db: DB, registration: Registration) -> None:
    """Insert or replace a registration. If it has ended, the secret of its API key is erased."""
    # The column `paused` is required, but only a migration reads it.
    values = {**asdict(registration), "mailbox": registration.mailbox, "paused": False}
    del values["grant"]
    if (grant := registration.grant) is not None:
        secret = grant.secret if registration.state in NOT_ENDED else ""
        db.execute(
            "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?)",
            (registration.id, grant.name, secret, grant.capacity),
        )
    marks = ", ".join("?" for _ in values)
    db.execute(
        f"INSERT OR REPLACE INTO registrations ({', '.join(values)}) VALUES ({marks})",  # noqa: S608 -- names of our fields
        tuple(values.values()),
    )


def change(db: DB, registration_id: str, states: Collection[State], **changes: Any) -> Registration | None:
    """Update the registration if it is in one of `states`; otherwise return None. Raises NotFound."""
    current = get(db, registration_id)
    if current.state not in states:
        return None
    changed = replace(current, **changes)
    save(db, changed)
    return changed


def delete_unconfirmed(db: DB, registration_id: str) -> bool:
    """Delete a registration that still awaits confirmation, with its API key and unsent mails. Return False if there is
    no such registration."""
    values = (registration_id, State.UNCONFIRMED)
    if not db.execute("DELETE FROM registrations WHERE id = ? AND state = ?", values).rowcount:
        return False
    db.execute("DELETE FROM grants WHERE registration = ?", (registration_id,))
    db.execute("DELETE FROM mails WHERE registration = ?", (registration_id,))
    return True


def get(db: DB, registration_id: str) -> Registration:
    """One registration. Raises NotFound."""
    for found in _select(db, "id = ?", registration_id):
        return found
    raise NotFound(f"there is no registration {registration_id!r}; `nodegate registrations list` shows all")


def listed(db: DB, states: Iterable[State] = State) -> tuple[Registration, ...]:
    """All registrations in these states, the oldest first."""
    wanted = tuple(states)
    return _select(db, f"state IN ({', '.join('?' for _ in wanted)}) ORDER BY created_at, id", *wanted)


def of_owner(db: DB, mailbox: str) -> tuple[Registration, ...]:
    """All registrations with one e-mail address, the newest first."""
    return _select(db, "mailbox = ? ORDER BY created_at DESC, id", mailbox.lower())


def siblings(db: DB, registration: Registration) -> list[Registration]:
    """The owner's other open registrations, under any variant of the e-mail address, the oldest first."""
    return [
        other
        for other in listed(db, OPEN)
        if other.owner == registration.owner and other.id != registration.id
    ]


def mark_done(db: DB, registration: Registration, step: str) -> None:
    db.execute("INSERT OR IGNORE INTO done VALUES (?, ?)", (registration.id, step))


def done(db: DB) -> set[tuple[str, str]]:
    """Return the actions that must happen only once and already have, such as mailing a suspension notice, as
    (registration id, action) pairs."""
    return {(row["registration"], row["step"]) for row in db.execute("SELECT * FROM done")}


def of_node(db: DB, node_id: str) -> Registration | None:
    return next(iter(_select(db, "node_id = ? AND state = ?", node_id, State.ACTIVE)), None)


def of_key(db: DB, name: str) -> Registration | None:
    """Return the oldest registration whose API key, from `nodegate join`, has this name; None if there is none."""
    return next(iter(_select(db, "key_name = ? ORDER BY created_at", name)), None)


def save_predecessors(db: DB, registration: Registration, earlier: Iterable[Predecessor]) -> None:
    rows = ((registration.id, each.registration.id, each.is_proven, each.owner) for each in earlier)
    db.executemany("INSERT OR REPLACE INTO predecessors VALUES (?, ?, ?, ?)", rows)


def predecessors(db: DB, registration: Registration) -> list[Predecessor]:
    rows = db.execute("SELECT * FROM predecessors WHERE successor = ?", (registration.id,)).fetchall()
    return [
        Predecessor(registration=found, is_proven=bool(row["is_proven"]), owner=row["owner"])
        for row in rows
        for found in _select(db, "id = ?", row["predecessor"])
    ]


def _select(db: DB, where: str, *values: str) -> tuple[Registration, ...]:
    tables = "registrations LEFT JOIN grants ON registration = id"
    rows = db.execute(f"SELECT * FROM {tables} WHERE {where}", values)  # noqa: S608 -- no values in it
    return tuple(map(_registration, rows))


def conflicting(
    db: DB, registration: Registration, *, per_address: int, ignored: Iterable[Registration] = ()
) -> Registration | None:
    """Return an open registration that blocks this one: one with the same URL, or one at the same IP address if that
    has `per_address` nodes already. Return None if there is none."""
    excluded = {each.id for each in (registration, *ignored)}
    others = [other for other in listed(db, OPEN) if other.id not in excluded]
    for other in others:
        if other.url == registration.url:
            return other
    near = [other for other in others if other.counted_as == registration.counted_as]
    return near[0] if len(near) >= per_address else None


def add_mail(db: DB, mail: Mail) -> None:
    db.execute(
        "INSERT INTO mails (letter, recipient, registration, created_at, detail, tries, next_at, error) "
        "VALUES (?, ?, ?, ?, ?, 0, ?, '')",
        (mail.kind, mail.recipient, mail.registration, mail.created_at, mail.detail, mail.created_at),
    )


def due_mails(db: DB, now: Instant) -> tuple[Mail, ...]:
    """The mails to try now, most overdue first. A mail scheduled beyond the maximum retry delay is due too, because the
    clock was wrong."""
    rows = db.execute(
        "SELECT * FROM mails WHERE given_up = 0 AND (next_at <= ? OR next_at > ?) ORDER BY next_at, id LIMIT ?",
        (now, now + MAX_RETRY_DELAY + MAX_CLOCK_SKEW, MAIL_BATCH_SIZE),
    )
    return tuple(_mail(row) for row in rows)


def mail_sent(db: DB, mail: Mail, now: Instant) -> None:
    """Delete a mail that the server has accepted. For a confirmation mail, this starts the time to confirm."""
    db.execute("DELETE FROM mails WHERE id = ?", (mail.id,))
    if mail.kind is MailKind.CONFIRM:
        db.execute(
            "UPDATE registrations SET told_at = ? WHERE id = ? AND state = ?",
            (now, mail.registration, State.UNCONFIRMED),
        )


def mail_failed(db: DB, mail_id: int, error: str, next_at: Instant | None) -> None:
    """Record a failed attempt. The next is at `next_at`; None gives up, and keeps the mail for the operator."""
    db.execute(
        "UPDATE mails SET tries = tries + 1, error = ?, next_at = ?, given_up = ? WHERE id = ?",
        (error, next_at or 0.0, next_at is None, mail_id),
    )


def outbox(db: DB, now: Instant) -> MailsView:
    """The state of the mail queue: waiting and abandoned mails."""
    waiting = [_mail(row) for row in db.execute("SELECT * FROM mails WHERE given_up = 0 ORDER BY id")]
    failed = [
        _mail(row) for row in db.execute("SELECT * FROM mails WHERE given_up = 1 ORDER BY id DESC LIMIT 50")
    ]
    oldest_seconds = None
    if waiting:
        oldest_seconds = round(max(0.0, now - waiting[0].created_at), 1)
    return MailsView(
        waiting=len(waiting),
        oldest_seconds=oldest_seconds,
        error=next((mail.error for mail in waiting if mail.error), ""),
        given_up=tuple(f"{mail.kind.value} to {mail.recipient}: {mail.error}" for mail in failed),
    )


def save_ban(db: DB, subject: str, reason: str, now: Instant) -> RegistrationBanRow:
    """Ban an e-mail address, `@domain` or a network, or change the reason."""
    db.execute("INSERT OR REPLACE INTO bans VALUES (?, ?, ?)", (subject, reason, now))
    return RegistrationBanRow(subject=subject, reason=reason, at=iso(now))


def remove_ban(db: DB, subject: str) -> RegistrationBanRow | None:
    """Unban; None when there was no such ban."""
    found = next((ban for ban in bans(db) if ban.subject == subject), None)
    db.execute("DELETE FROM bans WHERE subject = ?", (subject,))
    return found


def bans(db: DB) -> tuple[RegistrationBanRow, ...]:
    """All bans, the oldest first."""
    rows = db.execute("SELECT * FROM bans ORDER BY at, subject")
    return tuple(RegistrationBanRow(**{**row, "at": iso(row["at"])}) for row in rows)


def matches(subject: str, registration: Registration) -> bool:
    """Whether a ban of `subject` covers a registration: its owner's e-mail address or mail domain, or its node's IP
    address."""
    if "@" in subject:
        return owner_address(subject) == registration.owner or subject == f"@{registration.mail_domain}"
    network = ip_network(subject)
    ip = ip_address(registration.address)
    return network.version == ip.version and ip in network


def banned(db: DB, registration: Registration) -> bool:
    return any(matches(ban.subject, registration) for ban in bans(db))


def hold(db: DB, registration: Registration, reason: str, now: Instant) -> None:
    """Record that this node needs an operator's approval if it is registered again. `reason` says what an operator did
    to it, such as draining it. An empty `reason` records nothing."""
    if reason:
        values = (registration.url, registration.counted_as, reason, now)
        db.execute("INSERT OR REPLACE INTO held VALUES (?, ?, ?, ?)", values)


def held(db: DB, registration: Registration) -> str:
    """Why the node at this URL or address needs an operator's approval, "" if it does not."""
    row = db.execute(
        "SELECT why FROM held WHERE url = ? OR counted_as = ? ORDER BY at DESC",
        (registration.url, registration.counted_as),
    ).fetchone()
    if row is None:
        return ""
    return str(row["why"])


def release(db: DB, registration: Registration) -> None:
    """Remove the approval requirement for the node at this URL or address."""
    db.execute(
        "DELETE FROM held WHERE url = ? OR counted_as = ?", (registration.url, registration.counted_as)
    )


class Decisions(NamedTuple):
    """Operators' measures against node owners, as exported from the portal's database: bans, nodes that need approval
    to register again (`held`), and rejected registrations."""

    bans: list[tuple[Any, ...]]
    held: list[tuple[Any, ...]]
    rejected: tuple[Registration, ...]


def decisions(db: DB) -> Decisions:
    return Decisions(
        bans=list(map(tuple, db.execute("SELECT * FROM bans"))),
        held=list(map(tuple, db.execute("SELECT * FROM held"))),
        rejected=listed(db, (State.REJECTED,)),
    )


def adopt_bans(db: DB, later: Decisions) -> list[str]:
    """Copy the bans, and the nodes that need approval to register again, from a newer database into one that is
    restored from a backup. Return the addresses, domains and networks that are newly banned."""
    db.executemany("INSERT OR IGNORE INTO held VALUES (?, ?, ?, ?)", later.held)
    return [
        ban[0]
        for ban in later.bans
        if db.execute("INSERT OR IGNORE INTO bans VALUES (?, ?, ?)", ban).rowcount
    ]


def adopt_endings(db: DB, later: Decisions, now: Instant) -> list[Registration]:
    """In a database that is restored from a backup, end the registrations that operators have rejected or banned since,
    and return them. No mail is queued, because their owners were already notified."""
    rejected = {each.id: each.reason for each in later.rejected}
    ended = []
    for each in listed(db, NOT_ENDED):
        reasons = [reason for subject, reason, _ in later.bans if matches(subject, each)]
        if reasons:
            ended.append(replace(each, state=State.BANNED, reason=reasons[0], ended_at=now))
        elif each.id in rejected:
            ended.append(replace(each, state=State.REJECTED, reason=rejected[each.id], ended_at=now))
    for each in ended:
        save(db, each)
    return ended


def use_link(db: DB, nonce: str, expires: Instant) -> bool:
    """Mark a link as used; False when it had been used before."""
    return db.execute("INSERT OR IGNORE INTO used VALUES (?, ?)", (nonce, expires)).rowcount > 0


def link_used(db: DB, nonce: str) -> bool:
    return db.execute("SELECT 1 FROM used WHERE nonce = ?", (nonce,)).fetchone() is not None


def count_request(db: DB, subject: str, now: Instant, *, limit: int, window: Seconds) -> Seconds | None:
    """Rate limit: count a request of `subject` and return None if it is within `limit` per `window`. Otherwise do not
    count it, and return the seconds to wait. Future times, left by a wrong clock, are ignored."""
    db.execute(
        "DELETE FROM hits WHERE subject = ? AND (at <= ? OR at > ?)",
        (subject, now - window, now + MAX_CLOCK_SKEW),
    )
    times = [row["at"] for row in db.execute("SELECT at FROM hits WHERE subject = ? ORDER BY at", (subject,))]
    if len(times) >= limit:
        return Seconds(max(1.0, times[-limit] + window - now))
    db.execute("INSERT INTO hits VALUES (?, ?)", (subject, now))
    return None


def prune(db: DB, now: Instant, *, link_life: Seconds) -> None:
    db.execute("DELETE FROM used WHERE expires <= ?", (now,))
    db.execute("DELETE FROM hits WHERE at <= ?", (now - 86_400.0,))
    # An unconfirmed registration is kept for twice its link's lifetime, so that a new link can be requested.
    db.execute(
        "DELETE FROM registrations WHERE state = ? AND COALESCE(told_at, created_at) <= ? "
        "AND id NOT IN (SELECT registration FROM mails WHERE given_up = 0)",
        (State.UNCONFIRMED, now - 2 * link_life),
    )
    db.execute(
        "DELETE FROM registrations WHERE ended_at IS NOT NULL AND ended_at <= ?", (now - ENDED_RETENTION,)
    )
    db.execute("DELETE FROM grants WHERE registration NOT IN (SELECT id FROM registrations)")
    db.execute("DELETE FROM done WHERE registration NOT IN (SELECT id FROM registrations)")
    db.execute("DELETE FROM predecessors WHERE successor NOT IN (SELECT id FROM registrations)")
    db.execute("DELETE FROM mails WHERE given_up = 1 AND created_at <= ?", (now - ENDED_RETENTION,))


def _registration(row: sqlite3.Row) -> Registration:
    values = {name: row[name] for name in _COLUMNS}
    if row["key_name"] is not None:
        values["grant"] = Grant(name=row["key_name"], secret=row["secret"], capacity=row["capacity"])
    return Registration(**{**values, "state": State(values["state"])})


def _mail(row: sqlite3.Row) -> Mail:
    values = {each.name: row[each.name] for each in fields(Mail) if each.name != "kind"}
    return Mail(kind=MailKind(row["letter"]), **values)


_TABLES = """
    CREATE TABLE registrations (
        id TEXT PRIMARY KEY, email TEXT NOT NULL, mailbox TEXT NOT NULL, url TEXT NOT NULL, address TEXT NOT NULL,
        counted_as TEXT NOT NULL, kind TEXT NOT NULL, pool TEXT NOT NULL, state TEXT NOT NULL,
        created_at REAL NOT NULL, reason TEXT NOT NULL, node_id TEXT, confirmed_at REAL, joined_at REAL, ended_at REAL,
        paused INTEGER NOT NULL,
        proven REAL NOT NULL, weight INTEGER, out_since REAL, told_at REAL
    );
    CREATE INDEX by_mailbox ON registrations (mailbox);
    CREATE INDEX by_state ON registrations (state);
    CREATE TABLE mails (
        id INTEGER PRIMARY KEY, letter TEXT NOT NULL, recipient TEXT NOT NULL, registration TEXT NOT NULL,
        created_at REAL NOT NULL, detail TEXT NOT NULL, tries INTEGER NOT NULL, next_at REAL NOT NULL,
        error TEXT NOT NULL, given_up INTEGER NOT NULL DEFAULT 0
    );
    CREATE TABLE bans (subject TEXT PRIMARY KEY, reason TEXT NOT NULL, at REAL NOT NULL);
    CREATE TABLE used (nonce TEXT PRIMARY KEY, expires REAL NOT NULL);
    CREATE TABLE hits (subject TEXT NOT NULL, at REAL NOT NULL);
    CREATE INDEX by_subject ON hits (subject, at);
"""
# synchronous=FULL, because a used link or a ban must survive a power cut. The application id ("nodp") distinguishes the
# file from the registry's.
_FORM = DatabaseSpec(
    name="the portal's store",
    application=0x6E6F6470,
    schema=1,
    tables=_TABLES,
    migrations=migrations.PORTAL,
    synchronous="FULL",
    has_reserve=True,
    busy=5.0,
)


class _PortalFile(SqliteFile):
    def _connect(self) -> sqlite3.Connection:
        db = super()._connect()
        db.row_factory = sqlite3.Row
        return db

    def _error_message(self, error: Exception) -> str:
        return (
            f"the portal's store {self._path} cannot be used: {error}; check the disk, owner and mode. If it is "
            "damaged, restore a backup, or move it away: nodes keep serving, and their owners must register again"
        )


class Store(SqliteStore):
    """The database at `path`, created at the first use with mode 0600."""

    def __init__(self, path: Path) -> None:
        super().__init__(_PortalFile(path, _FORM), "portal")
