"""Owners' sessions, their actions on their nodes, and the data for their page."""

from __future__ import annotations

import logging
import secrets
import sqlite3
from collections.abc import Mapping
from typing import Any

from nodegate.base.text.formats import readable, span
from nodegate.errors import NotFound, Refused
from nodegate.model import Intent, Seconds, Snapshot, Status
from nodegate.model.access import with_owner_intent
from nodegate.settings.sections import PortalSettings
from nodegate.views.models import NodeDetail
from nodegate.views.nodes import node_detail
from nodegate.views.releases import Release
from nodegate.web.portal import queries
from nodegate.web.portal.pages import LinkExpired
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import OPEN, Registration, State
from nodegate.web.portal.registrations import LINK_USED, Registrar
from nodegate.web.portal.tokens import Purpose

log = logging.getLogger("nodegate.portal")

_INTENTS = {"pause": Intent.DRAIN, "resume": Intent.SERVE}


class Owners:
    """Opens sessions by link, and pauses, resumes and removes nodes. All methods may raise Unavailable."""

    def __init__(self, parts: PortalParts, registrar: Registrar) -> None:
        self._parts = parts
        self._context = parts.context
        self._store = parts.store
        self._nodes = parts.nodes
        self._clock = parts.context.clock
        self._registrar = registrar

    async def open(self, text: str) -> str:
        """Redeem the token `text` from a login link that was mailed to an owner, and return a session token. Raises
        Refused for a forged link, and LinkExpired for one that has expired or was used."""
        token, registration = await self._registrar.read_link(Purpose.OWNER, text)
        if not await self._store.transact(lambda db: queries.use_link(db, token.nonce, token.expires)):
            raise LinkExpired(LINK_USED)
        return self.session(registration)

    def session(self, registration: Registration) -> str:
        """A new session's token, for the browser's cookie."""
        life = Seconds(self._context.settings.portal.session_life)
        return self._parts.signer.sign(
            Purpose.SESSION, registration.id, secrets.token_hex(8), now=self._clock.now(), life=life
        )

    async def owned(self, session: str) -> tuple[Registration, ...]:
        """All registrations of the session's owner, the newest first. Raises Refused when the session has ended."""
        token = self._parts.signer.read(Purpose.SESSION, session)
        if token.expired(self._clock.now()):
            raise Refused("You have been signed out, because your session has expired.")
        if await self._store.transact(lambda db: queries.link_used(db, token.nonce)):
            raise Refused("You have signed out.")

        def work(db: sqlite3.Connection) -> tuple[Registration, ...]:
            try:
                return queries.of_owner(db, queries.get(db, token.subject).mailbox)
            except NotFound as error:
                raise Refused("Your registration is no longer kept.") from error

        return await self._store.transact(work)

    async def close(self, session: str) -> None:
        """Sign out: the session's token becomes invalid."""
        token = self._parts.signer.read(Purpose.SESSION, session)
        await self._store.transact(lambda db: queries.use_link(db, token.nonce, token.expires))

    async def act(self, session: str, registration_id: str, action: str) -> None:
        """`pause`, `resume` or `leave`. Raises Refused for a node that is not the session's, NotFound."""
        mine = next((one for one in await self.owned(session) if one.id == registration_id), None)
        if mine is None or mine.state not in OPEN:
            raise NotFound("You have no such node, or it has left already.")
        if action == "leave":
            after = await self._registrar.release(mine, State.LEFT, "its owner removed it")
        elif mine.node_id is None or action not in _INTENTS:
            raise NotFound("That cannot be done with this node now.")
        else:
            await self._nodes.change(mine.node_id, lambda node: with_owner_intent(node, _INTENTS[action]))
            after = await self._store.transact(
                lambda db: queries.change(db, mine.id, OPEN, out_since=None, told_at=None)
            )
        if after is None:
            # An operator, or the owner's second click, has ended the registration in the meantime.
            raise NotFound("You have no such node, or it has left already.")
        log.info("the owner of %s chose to %s", mine.node_id or mine.url, action)


