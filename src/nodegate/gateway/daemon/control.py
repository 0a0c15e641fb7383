"""The pass: updates HAProxy from the registry and the latest probes. Level-triggered and idempotent.

Each pass starts again from all facts, so that the next one finds and repeats what a failed one has left undone."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from time import process_time

from nodegate.common.errors import NodegateError, NotFound, Refused, Unavailable
from nodegate.common.model import (
    Failure,
    Instant,
    Intent,
    Inventory,
    Judgement,
    Observation,
    Running,
    Seconds,
    Snapshot,
    Source,
    Status,
)
from nodegate.context import GatewayContext
from nodegate.core.facts import PassFacts
from nodegate.core.health import judge, resumed
from nodegate.core.health.memory import with_memory_rules
from nodegate.core.planner.diff import applied
from nodegate.core.planner.features import heights_of_pools
from nodegate.core.planner.lanes import main_lane
from nodegate.core.planner.sharing import share_out
from nodegate.core.planner.steps import placed, plan_changes
from nodegate.core.planner.tiers import Crowding, crowding
from nodegate.gateway.daemon.chains import ChainMemory
from nodegate.gateway.daemon.policies import Policies
from nodegate.gateway.daemon.pools import (
    criteria_of_pools,
    longest_interval,
    observation_ages,
    pools_of,
    pools_with_affinity,
    seen_pools,
)
from nodegate.gateway.daemon.quotas import Quotas
from nodegate.gateway.daemon.shapes import Shapes
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.static_config import Shape
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.monitoring.telemetry.logs import LogEvent, log_pass, record
from nodegate.nodes.consul.budget import Budget
from nodegate.nodes.kinds import adapters
from nodegate.nodes.probe.target import upstreams_of
from nodegate.nodes.probe.worker import Prober
from nodegate.nodes.registry.records.pools import of_one_kind

log = logging.getLogger("nodegate.daemon")

PASS_EVERY = 1.0
"""Seconds between passes without changes; servers that HAProxy itself has marked down are noticed within that time."""
SHARE = 0.25
"""Share of CPU time that passes may take in the long run, so that thousands of changing nodes cost a quarter of a core at
most. After quiet times several passes may follow each other without a pause, as a new node needs them."""
SHORTEST_REST = 0.05
LONGEST_REST = Seconds(2.0)
"""Longest pause after a pass, however long it took."""
REREAD_EVERY = 5.0
"""Seconds between reads of an unchanged registry: they prove that it is still readable."""
RETRY_REGISTRY = 1.0


@dataclass(eq=False, kw_only=True)
class Control:
    """Runs the passes. `snapshot` is the daemon's current state, which all other parts read.

    `on_snapshot` gets every new one, and must be quick. `cached_inventory` is the inventory of an earlier run, None if there
    is none.
    `sharing` says what other gateways have in common with this one, `storage_faults` what the disk does not take."""

    context: GatewayContext
    driver: HaproxyDriver
    policies: Policies
    quotas: Quotas
    chains: ChainMemory
    sharing: Callable[[], Sharing] = Sharing
    on_snapshot: Callable[[Snapshot], None] = lambda snapshot: None
    cached_inventory: Callable[[], Inventory | None] = lambda: None
    storage_faults: Callable[[], tuple[str, ...]] = lambda: ()

    def __post_init__(self) -> None:
        self._settings, self._clock = self.context.settings, self.context.clock
        self._wake = asyncio.Event()
        self.wake = self._wake.set  # requests a pass now instead of waiting for the next regular one
        self._outcomes: dict[str, bool] = {}
        self._judged = Judgement()
        self._standing: dict[str, tuple[Status, Instant]] = {}
        self._kinds: dict[str, str] = {}
        self._pool_kinds: dict[str, str] = {}
        self._shapes = Shapes(self._settings, self.driver, self.policies)
        self._crowding: dict[str, Crowding] = {}
        self._started_at = self._asks_since = self._clock.now()
        self.prober = Prober(
            self._settings.probe, self._clock, self._observed, upstreams=upstreams_of(self._settings),
            longest=longest_interval(self._settings),
        )  # fmt: skip
        self.snapshot = self._published = Snapshot(at=self._started_at, started_at=self._started_at)

    def resume(self, standing: Mapping[str, tuple[Status, Instant]]) -> None:
        """Say which status nodes had before nodegate was started, and since when."""
        self._standing = dict(standing)

    def haproxy_hangs(self, message: str) -> None:
        """Publish at once that HAProxy hangs, and request the pass that restarts it."""
        self.snapshot = replace(self.snapshot, haproxy_error=message)
        self._publish()
        self.wake()

    async def read_registry(self) -> None:
        """The first read, before anything starts; if it fails, the cached inventory. Raises as `Registry.read`
        without one."""
        try:
            self._registry_read(await self.context.registry.read())
        except (Unavailable, Refused) as error:
            if (cached_inventory := self.cached_inventory()) is None:
                raise
            self._registry_read(cached_inventory)
            self.snapshot = replace(self.snapshot, registry_error=str(error))

    def shape(self) -> Shape:
        """HAProxy's configuration for the present pools."""
        inventory = self.snapshot.inventory or Inventory(nodes=(), index=0, read_at=self._started_at)
        return self._shapes.wanted(share_out(inventory, self.snapshot.judgement), self.sharing())

    async def watch_registry(self) -> None:
        """Keep the inventory current, for ever. While the registry cannot be read, the last inventory stays in use."""
        registry = self.context.registry
        while True:
            try:
                inventory = await registry.read()
                self._registry_read(inventory)
                async with asyncio.timeout(REREAD_EVERY):
                    await registry.changed(inventory.index)
            except TimeoutError:
                continue
            except NodegateError as error:
                self.snapshot = replace(self.snapshot, registry_error=str(error))
                await asyncio.sleep(RETRY_REGISTRY)

    async def pass_forever(self) -> None:
        """One pass after the other, for ever: at once after a change, else every `PASS_EVERY` seconds."""
        clock, budget = self._clock, Budget(share=SHARE, longest=LONGEST_REST)
        if not self.snapshot.ready:
            self._asks_since = clock.now()  # HAProxy's start before this may have taken long
        while True:
            self._wake.clear()
            used = process_time()
            await self.one_pass()
            budget.spend(Seconds(process_time() - used), clock.now())
            await asyncio.sleep(max(SHORTEST_REST, budget.rest(clock.now())))
            try:
                async with asyncio.timeout(PASS_EVERY):
                    await self._wake.wait()
            except TimeoutError:
                continue

    async def one_pass(self) -> None:
        """Judge, plan, apply, publish. Failures of HAProxy end up in the snapshot, not in an exception."""
        before = self.snapshot
        if before.inventory is None:
            self._publish()
            return
        facts = self._judge(before.inventory, before.judgement)
        await self.chains.save()  # before a node of a newly elected chain serves
        known = replace(before, at=facts.now, observations=facts.observations, judgement=facts.judgement)
        try:
            after = await self._act(known, facts)
        except NodegateError as error:
            after = replace(known, haproxy_error=str(error))
        duration = Seconds(self._clock.now() - facts.now)
        self.snapshot = replace(
            after, passes=before.passes + 1, pass_duration=duration, registry_error=self.snapshot.registry_error,
            inventory=self.snapshot.inventory, storage_faults=self.storage_faults(),
            ready=before.ready or (after.haproxy_error is None and self._all_asked(after, facts.inventory)),
        )  # fmt: skip
        self.context.telemetry.in_flight.set(self.prober.stats().in_flight)
        for lateness in self.prober.take_lateness():
            self.context.telemetry.lateness.observe(max(0.0, lateness))
        self.context.telemetry.record_pass(self._published, self.snapshot)
        self._publish()
        if after.plan.changes and after.plan.changes != before.plan.changes:
            self.wake()  # the next pass reads the result of the changes, which a caller may be waiting for

    def _judge(self, inventory: Inventory, before: Judgement) -> PassFacts:
        """What is known now, with what the probes say of the nodes. `before` is what the last pass thought of them."""
        settings, kinds = self._settings, pools_of(self._settings, inventory)
        facts = PassFacts(
            now=self._clock.now(), settings=settings, inventory=inventory, judgement=self._judged,
            observations=self.prober.observations, criteria=criteria_of_pools(settings, inventory),
            ages=observation_ages(inventory, self.prober.resting, settings),
            affine=pools_with_affinity(settings, inventory),
            chains=self.chains.recall(kinds), may_elect=self.chains.peers() is not None,
        )  # fmt: skip
        facts = judge(facts)
        self.chains.learn(facts, kinds)
        if self._standing:
            facts = replace(facts, judgement=resumed(facts.judgement, self._standing))
            verdicts = facts.judgement.verdicts
            asked = {name for name, verdict in verdicts.items() if verdict.observed_at is not None}
            self._standing = {name: each for name, each in self._standing.items() if name not in asked}
        self._judged = facts.judgement
        return with_memory_rules(facts, before.verdicts)

    async def _act(self, known: Snapshot, facts: PassFacts) -> Snapshot:
        """The half of a pass that speaks to HAProxy. Raises NodegateError when HAProxy cannot be reached."""
        driver, running = self.driver, await self._running()
        for (_, name), server in running.routing.servers.items():
            if server.marked_down:
                self.prober.probe_soon(name)
        granted = await self.quotas.look(facts.inventory, running, facts.now)
        self.prober.rest(granted.rests.keys())
        facts = replace(facts, running=running.routing, main=main_lane(running.routing), granted=granted)
        self._crowding = crowding(self._crowding, facts)
        facts = placed(facts, self._crowding)
        shared = share_out(facts.inventory, facts.judgement)
        shape = self._shapes.wanted(shared, self.sharing(), running.routing)
        facts = replace(facts, inventory=shared.inventory)
        plan = plan_changes(facts, shape)
        outcome = applied(running.routing, plan.changes)
        refused = await driver.apply(plan, outcome, shape)
        websockets = await driver.streams.run(outcome, facts.judgement, facts.now)
        await driver.set_heights(heights_of_pools(facts, shape.lanes, outcome))
        await driver.set_pools(seen_pools(facts))
        if self.snapshot.registry_error is None:
            await self._forget_removed(facts)
        return replace(
            known, judgement=facts.judgement, plan=plan, running=running, websockets=websockets,
            usage=granted.usage, refused=refused, haproxy_error=None,
        )  # fmt: skip

    async def _running(self) -> Running:
        """HAProxy's current routing; if HAProxy has died, it is restarted first."""
        try:
            return await self.driver.running()
        except Unavailable:
            if message := await self.driver.ensure():
                record(log, logging.WARNING, LogEvent.HAPROXY, message)
                self.context.telemetry.haproxy_starts.inc()
                self.context.alerting.emit(
                    event(self._clock.now(), Kind.HAPROXY_RESTARTED, "haproxy", message)
                )
            return await self.driver.running()

    def _publish(self) -> None:
        log_pass(self._published, self.snapshot)
        self._published = self.snapshot
        self.on_snapshot(self.snapshot)

    async def _forget_removed(self, facts: PassFacts) -> None:
        """Delete the records of removed nodes that no longer serve requests."""
        serving = {name for _, name in facts.running.servers}
        for node in facts.inventory.nodes:
            if node.intent is Intent.REMOVE and node.id not in serving and node.source is Source.REGISTRY:
                try:
                    await self.context.registry.delete(node.id, node.version)
                except NotFound:
                    continue
                except NodegateError as error:
                    log.info("%s cannot be forgotten yet: %s", node.id, error)
                else:
                    log.info("%s is removed", node.id)

    def _registry_read(self, inventory: Inventory) -> None:
        before = self.snapshot
        inventory, self._pool_kinds = of_one_kind(inventory, self._settings, self._pool_kinds, adapters())
        for fault in inventory.faults:
            if before.inventory is None or fault not in before.inventory.faults:
                log.warning("registry: %s", fault)
        changed = before.inventory is None or before.inventory.nodes != inventory.nodes
        self.snapshot = replace(before, inventory=inventory, registry_error=None)
        if changed:
            forgotten = self.prober.update(inventory)
            if forgotten:
                # Verdicts on a node's former address say nothing about the new one.
                verdicts = {name: one for name, one in self._judged.verdicts.items() if name not in forgotten}
                self._judged = replace(self._judged, verdicts=verdicts)
            self._kinds = {node.id: node.kind for node in inventory.nodes}
            self._shapes.learn(inventory.nodes)
            self._outcomes = {name: good for name, good in self._outcomes.items() if name in self._kinds}
        if before.inventory is None or not only_adds(before.inventory, inventory):
            self.wake()

    def _observed(self, observation: Observation) -> None:
        """Request a pass when a node's probes begin to fail or succeed, or while its verdict says something else."""
        self.quotas.observed(observation)
        self.context.telemetry.record_probe(observation, self._kinds.get(observation.node_id, "unknown"))
        good = not isinstance(observation.outcome, Failure)
        verdict = self.snapshot.judgement.verdicts.get(observation.node_id)
        settled = {Status.UP, Status.DEGRADED} if good else {Status.DOWN}
        if (
            self._outcomes.get(observation.node_id) is not good
            or verdict is None
            or verdict.status not in settled
        ):
            self._outcomes[observation.node_id] = good
            self.wake()

    def _all_asked(self, snapshot: Snapshot, inventory: Inventory) -> bool:
        """Whether the first round of probes has ended; before that, "no healthy node" only means "not probed yet"."""
        if not inventory.nodes and any(source.read_at is None for source in inventory.sources):
            # Others may serve: a new gateway must not take their clients before it knows its nodes.
            return False
        probe = self._settings.probe
        patience = self._asks_since + probe.interval + probe.timeout
        return snapshot.at > patience or all(node.id in snapshot.observations for node in inventory.nodes)


def only_adds(before: Inventory, after: Inventory) -> bool:
    """Whether the only changes are new nodes, or there are none. New nodes need no pass yet: they are probed first, and
    their first answer requests the pass that adds them."""
    present = {node.id: node for node in after.nodes}
    if after.routes != before.routes:
        return False
    return all((now := present.get(node.id)) is node or now == node for node in before.nodes)
