"""The autoscaler: executes the decisions of `nodegate.planner.scaling`, one action at a time."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import secrets
import string
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from nodegate.base.files import kept
from nodegate.base.net.addresses import without_final_slash
from nodegate.base.text.formats import iso
from nodegate.base.text.redaction import subprocess_environ
from nodegate.components import GatewayContext
from nodegate.daemon.scaling.command import (
    MAX_OUTPUT_BYTES,
    Started,
    call,
    environment,
    parse_started,
    request_document,
)
from nodegate.errors import BadDocument, Conflict, NodegateError
from nodegate.model import Instant, Intent, Node, NodeHealth, Snapshot, Source, Status
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.monitoring.telemetry.logs import LogEvent, record
from nodegate.nodes.records.node import new_node
from nodegate.nodes.records.pools import conflicts
from nodegate.planner.scaling.decide import RateMeter, decide, with_surplus_noted
from nodegate.planner.scaling.ledger import is_own, own_id, read_ledgers, settle, write_ledgers
from nodegate.planner.scaling.values import (
    Action,
    Ledger,
    ManagedNode,
    Member,
    Phase,
    ScalingDecision,
    ScalingFacts,
)
from nodegate.settings.pools import ScalingSettings
from nodegate.views.scaling import NextRequest, OwnNode, ScalingDocument, ScalingRow


class LedgerFile:
    """The file with each pool's scaling ledger, which records the nodes that nodegate has started. Every change is
    written to disk before it is acted on."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._ledgers: dict[str, Ledger] | None = None
        self.fault = ""
        """Why the file cannot be read."""

    async def load(self) -> None:
        """Read the file once. Raises Unavailable if it is unreadable, and BadDocument if it is damaged: it is the only
        record of the started nodes, which cost money."""
        if self._ledgers is None:
            parse = partial(read_ledgers, file=str(self._file))
            try:
                self._ledgers = await asyncio.to_thread(kept.load, self._file, parse) or {}
            except NodegateError as error:
                self.fault = f"autoscaling has stopped: {error}"
                raise
            self.fault = ""

    def ledger(self, pool: str) -> Ledger:
        """The pool's ledger; an empty one before anything was done."""
        return (self._ledgers or {}).get(pool) or Ledger()

    async def save(self, pool: str, ledger: Ledger) -> None:
        """Store a ledger if it has changed. Raises Unavailable when it cannot be written."""
        if ledger == self.ledger(pool):
            return
        ledgers = {**(self._ledgers or {}), pool: ledger}
        await asyncio.to_thread(kept.keep, self._file, write_ledgers(ledgers))
        self._ledgers = ledgers

    async def save_own(self, pool: str, own: ManagedNode) -> None:
        """Add or update one node that the autoscaler has started in the pool's ledger. Raises Unavailable if the file
        cannot be written."""
        ledger = self.ledger(pool)
        await self.save(pool, replace(ledger, own={**ledger.own, own.id: own}))


def members_of(snapshot: Snapshot, pool: str) -> tuple[Member, ...]:
    sessions: Counter[str] = Counter()
    if snapshot.running is not None:
        for (_, name), server in snapshot.running.routing.servers.items():
            sessions[name] += server.sessions
    nodes = nodes_of(snapshot, pool)
    best = min((node.tier for node in nodes if node.intent is Intent.SERVE and node.weight), default=1)
    found = []
    for node in nodes:
        unknown = NodeHealth(node_id=node.id, status=Status.UNKNOWN, since=snapshot.at)
        health = snapshot.health.nodes.get(node.id, unknown)
        member = Member(
            id=node.id,
            url=node.url,
            kind=node.kind,
            intent=node.intent,
            status=health.status,
            since=health.since,
            sessions=sessions[node.id],
            routed=node.id in sessions,
            reserve=node.tier > best and not is_own(node.pool, node.id),
        )
        found.append(member)
    return tuple(found)


def nodes_of(snapshot: Snapshot, pool: str) -> tuple[Node, ...]:
    return tuple(node for node in snapshot.nodes if node.pool == pool)


