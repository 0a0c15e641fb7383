"""Watches registered nodes: lets approved ones join, raises weights, and mails owners about outages and removals."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from itertools import islice

from nodegate.base.net.addresses import is_address, url_host_port
from nodegate.errors import NodegateError, NotFound
from nodegate.model import Instant, Intent, Node, Seconds, Snapshot, Source, Status
from nodegate.model.access import operator_override
from nodegate.ports import retention_time
from nodegate.store.migrations import move_pauses
from nodegate.web.portal import queries
from nodegate.web.portal.lifecycle import NodeState, next_state, probation_weight, registration_event
from nodegate.web.portal.members import Members
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import NOT_ENDED, OPEN, Mail, Registration, State
from nodegate.web.portal.registrations import Registrar
from nodegate.web.portal.standing import Standing

log = logging.getLogger("nodegate.portal")

CHECK_INTERVAL = 2.0
LOOKUP_INTERVAL = Seconds(60.0)
"""Seconds between DNS lookups of a node that is down, in case it has moved."""
MAX_LOOKUPS_PER_CHECK = 3
REFRESH_INTERVAL = Seconds(60.0)
SAVE_INTERVAL = Seconds(60.0)
PRUNE_INTERVAL = Seconds(3600.0)


class Watch:
    def __init__(self, parts: PortalParts, registrar: Registrar, members: Members) -> None:
        self._members = members
        self._parts = parts
        self._context = parts.context
        self._store = parts.store
        self._nodes = parts.nodes
        self._clock = parts.context.clock
        self._settings = parts.context.settings.portal
        self._registrar = registrar
        self._standing = Standing(parts, registrar)
        self._last: Instant | None = None
        self._pruned: Instant | None = None
        self._proven: dict[tuple[str, Instant | None], Seconds] = {}
        self._saved_at = Instant(0.0)
        self._is_migrated = False
        self._resolved_at: dict[str, Instant] = {}
        self._refreshed_at: dict[str, Instant] = {}

    async def run(self) -> None:
        while True:
            await self.check_all()
            await asyncio.sleep(CHECK_INTERVAL)

    async def check_all(self) -> None:
        now = self._clock.now()
        if self._last is None:
            elapsed = Seconds(0.0)
        else:
            elapsed = Seconds(now - self._last)
        self._last = now
        await self._prune(retention_time(self._clock))
        registrations, outbox = await self._store.transact(
            lambda db: (queries.listed(db), queries.outbox(db, now))
        )
        self._context.telemetry.set_registrations(
            Counter(one.state.value for one in registrations), outbox.waiting
        )
        for one in registrations:
            if one.state is State.APPROVED:
                await self._registrar.admit(one)
        active = [one for one in registrations if one.state is State.ACTIVE]
        snapshot = self._context.snapshot()
        if snapshot.registry_error is None and snapshot.inventory is not None:
            await self._migrate()
            await self._update_active(active, snapshot, now, elapsed)
            current = [
                replace(one, proven=self._proven.get((one.id, one.joined_at), one.proven)) for one in active
            ]
            await self._standing.update(current, snapshot)
        await self._remove_banned(registrations, snapshot)
        await self._check_moved(active, snapshot, now)
        await self._refresh_grants(registrations, snapshot, now)

    async def _migrate(self) -> None:
        if self._is_migrated:
            return
        try:
            await move_pauses(self._store, self._nodes.change)
            self._is_migrated = True
        except NodegateError as error:
            log.warning("owners' pauses cannot be migrated: %s; trying again", error)

    async def _remove_banned(self, registrations: Iterable[Registration], snapshot: Snapshot) -> None:
        """Remove banned owners' nodes that have reappeared, as when an outdated registry or node list is restored."""
        banned = {(one.url, one.address): one for one in registrations if one.state is State.BANNED}
        for node in snapshot.nodes if banned else ():
            one = banned.get((node.url, node.address or ""))
            if one is None or node.intent is Intent.REMOVE or not node.is_third_party:
                continue
            if node.source is Source.REGISTRY and await self._store.transact(partial(_is_still_banned, one)):
                log.warning("%s is removed again: its owner is banned", node.id)
                try:
                    await self._nodes.remove(node.id)
                except NodegateError as error:
                    log.warning("%s: %s; trying again", node.id, error)

    async def _refresh_grants(
        self, registrations: Iterable[Registration], snapshot: Snapshot, now: Instant
    ) -> None:
        """Ask volunteers' gateways whether the API keys that they gave the pool are still valid. This detects keys that
        were revoked or have expired without `nodegate leave`. Healthy nodes are skipped, since their keys evidently
        work."""
        healthy = {name for name, health in snapshot.health.nodes.items() if health.status.is_healthy}
        idle = [
            one
            for one in registrations
            if one.grant and one.state in NOT_ENDED and one.node_id not in healthy
        ]
        self._refreshed_at = {one.id: self._refreshed_at.get(one.id, now) for one in idle}
        oldest = min(idle, key=lambda one: self._refreshed_at[one.id], default=None)
        if oldest is None or abs(now - self._refreshed_at[oldest.id]) < REFRESH_INTERVAL:
            return
        self._refreshed_at[oldest.id] = now
        try:
            await self._members.refresh(oldest)
        except NodegateError as error:
            log.warning("%s: %s; trying again", oldest.url, error)

    async def _prune(self, now: Instant) -> None:
        if self._pruned is None or now - self._pruned > PRUNE_INTERVAL:
            life = Seconds(self._settings.link_life)
            await self._store.transact(lambda db: queries.prune(db, now, link_life=life))
            self._pruned = now

    async def _update_active(
        self, active: Iterable[Registration], snapshot: Snapshot, now: Instant, elapsed: Seconds
    ) -> None:
        inventory = snapshot.inventory
        assert inventory is not None
        nodes = {node.id: node for node in inventory.nodes}
        health = snapshot.health.nodes
        fleet_up = any(node_health.status is Status.UP for node_health in health.values())
        save_all = now - self._saved_at >= SAVE_INTERVAL
        for stored in active:
            key = stored.id, stored.joined_at
            before = replace(stored, proven=max(stored.proven, self._proven.get(key, stored.proven)))
            name = stored.node_id or ""
            if name not in nodes and inventory.read_at <= (stored.joined_at or now):
                # The node list was read before this node was added, so its absence means nothing.
                continue
            current = NodeState(node=nodes.get(name), health=health.get(name), fleet_up=fleet_up)
            since = Seconds(min(elapsed, now - (stored.joined_at or now)))
            after, mail = next_state(before, current, now, since, self._settings)
            try:
                after = await self._update_registry(before, after, current.node)
            except NodegateError as error:
                log.warning("%s: %s; trying again", name, error)
                continue
            self._proven[key] = after.proven
            unchanged = replace(after, proven=stored.proven) == stored
            if not unchanged or mail is not None or (save_all and after.proven != stored.proven):
                held = ""
                if after.state is State.REMOVED:
                    held = operator_override(current.node, stored.weight)
                await self._save(stored, after, mail, held)
        if save_all:
            self._saved_at = now
        keys = {(one.id, one.joined_at) for one in active}
        self._proven = {key: proven for key, proven in self._proven.items() if key in keys}

    async def _update_registry(
        self, before: Registration, after: Registration, node: Node | None
    ) -> Registration:
        if node is None or before.node_id is None:
            return after
        if after.state is State.REMOVED:
            await self._nodes.remove(before.node_id)
            return after
        weight = probation_weight(after.proven, self._settings)
        if before.weight is None or weight == before.weight:
            return after
        if node.weight != before.weight:
            return replace(after, weight=None)  # an operator has set the weight: stop managing it
        await self._nodes.change(before.node_id, lambda held: replace(held, weight=weight))
        return replace(after, weight=weight)

    async def _save(self, stored: Registration, after: Registration, mail: Mail | None, held: str) -> None:
        def work(db: sqlite3.Connection) -> bool:
            current = queries.get(db, stored.id)
            if current != stored:
                # The owner or an operator has changed the registration meanwhile. Do not overwrite that.
                return False
            queries.save(db, after)
            queries.hold(db, after, held, self._clock.now())
            if mail is not None:
                queries.add_mail(db, mail)
            return True

        try:
            done = await self._store.transact(work)
        except NotFound:
            return
        if done and after.state is State.REMOVED:
            self._context.alerting.emit(registration_event(after, self._clock.now(), was=stored.state))
        if done and mail is not None:
            log.info("the owner of %s gets a mail: %s", stored.node_id, mail.kind)
            self._registrar.wake_outbox()

    async def _check_moved(self, active: Iterable[Registration], snapshot: Snapshot, now: Instant) -> None:
        """For registered nodes that are down, check whether their host name resolves to a new IP address. Move a node
        there if it passes the registration check at that address."""
        health = snapshot.health.nodes
        down = (
            one
            for one in active
            if (node_health := health.get(one.node_id or "")) is not None
            and node_health.status is Status.DOWN
            and not is_address(url_host_port(one.url)[0])
            and now - self._resolved_at.get(one.id, Instant(0.0)) >= LOOKUP_INTERVAL
        )
        for registration in islice(down, MAX_LOOKUPS_PER_CHECK):
            self._resolved_at[registration.id] = now
            try:
                await self._members.follow_name(registration)
            except NodegateError as error:
                log.info("%s stays at %s: %s", registration.node_id, registration.address, error)


def _is_still_banned(registration: Registration, db: sqlite3.Connection) -> bool:
    """True if a ban still covers the registration, and nobody else has registered its URL since."""
    is_taken = any(other.url == registration.url for other in queries.listed(db, OPEN))
    return not is_taken and queries.banned(db, registration)