_STATE_DESCRIPTIONS = {
    State.LEFT: "You removed this node.",
    State.REMOVED: "This node was removed from the fleet.",
    State.REJECTED: "The operator rejected this node.",
    State.BANNED: "The operator no longer accepts nodes from here.",
    State.UNCONFIRMED: "Confirm it with the link that we sent you by mail.",
    State.WAITING: "Confirmed. The operator will review it, and you will get a mail.",
    State.APPROVED: "Accepted. It joins as soon as the fleet's registry is available.",
}
_STATUS = {
    Status.UP: ("up", "good", "Your node is healthy and serving."),
    Status.DEGRADED: ("degraded", "mild", "Your node serves, but gets less traffic than it could."),
    Status.DOWN: (
        "out",
        "bad",
        "Your node gets no traffic. It serves again automatically once it is healthy.",
    ),
    Status.UNKNOWN: ("checking", "plain", "Your node is being checked."),
}


def owned_node(
    registration: Registration, snapshot: Snapshot, outdated: Mapping[str, Release], settings: PortalSettings
) -> dict[str, Any]:
    active = registration.state is State.ACTIVE and registration.node_id is not None
    detail = None
    if active:
        detail = node_detail(snapshot, registration.node_id or "")
    intent = None
    if detail is not None:
        intent = detail.intent
    status, tone, description = _display_status(registration, detail)
    progress = None
    if active and settings.probation > 0 and registration.weight is not None:
        progress = min(100, int(100 * registration.proven / settings.probation))
    reasons: tuple[str, ...] = ()
    if detail is not None and intent is Intent.SERVE:
        reasons = detail.reasons
    return {
        "id": registration.id,
        "url": registration.url,
        "node_id": registration.node_id,
        "status": status,
        "tone": tone,
        "description": description,
        "reasons": reasons or ((registration.reason,) if registration.reason and not active else ()),
        "upgrade": None if detail is None else _upgrade_advice(outdated.get(detail.id)),
        "facts": _facts(registration, detail),
        "evidence": detail.suspension.evidence if detail and detail.suspension else {},
        "progress": progress,
        "proven": span(registration.proven),
        "probation": span(settings.probation),
        "weight": registration.weight or 0,
        "full_weight": settings.weight,
        "joined": registration.grant is not None,
        "open": registration.state in OPEN,
        "can_pause": intent is Intent.SERVE,
        "can_resume": intent is Intent.DRAIN and detail is not None and detail.by_owner,
    }


def _upgrade_advice(current: Release | None) -> str | None:
    if current is None:
        return None
    return readable(
        f"Your node runs an older release than this fleet's own nodes. Please upgrade it to {current}."
    )


def _display_status(registration: Registration, detail: NodeDetail | None) -> tuple[str, str, str]:
    if registration.state is not State.ACTIVE:
        tone = "plain" if registration.state in OPEN else "mild"
        return registration.state.value, tone, _STATE_DESCRIPTIONS[registration.state]
    if detail is None:
        return "joining", "plain", "Your node has just joined; it is checked in a moment."
    if detail.suspended:
        return (
            "suspended",
            "bad",
            "One of your nodes has returned a false result. Only the operator can resume them.",
        )
    if detail.intent is Intent.DRAIN:
        who = "You have" if detail.by_owner else "The operator of this fleet has"
        return "paused", "mild", f"{who} paused this node; it gets no new requests."
    if detail.intent is Intent.REMOVE:
        return "leaving", "mild", "This node is removed once its requests in flight have finished."
    return _STATUS[detail.status]


def _format_count(count: int | None) -> str | None:
    if count is None:
        return None
    return f"{count:,}"


def _facts(registration: Registration, detail: NodeDetail | None) -> tuple[tuple[str, str], ...]:
    """The node's statistics, the most relevant to an owner first."""
    if detail is None:
        return ()
    found = (
        ("Requests served", _format_count(detail.requests)),
        ("of these failed", _format_count(detail.errors)),
        ("In flight", _format_count(detail.sessions)),
        ("Capacity", None if registration.grant is None else f"{registration.grant.capacity:,} calls/s"),
        ("Height", _format_count(detail.height)),
        ("Behind the fleet", _format_count(detail.lag)),
        ("Latency", None if detail.latency_ms is None else f"{detail.latency_ms:.0f} ms"),
        ("Version", detail.software_version),
        ("IP address", registration.address),
        ("Status since", detail.since[:16].replace("T", " ") + " UTC" if detail.since else None),
    )
    return tuple((name, value) for name, value in found if value is not None)
