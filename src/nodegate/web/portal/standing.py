"""Maintains the node labels that decide how far a third party is trusted, and notifies owners of their suspension."""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Sequence
from functools import partial

from nodegate.errors import NodegateError
from nodegate.model import OWNER_LABEL, PROBATION_LABEL, PROBATION_PASSED, Intent, Node, Snapshot
from nodegate.model.suspensions import Suspension
from nodegate.views.nodes import suspension_of
from nodegate.web.portal import queries
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import MailKind, Registration, mail_to
from nodegate.web.portal.registrations import Registrar

log = logging.getLogger("nodegate.portal")

_ESTABLISHED = "established"


class Standing:
    def __init__(self, parts: PortalParts, registrar: Registrar) -> None:
        self._parts = parts
        self._store = parts.store
        self._registrar = registrar

    async def update(self, active: Sequence[Registration], snapshot: Snapshot) -> None:
        nodes = {node.id: node for node in snapshot.nodes if node.intent is not Intent.REMOVE}
        done = await self._store.transact(queries.done)
        for registration in active:
            node = nodes.get(registration.node_id or "")
            if node is None:
                continue
            try:
                await self._label(registration, node, was_established=(registration.id, _ESTABLISHED) in done)
            except NodegateError as error:
                log.warning("%s: %s; trying again", node.id, error)
            suspension = suspension_of(node, snapshot)
            if suspension and (registration.id, _notice(suspension)) not in done:
                done = await self._store.transact(partial(self._notify, registration, suspension))
                self._registrar.wake_outbox()

    async def _label(self, registration: Registration, node: Node, *, was_established: bool) -> None:
        """Add a registered node's `owner` label if it is missing. Once the node has served its probation time, add the
        label that says so. `was_established` means that this label was added before: it is not added again, so that an
        operator can remove it."""
        nodes = self._parts.nodes
        if OWNER_LABEL not in node.labels:
            await nodes.add_label(node.id, OWNER_LABEL, await self._registrar.owner_label(registration))
        if registration.proven >= self._parts.context.settings.portal.probation and not was_established:
            await nodes.add_label(node.id, PROBATION_LABEL, PROBATION_PASSED)
            await self._store.transact(lambda db: queries.mark_done(db, registration, _ESTABLISHED))

    def _notify(
        self, registration: Registration, suspension: Suspension, db: sqlite3.Connection
    ) -> set[tuple[str, str]]:
        """Queue a mail that tells an owner of their suspension. Mark all the owner's registrations as notified, so that
        only one mail is sent. Return all (registration id, action) pairs that are now marked as done."""
        now = self._parts.context.clock.now()
        queries.add_mail(db, mail_to(registration, MailKind.SUSPENDED, now, suspension.lie.difference))
        for each in queries.of_owner(db, registration.mailbox):
            queries.mark_done(db, each, _notice(suspension))
        return queries.done(db)


def _notice(suspension: Suspension) -> str:
    return f"suspended {suspension.at}"