def counts_of(snapshot: Snapshot, pool: str) -> dict[str, int]:
    if snapshot.running is None:
        return {}
    names = {node.id for node in nodes_of(snapshot, pool)}
    return {
        f"{backend}/{name}": traffic.requests
        for (backend, name), traffic in snapshot.running.traffic.items()
        if name in names
    }


def blocked_reason(snapshot: Snapshot) -> str:
    """Why scaling cannot decide now; empty when it can."""
    if snapshot.inventory is None:
        return "the registry was not read yet"
    if snapshot.registry_error is not None:
        return f"the registry cannot be read ({snapshot.registry_error})"
    if snapshot.haproxy_error is not None:
        return f"HAProxy is unreachable ({snapshot.haproxy_error})"
    if snapshot.ready:
        return ""
    return "the first round of probes is not over"


log = logging.getLogger("nodegate.daemon")

CHECK_INTERVAL = 1.0
"""Seconds between checks of all pools; the same as the reconciliation interval."""
_LETTERS = string.ascii_lowercase + string.digits


@dataclass(eq=False)
class Scaler:
    """The autoscaler. It runs as a separate task, because the commands that start and stop nodes may take minutes.

    Callbacks:

    - `in_charge` says which other gateway scales a pool, or returns "" if this one does.
    - `isolation` returns why this gateway may be on the minority side of a partition, or "".
    - `environ` returns the environment for the commands."""

    context: GatewayContext
    in_charge: Callable[[str], str] = lambda pool: ""
    environ: Callable[[], Mapping[str, str]] = lambda: subprocess_environ(os.environ)
    isolation: Callable[[], str] = lambda: ""

    def __post_init__(self) -> None:
        self.context.scaling = self.document
        self.pools = {
            name: pool.scaling
            for name, pool in self.context.settings.pools.items()
            if pool.scaling is not None
        }
        self._ledgers = LedgerFile(self.context.directory / "scaling.json")
        self._meters = {name: RateMeter() for name in self.pools}
        self._metered: Instant | None = None
        self._busy: dict[str, str] = {}
        self._logged: dict[str, tuple[Action, str, str]] = {}

    async def run(self) -> None:
        """Check every pool once a second until cancelled. Raises BadDocument if the ledger is unreadable."""
        while True:
            await self.tick()
            await asyncio.sleep(CHECK_INTERVAL)

    async def tick(self) -> None:
        """Check every pool once, with at most one action for each."""
        await self._ledgers.load()
        self._measure()
        for pool, rules in self.pools.items():
            facts = self._facts(pool, rules)
            if not facts.blind:
                ledger = settle(self._ledgers.ledger(pool), facts)
                await self._ledgers.save(pool, with_surplus_noted(facts, ledger))
            decision = decide(facts, self._ledgers.ledger(pool))
            self.context.telemetry.set_sizes(
                pool,
                wanted=decision.wanted,
                healthy=decision.healthy,
                starting=decision.starting,
                broken=decision.broken,
                own=len(self._ledgers.ledger(pool).own),
            )
            if decision.action is Action.NOTHING:
                continue
            if rules.dry_run:
                await self._log_dry_run(facts, decision)
            else:
                await self._act(facts, decision)

    @property
    def faults(self) -> tuple[str, ...]:
        return (self._ledgers.fault,) if self._ledgers.fault else ()

    def document(self) -> ScalingDocument:
        return ScalingDocument(pools=tuple(self._row(pool, rules) for pool, rules in self.pools.items()))

    # Collecting the inputs of scaling decisions

    def _facts(self, pool: str, rules: ScalingSettings) -> ScalingFacts:
        snapshot = self.context.snapshot()
        blind = self._ledgers.fault or blocked_reason(snapshot) or self.isolation()
        if not blind and not self._kind(pool):
            blind = f"the pool has no node yet and no kind: set pools.{pool}.kind"
        return ScalingFacts(
            pool=pool,
            rules=rules,
            now=self.context.clock.now(),
            members=members_of(snapshot, pool),
            rate=None if rules.load_per_node is None else self._meters[pool].rate(),
            blind=blind,
            in_charge=self.in_charge(pool),
        )

    def _kind(self, pool: str) -> str:
        """The kind of the pool's nodes, empty while it is not known."""
        nodes = nodes_of(self.context.snapshot(), pool)
        return self.context.settings.pool(pool).kind or next((node.kind for node in nodes), "")

    def _measure(self) -> None:
        snapshot = self.context.snapshot()
        if snapshot.running is None or snapshot.at == self._metered:
            return
        self._metered = snapshot.at
        for pool, meter in self._meters.items():
            meter.add(snapshot.at, counts_of(snapshot, pool))

    # Starting, draining and stopping nodes

    async def _act(self, facts: ScalingFacts, decision: ScalingDecision) -> None:
        """Execute one decision; a failure is recorded in the ledger and retried later."""
        pool = facts.pool
        action = decision.action
        failure = ""
        name = decision.node or own_id(pool, "".join(secrets.choice(_LETTERS) for _ in range(6)))
        decision = replace(decision, node=name)
        self._busy[pool] = f"{_DOING[action]} {name}"
        act = {Action.START: self._start, Action.DRAIN: self._drain, Action.STOP: self._stop}
        try:
            await act[action](facts, decision)
        except NodegateError as error:
            failure = str(error)
        finally:
            self._busy.pop(pool, None)
        ledger = self._ledgers.ledger(pool)
        now = self.context.clock.now()
        text = f"{name} was {_DONE[action]}"
        changes: dict[str, Any] = {"failures": 0, "failure": "", "surplus_since": None}
        if failure:
            text = f"{name}: {action.value} failed: {failure}"
            changes = {"failures": ledger.failures + 1, "failure": text, "acted_at": now}
        elif action is not Action.STOP:
            # Stopping a node starts no new cooldown, because it only completes the removal that its drain began.
            changes |= {"acted_at": now, "acted": text}
        await self._ledgers.save(pool, replace(ledger, **changes))
        self.context.telemetry.count_scaling(pool, action.value, ok=not failure)
        message = f"pool {pool}: {text}"
        if failure:
            _log(logging.ERROR, message, pool, decision)
            event_kind = Kind.SCALING_FAILED
        else:
            _log(logging.INFO, message, pool, decision)
            event_kind = Kind.SCALED
            message += f": {decision.why}"
        happened = event(
            now,
            event_kind,
            f"pool/{pool}",
            message,
            pool=pool,
            node=name,
            action=action.value,
            why=decision.why,
            healthy=decision.healthy,
            wanted=decision.wanted,
        )
        self.context.alerting.emit(happened)

    async def _start(self, facts: ScalingFacts, decision: ScalingDecision) -> None:
        pool = facts.pool
        now = self.context.clock.now()
        new = ManagedNode(id=decision.node, kind=self._kind(pool), started_at=now, at=now)
        own = self._ledgers.ledger(pool).own.get(decision.node, new)
        # Record the node before running the start command, so that a crash cannot leave a started node unrecorded.
        await self._ledgers.save_own(pool, own)
        started = parse_started(await self._call(facts, decision, own))
        if not started.registers_itself:
            await self._declare(pool, own, started)
        now = self.context.clock.now()
        await self._ledgers.save_own(
            pool, replace(own, phase=Phase.RUNNING, at=now, started_at=now, url=started.url or "")
        )

    async def _declare(self, pool: str, own: ManagedNode, started: Started) -> None:
        """Add the new node to the registry. Raises BadDocument if it is invalid, Conflict if its id has another URL."""
        fields = started.model_dump(exclude={"registers_itself", "kind"})
        fields |= {"id": own.id, "pool": pool, "kind": started.kind or own.kind}
        node = new_node(fields, file="the start command's output")
        inventory = await self.context.registry.read()
        other = next((item for item in inventory.nodes if item.id == node.id), None)
        if other is None:
            if fault := conflicts(node, inventory, self.context.settings):
                raise BadDocument([fault])
            await self.context.registry.put(node)
            self.context.wake()
        elif without_final_slash(other.url) != without_final_slash(node.url):
            raise Conflict(f"{node.id} is registered as {other.url}, but was started as {node.url}")

    async def _drain(self, facts: ScalingFacts, decision: ScalingDecision) -> None:
        pool = facts.pool
        inventory = await self.context.registry.read()
        node = next((item for item in inventory.nodes if item.id == decision.node), None)
        own = self._ledgers.ledger(pool).own[decision.node]
        now = self.context.clock.now()
        if node is None:
            await self._ledgers.save_own(pool, replace(own, phase=Phase.GONE, at=now))
            return
        if node.intent is not Intent.REMOVE and node.source not in {Source.FILE, Source.DISCOVERED}:
            await self.context.registry.put(replace(node, intent=Intent.REMOVE))
        await self._ledgers.save_own(pool, replace(own, phase=Phase.DRAINING, at=now))
        self.context.wake()

    async def _stop(self, facts: ScalingFacts, decision: ScalingDecision) -> None:
        ledger = self._ledgers.ledger(facts.pool)
        await self._call(facts, decision, ledger.own[decision.node])
        left = {name: own for name, own in ledger.own.items() if name != decision.node}
        await self._ledgers.save(facts.pool, replace(ledger, own=left))

    async def _call(self, facts: ScalingFacts, decision: ScalingDecision, own: ManagedNode) -> bytes:
        rules = facts.rules
        action = decision.action
        document = request_document(facts, decision, action=action, node=own.id, kind=own.kind, url=own.url)
        return await call(
            rules.start if action is Action.START else rules.stop,
            environ=environment(document, self.environ()),
            stdin=json.dumps(document).encode() + b"\n",
            timeout=rules.timeout,
            limit=MAX_OUTPUT_BYTES,
            directory=self.context.directory,
        )

    async def _log_dry_run(self, facts: ScalingFacts, decision: ScalingDecision) -> None:
        """Log a dry run once for each new decision, not every second."""
        new = (decision.action, decision.node, decision.why)
        if self._logged.get(facts.pool) != new:
            text = f"pool {facts.pool}: dry run: would {decision.action.value} a node"
            _log(logging.INFO, text, facts.pool, decision)
        self._logged[facts.pool] = new

    # Describing the scaling state for the admin API

    def _row(self, pool: str, rules: ScalingSettings) -> ScalingRow:
        facts = self._facts(pool, rules)
        ledger = self._ledgers.ledger(pool)
        decision = decide(facts, ledger)
        rate = self._meters[pool].rate()
        own = tuple(
            OwnNode(
                id=own.id, url=own.url or None, phase=own.phase.value, since=iso(own.at), joined=own.joined
            )
            for own in ledger.own.values()
        )
        return ScalingRow(
            pool=pool,
            size=rules.size,
            max_started=rules.max_started,
            dry_run=rules.dry_run,
            own=own,
            wanted=decision.wanted,
            healthy=decision.healthy,
            starting=decision.starting,
            broken=decision.broken,
            action=decision.action.value,
            node=decision.node or None,
            why=decision.why,
            rate=None if rate is None else round(rate, 2),
            busy=self._busy.get(pool),
            last=ledger.acted or None,
            last_at=iso(ledger.acted_at),
            failures=ledger.failures,
            failure=ledger.failure or None,
            next=self._next_request(facts, ledger),
        )

    def _next_request(self, facts: ScalingFacts, ledger: Ledger) -> NextRequest | None:
        """The command that would run next, ignoring the cooldown; None if there is nothing to do."""
        rules = facts.rules
        decision = decide(facts, replace(ledger, acted_at=None, failures=0))
        if decision.action is Action.NOTHING:
            return None
        name = decision.node or own_id(facts.pool, "xxxxxx")
        action = Action.START if decision.action is Action.START else Action.STOP
        if own := ledger.own.get(name):
            kind = own.kind
            url = own.url
        else:
            kind = self._kind(facts.pool)
            url = ""
        document = request_document(facts, decision, action=action, node=name, kind=kind, url=url)
        return NextRequest(
            after="its drain" if decision.action is Action.DRAIN else None,
            command=rules.start if action is Action.START else rules.stop,
            environment=environment(document, {}),
            stdin=document,
        )


_DOING = {Action.START: "starting", Action.DRAIN: "draining", Action.STOP: "stopping"}
_DONE = {Action.START: "started", Action.DRAIN: "asked to drain", Action.STOP: "stopped"}


def _log(level: int, text: str, pool: str, decision: ScalingDecision) -> None:
    record(
        log,
        level,
        LogEvent.SCALING,
        text,
        pool=pool,
        node=decision.node or None,
        action=decision.action.value,
        why=decision.why,
    )
