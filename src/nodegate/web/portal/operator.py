"""Operators' actions on registrations."""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from ipaddress import ip_network

from nodegate.base.net.addresses import is_address, url_host_port
from nodegate.base.text.formats import iso
from nodegate.errors import BadDocument, Conflict, NotFound, Unavailable
from nodegate.model import Intent, Node
from nodegate.model.access import stopped_by_operator
from nodegate.model.trust import owner_of
from nodegate.monitoring.telemetry.events import Kind
from nodegate.settings.mail import checked_mailbox
from nodegate.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
)
from nodegate.web.portal import queries
from nodegate.web.portal.lifecycle import registration_event
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import NOT_ENDED, Registration, State
from nodegate.web.portal.registrations import OWNER_SUSPENDED, Registrar

log = logging.getLogger("nodegate.portal")


class Operator:
    """Lists, approves, rejects and bans registrations; implements the `Registrations` protocol of the admin API."""

    def __init__(self, parts: PortalParts, registrar: Registrar) -> None:
        self._context = parts.context
        self._store = parts.store
        self._parts = parts
        self._clock = parts.context.clock
        self._registrar = registrar

    async def listed(self, state: str | None = None) -> RegistrationsDocument:
        if state is None:
            states = tuple(State)
        else:
            states = (_state(state),)
        now = self._clock.now()
        found, mails = await self._store.transact(
            lambda db: (queries.listed(db, states), queries.outbox(db, now))
        )
        return RegistrationsDocument(registrations=tuple(map(self._row, found)), mails=mails)

    async def approve(self, registration_id: str) -> RegistrationRow:
        """Approve a waiting registration. If it waits because its owner is suspended, also lift the suspension."""
        waiting = await self._store.transact(lambda db: queries.get(db, registration_id))
        if (waiting.state, waiting.reason) == (State.WAITING, OWNER_SUSPENDED) and self._context.suspensions:
            await self._context.suspensions.lift(await self._registrar.owner_label(waiting))

        def work(db: sqlite3.Connection) -> tuple[Registration, bool]:
            current = queries.get(db, registration_id)
            states = (State.WAITING, State.APPROVED)
            approved = queries.change(db, registration_id, states, state=State.APPROVED, reason="")
            if approved is None:
                raise Conflict(
                    f"registration {current.id} is not waiting for approval, it is {current.state}"
                )
            queries.release(db, approved)
            return approved, approved != current

        approved, is_new = await self._store.transact(work)
        if is_new:
            self._context.alerting.emit(registration_event(approved, self._clock.now(), was=State.WAITING))
        return self._row(await self._registrar.admit(approved))

    async def reject(self, registration_id: str, reason: str) -> RegistrationRow:
        current = await self._store.transact(lambda db: queries.get(db, registration_id))
        held = "an operator has rejected this node"
        ended = await self._registrar.end(current, State.REJECTED, reason, held=held)
        if ended is None:
            raise Conflict(f"registration {current.id} has ended already, it is {current.state}")
        return self._row(ended)

    async def bans(self) -> RegistrationBansDocument:
        return RegistrationBansDocument(bans=await self._store.transact(queries.bans))

    async def ban(self, subject: str, reason: str) -> RegistrationsEnded:
        """Ban `subject`, and end the registrations that the ban covers. A banned owner's nodes without a registration
        are drained."""
        subjects, unregistered = await self._resolve(subject)
        now = self._clock.now()
        bans, registrations = await self._store.transact(
            lambda db: (
                [queries.save_ban(db, each, reason, now) for each in subjects],
                queries.listed(db, NOT_ENDED),
            )
        )
        for each in subjects:
            self._record_ban(each, "is banned from registering", reason=reason or None)
        matching = [one for one in registrations if any(queries.matches(each, one) for each in subjects)]
        ended = [await self._registrar.end(one, State.BANNED, reason) for one in matching]
        names = tuple(one.id for one in ended if one is not None)
        serving = [node.id for node in unregistered if not stopped_by_operator(node)]
        for name in serving:
            await self._parts.nodes.change(name, partial(replace, intent=Intent.DRAIN, by_owner=False))
        log.info("%s is banned from registering; %d registrations ended", ", ".join(subjects), len(names))
        # No ban was stored if the owner has no known e-mail or IP address. The response still needs one, so make it up
        # from the request.
        first, *others = bans or [RegistrationBanRow(subject=subject.strip(), reason=reason, at=None)]
        return RegistrationsEnded(ban=first, further_bans=tuple(others), ended=names, drained=tuple(serving))

    async def unban(self, subject: str) -> RegistrationBanRow:
        subjects, _ = await self._resolve(subject)
        found = await self._store.transact(lambda db: [queries.remove_ban(db, each) for each in subjects])
        removed = [ban for ban in found if ban is not None]
        if not removed:
            wanted = ", ".join(subjects) or subject
            raise NotFound(f"{wanted} is not banned; `nodegate registrations bans` lists the bans")
        for ban in removed:
            self._record_ban(ban.subject, "may register again")
        return removed[0]

    async def _resolve(self, subject: str) -> tuple[list[str], list[Node]]:
        """Work out what a ban of `subject` covers. Return the addresses, domains or networks to ban, and the owner's
        nodes that have no registration. Raises BadDocument.

        If `subject` is a node's `owner` label, that owner's e-mail addresses are banned, because labels can change.
        """
        typed = subject.strip()
        registrations = await self._store.transact(queries.listed)
        owned = [node for node in await self._nodes() if node.is_third_party and owner_of(node) == typed]
        ids = {node.id for node in owned}
        active = [one for one in registrations if one.state is State.ACTIVE and one.node_id in ids]
        named = [one for one in registrations if self._parts.signer.pseudonym(one.owner) == typed]
        subjects = list({one.owner: one.mailbox for one in (*named, *active)}.values())
        registered = {one.node_id for one in active}
        unregistered = [
            node for node in owned if node.id not in registered and node.intent is not Intent.REMOVE
        ]
        try:
            return [checked_subject(typed)] + [
                each for each in subjects if each != typed.lower()
            ], unregistered
        except BadDocument:
            if not subjects and not unregistered:
                raise
        addresses = (node.address or url_host_port(node.url)[0] for node in unregistered)
        return subjects or sorted(
            {checked_subject(each) for each in addresses if is_address(each)}
        ), unregistered

    async def _nodes(self) -> Sequence[Node]:
        try:
            return (await self._context.registry.read()).nodes
        except Unavailable:  # the ban itself does not need the registry
            return self._context.snapshot().nodes

    def _record_ban(self, subject: str, what: str, reason: str | None = None) -> None:
        """Record a ban or its lifting in the audit log. An e-mail address is cut to its first letter and domain,
        because viewers may read events."""
        name, at, domain = subject.rpartition("@")
        shown = subject
        if name:
            shown = f"{name[0]}…{at}{domain}"
        self._context.audit(Kind.REGISTRATION_BAN, "gateway", f"{shown} {what}", banned=shown, reason=reason)

    def _row(self, registration: Registration) -> RegistrationRow:
        nodes = self._context.snapshot().nodes if registration.state is State.ACTIVE else ()
        found = {
            "node": registration.node_id,
            "capacity": registration.grant and registration.grant.capacity,
            "created_at": iso(registration.created_at),
            "confirmed_at": iso(registration.confirmed_at),
            "ended_at": iso(registration.ended_at),
            "proven_seconds": round(registration.proven, 1),
            "paused": any(node.by_owner for node in nodes if node.id == registration.node_id),
        }
        return RegistrationRow(**(asdict(registration) | found))


def checked_subject(text: str) -> str:
    """Validate and normalise the subject of a ban. Raises BadDocument."""
    typed = text.strip()
    try:
        if typed.startswith("@"):
            return checked_mailbox(f"x{typed}")[1:]
        if "@" in typed:
            return checked_mailbox(typed).lower()
        return str(ip_network(typed, strict=False))
    except ValueError as error:
        message = f"{text!r} is neither an e-mail address, nor @domain, nor an IP address or network, nor a node's owner ({error})"
        raise BadDocument.at("request", message, key="subject") from error


def _state(text: str) -> State:
    try:
        return State(text)
    except ValueError as error:
        message = f"{text!r} is not a state; expected one of {', '.join(State)}"
        raise BadDocument.at("request", message, key="state") from error
