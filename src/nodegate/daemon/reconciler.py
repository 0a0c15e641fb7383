"""The reconciler: updates HAProxy from the registry and the latest probes. Level-triggered and idempotent.

Each reconciliation starts from the full current state, so it finishes whatever a failed one left undone."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from time import process_time

from nodegate.base.memo import CallMemo, Memo, trim_fleet_caches
from nodegate.base.net.backoff import MAX_WAIT, Throttled
from nodegate.base.pace import IDLE_INTERVAL, wait_at_most
from nodegate.components import GatewayContext
from nodegate.daemon.config_builder import DesiredConfigBuilder
from nodegate.daemon.consensus import ConsensusChecker
from nodegate.daemon.first_probes import probe_once
from nodegate.daemon.histories import HistoryMemory
from nodegate.daemon.policies import Policies
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.daemon.pools import (
    criteria_of_pools,
    max_probe_interval,
    observation_ages,
    pools_of,
    pools_with_affinity,
    seen_pools,
    with_primary_chains,
)
from nodegate.daemon.quotas import Quotas
from nodegate.daemon.relay_control.cache_service import CacheService
from nodegate.daemon.relay_control.members import MembersPublisher
from nodegate.errors import NodegateError, NotFound, Refused, Unavailable
from nodegate.haproxy.config.caching.generations import cacheable_of
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.preferences import preference_entries
from nodegate.health.activity import Activity
from nodegate.health.evaluation import evaluate_health, restore_since, with_latest_since
from nodegate.health.facts import ReconcileFacts
from nodegate.health.outliers import Ejection, with_ejections
from nodegate.health.overrides import with_overrides
from nodegate.kinds import adapters
from nodegate.model import (
    Failure,
    FleetHealth,
    Instant,
    Inventory,
    Observation,
    Running,
    Seconds,
    Snapshot,
    Source,
    Status,
)
from nodegate.model.call_stats import CallStats, Rescues
from nodegate.model.companions import companion_name
from nodegate.model.standby import idle_providers
from nodegate.model.suspensions import Suspension
from nodegate.model.validators import NodeRegistrations
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.monitoring.telemetry.logs import LogEvent, log_reconciliation, record
from nodegate.nodes.consul.budget import CpuBudget
from nodegate.nodes.probe.target import upstreams_of
from nodegate.nodes.probe.worker import Prober
from nodegate.nodes.records.companions import with_companions
from nodegate.nodes.records.pools import enforce_pool_kinds, without_reserved_pools
from nodegate.planner.diff import applied
from nodegate.planner.features import heights_of_pools
from nodegate.planner.holdings import holdings_of_pools, readings_of_pools
from nodegate.planner.lanes import main_lane
from nodegate.planner.latency import Slowness, update_slowness
from nodegate.planner.nearness import NearnessByTier, distant_nodes, update_nearness, with_near_nodes
from nodegate.planner.node_heights import node_heights
from nodegate.planner.plan import Settled
from nodegate.planner.preferences import Standings, losses_of, strains_of
from nodegate.planner.sharing import assign_route_pools
from nodegate.planner.shortfalls import shortfalls_of_pools
from nodegate.planner.steps import assign_roles, plan_changes
from nodegate.planner.tiers import Overflow, update_overflow
from nodegate.ports import clock_error
from nodegate.trust.doubts import AuditDoubts, with_audit_doubts

log = logging.getLogger("nodegate.daemon")

RECONCILE_INTERVAL = 1.0
"""Seconds between reconciliations without a change; servers that HAProxy itself marked down are noticed within this time."""
RECONCILE_INTERVAL_PER_NODE = 0.0003
MAX_RECONCILE_INTERVAL = 3.0
"""The upper limit, in seconds, to which the interval between periodic reconciliations grows with the number of nodes.
It grows so that periodic runs do not use up the CPU budget and delay real changes."""
MAX_CPU_SHARE = 0.25
"""The fraction of one core that reconciliation may use in the long run, even with thousands of changing nodes. After a
quiet period, several reconciliations may run back to back, which puts a new node into service quickly."""
MIN_SLEEP = 0.05
MAX_SLEEP = Seconds(2.0)
"""Maximum sleep after a reconciliation, however long it took."""
REREAD_INTERVAL = 5.0
"""Seconds between reads of an unchanged registry, which prove that it is still readable."""
REGISTRY_RETRY_INTERVAL = 1.0


@dataclass(eq=False, kw_only=True)
class Reconciler:
    """Runs the reconciliation loop. `snapshot` is the daemon's current state, which all other parts read.

    Callbacks:

    - `on_snapshot` receives each new snapshot, and must be fast.
    - `cached_inventory` returns the registry's last known nodes plus the currently discovered ones, or None.
    - `sharing` returns HAProxy's settings for other gateways.
    - `storage_faults` returns the current errors in writing to disk."""

    context: GatewayContext
    driver: HaproxyDriver
    policies: Policies
    quotas: Quotas
    chains: ChainMemory
    histories: HistoryMemory
    cache: CacheService
    members: MembersPublisher
    sharing: Callable[[], Sharing] = Sharing
    on_snapshot: Callable[[Snapshot], None] = lambda snapshot: None
    cached_inventory: Callable[[], Inventory | None] = lambda: None
    storage_faults: Callable[[], tuple[str, ...]] = lambda: ()
    ejections: Callable[[], Mapping[str, Ejection]] = dict
    standings: Callable[[], Standings] = dict
    call_stats: Callable[[], CallStats] = dict
    rescues: Callable[[], Rescues] = Rescues
    validator_registrations: Callable[[], Mapping[str, NodeRegistrations]] = dict
    suspensions: Callable[[], Mapping[str, Suspension]] = dict
    audit_doubts: Callable[[], Mapping[str, AuditDoubts]] = dict
    awaits_cluster: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self._settings = self.context.settings
        self._clock = self.context.clock
        self._wake = asyncio.Event()
        self.wake = self._wake.set  # requests an immediate reconciliation
        self._outcomes: dict[str, bool] = {}
        self._evaluated = FleetHealth()
        self._restored_statuses: dict[str, tuple[Status, Instant]] = {}
        self._kinds: dict[str, str] = {}
        self._pool_kinds: dict[str, str] = {}
        self._memo: CallMemo = Memo()
        self._config_builder = DesiredConfigBuilder(self._settings, self.driver, self.policies, self._memo)
        self._crowding: dict[str, Overflow] = {}
        self._slowness: dict[str, Slowness] = {}
        self._nearness: NearnessByTier = {}
        self._settled: Settled = {}
        self._activity = Activity()
        self.heartbeats = 0  # grows while the loop is working, also if it finds nothing to reconcile
        self._started_at = self._probing_since = self._clock.now()
        self.prober = Prober(
            self._settings.probe,
            self._clock,
            self._on_observation,
            upstreams=upstreams_of(self._settings),
            max_interval=max_probe_interval(self._settings),
        )
        self.consensus = ConsensusChecker(
            self.context, subject=self.prober.subject, count_calls=self.quotas.count_calls, wake=self.wake
        )
        self.snapshot = self._published = Snapshot(at=self._started_at, started_at=self._started_at)

    def resume(self, statuses: Mapping[str, tuple[Status, Instant]]) -> None:
        """Restore the nodes' `statuses` from before the daemon's restart, each with the time since which the node has
        had it."""
        self._restored_statuses = dict(statuses)

    async def inherit(self, previous: Reconciler) -> None:
        """After a reload of the settings, take over the health of unchanged nodes from the `previous` reconciler. New
        and changed nodes are probed once first, so that they do not replace working nodes untested."""
        old = previous.snapshot
        before = {node.id: node for node in previous.snapshot.nodes}
        same = {node.id: node.pool for node in self.snapshot.nodes if before.get(node.id) == node}
        for name in same.keys() & old.observations.keys():
            self.prober.add_observation(old.observations[name])
        health = previous._evaluated
        pools = set(same.values())
        self._evaluated = replace(
            health,
            nodes={name: each for name, each in health.nodes.items() if name in same},
            pools={name: each for name, each in health.pools.items() if name in pools},
        )
        self.consensus.inherit(previous.consensus, same)
        self._crowding = previous._crowding
        self._nearness = previous._nearness
        self._started_at = old.started_at
        self._slowness = {name: each for name, each in previous._slowness.items() if name in same}
        self.snapshot = self._published = replace(
            old, inventory=self.snapshot.inventory, registry_error=self.snapshot.registry_error
        )
        await probe_once(
            self.prober, {node.id for node in self.snapshot.nodes} - same.keys(), self._settings.probe
        )

    def haproxy_hangs(self, message: str) -> None:
        """Publish immediately that HAProxy hangs, and request the reconciliation that restarts it."""
        self.snapshot = replace(self.snapshot, haproxy_error=message)
        self._publish()
        self.wake()

    async def read_registry(self) -> None:
        """Read the registry at startup, or else use the cached list of nodes. If there is no cache, wait while the
        registry is rate-limiting requests, and pass on any other error."""
        while True:
            try:
                self._on_inventory(await self.context.registry.read())
                return
            except (Unavailable, Refused) as error:
                if (cached_inventory := self.cached_inventory()) is not None:
                    self._on_inventory(cached_inventory)
                    self.snapshot = replace(self.snapshot, registry_error=str(error))
                    return
                if not isinstance(error, Throttled):
                    raise
                log.warning("waiting for the registry: %s", error)
                await asyncio.sleep(max(REGISTRY_RETRY_INTERVAL, min(error.retry_after, MAX_WAIT)))

    def static_config(self) -> StaticConfig:
        inventory = self.snapshot.inventory or Inventory(nodes=(), index=0, read_at=self._started_at)
        return self._config_builder.desired(
            assign_route_pools(inventory, self.snapshot.health, self._memo), self.sharing()
        )

    async def watch_registry(self) -> None:
        """Keep the inventory current until cancelled. While the registry is unreadable, the last one stays in use."""
        registry = self.context.registry
        while True:
            try:
                inventory = await registry.read()
                self._on_inventory(inventory)
                async with asyncio.timeout(REREAD_INTERVAL):
                    await registry.changed(inventory.index)
            except TimeoutError:
                continue
            except NodegateError as error:
                if (inventory_with_sources := self.cached_inventory()) is not None:
                    self._on_inventory(inventory_with_sources)
                self.snapshot = replace(self.snapshot, registry_error=str(error))
                await asyncio.sleep(REGISTRY_RETRY_INTERVAL)

    async def reconcile_forever(self) -> None:
        """Reconcile until cancelled: immediately after a change, otherwise at intervals."""
        clock = self._clock
        budget = CpuBudget(share=MAX_CPU_SHARE, max_delay=MAX_SLEEP)
        if not self.snapshot.ready:
            self._probing_since = clock.now()  # starting HAProxy may have taken a long time
        while True:
            self._wake.clear()
            used = process_time()
            await self.reconcile()
            budget.spend(Seconds(process_time() - used), clock.now())
            await asyncio.sleep(max(MIN_SLEEP, budget.delay(clock.now())))
            await self._until_due()

    async def _until_due(self) -> None:
        """Wait until the next reconciliation is requested or due. An idle gateway skips most periodic reconciliations,
        unless new client requests have arrived."""
        stretched = min(MAX_RECONCILE_INTERVAL, RECONCILE_INTERVAL_PER_NODE * len(self.snapshot.nodes))
        interval = max(RECONCILE_INTERVAL, stretched)
        idle_until = self._clock.now() + IDLE_INTERVAL - interval
        while True:
            self.heartbeats += 1
            if await wait_at_most(interval, self._wake.wait()):
                return
            if not self.context.pace.is_idle or self._clock.now() >= idle_until or await self._has_requests():
                return

    async def _has_requests(self) -> bool:
        """Whether HAProxy has received a client request since the last reconciliation. True if that is unknown."""
        try:
            running = self.snapshot.running
            return running is None or await self.driver.count_requests() != running.requests
        except NodegateError:
            return True

    async def reconcile(self) -> None:
        """Run one reconciliation: evaluate the nodes' health, plan and apply the changes to HAProxy, and publish a new
        snapshot. HAProxy's errors are recorded in the snapshot, not raised."""
        before = replace(self.snapshot, awaits_cluster=self.awaits_cluster())
        if before.inventory is None:
            self._publish()
            return
        facts = with_ejections(self._evaluate(before.inventory, before.health), self.ejections())
        facts = with_latest_since(facts, before.health.nodes)
        # Save a pool's newly determined chain before any node serves it, so that a restart cannot choose another.
        await self.chains.save()
        known = replace(
            before,
            at=facts.now,
            clock_error=facts.clock_error,
            observations=facts.observations,
            health=facts.health,
        )
        try:
            after = await self._apply(known, facts)
        except NodegateError as error:
            after = replace(known, haproxy_error=str(error))
        duration = Seconds(self._clock.now() - facts.now)
        self.snapshot = replace(
            after,
            passes=before.passes + 1,
            pass_duration=duration,
            registry_error=self.snapshot.registry_error,
            inventory=self.snapshot.inventory,
            storage_faults=self.storage_faults(),
            calls=self.call_stats(),
            rescues=self.rescues(),
            validator_registrations=self.validator_registrations(),
            suspensions=self.suspensions(),
            ready=before.ready or (after.haproxy_error is None and self._all_probed(after, facts.inventory)),
        )
        is_settled = after.haproxy_error is None and not after.plan.changes
        self.context.pace.set_idle(is_idle=is_settled and self._activity.is_idle)
        self.context.telemetry.in_flight.set(self.prober.stats().in_flight)
        for lateness in self.prober.take_lateness():
            self.context.telemetry.lateness.observe(max(0.0, lateness))
        self.context.telemetry.record_reconciliation(self._published, self.snapshot)
        self._publish()
        if after.plan.changes and after.plan.changes != before.plan.changes:
            self.wake()  # read back the result of the changes; a caller may be waiting for it

    def _evaluate(self, inventory: Inventory, before: FleetHealth) -> ReconcileFacts:
        """Collect the facts and evaluate node health. `before` is the previous reconciliation's result."""
        settings = self._settings
        kinds = self._memo.call(pools_of, settings, inventory)
        facts = ReconcileFacts(
            now=self._clock.now(),
            clock_error=clock_error(self._clock),
            settings=settings,
            inventory=inventory,
            health=self._evaluated,
            observations=self.prober.observations,
            criteria=with_primary_chains(criteria_of_pools(settings, kinds), settings, self._evaluated.pools),
            ages=self._memo.call(observation_ages, inventory, frozenset(self.prober.throttled), settings),
            affine=pools_with_affinity(settings, kinds),
            memo=self._memo,
            chains=self.chains.recall(kinds),
            distant=distant_nodes(self._nearness),
            may_elect=self.chains.peers() is not None,
        )
        facts = evaluate_health(self.histories.with_lags(facts))
        self.chains.learn(facts, kinds)
        if self._restored_statuses:
            facts = replace(facts, health=restore_since(facts.health, self._restored_statuses))
            health_by_node = facts.health.nodes
            probed = {name for name, health in health_by_node.items() if health.observed_at is not None}
            self._restored_statuses = {
                name: each for name, each in self._restored_statuses.items() if name not in probed
            }
        self._evaluated = facts.health
        self._recheck_failures(facts)
        facts = self.consensus.apply(facts, self._activity.with_clients)
        facts = self.cache.with_verdicts(facts)
        facts = with_audit_doubts(facts, self.audit_doubts())
        return with_overrides(facts, before.nodes)

    def _recheck_failures(self, facts: ReconcileFacts) -> None:
        """In a large fleet, schedule an early probe of each node that is still healthy although its last probe failed.
        Only the failures already counted in `facts` qualify, because a new probe result would overwrite an uncounted
        one."""
        for name in [name for name, good in self._outcomes.items() if not good]:
            health = facts.health.nodes.get(name)
            observation = facts.observations.get(name)
            if (
                health
                and observation
                and health.status.is_healthy
                and isinstance(observation.outcome, Failure)
            ):
                self.prober.recheck(observation)

    async def _apply(self, known: Snapshot, facts: ReconcileFacts) -> Snapshot:
        """Plan and apply the changes to HAProxy. Raises NodegateError if HAProxy is unreachable."""
        driver = self.driver
        running = await self._running()
        for server in running.routing.servers.values():
            if server.marked_down:
                self.prober.probe_soon(server.name)
        trim_fleet_caches(max(len(running.routing.servers), len(facts.inventory.nodes)))
        granted = await self.quotas.update(facts.index, running, Instant(facts.now - facts.clock_error))
        self.prober.set_throttled(granted.cooldowns.keys())
        main = main_lane(running.routing, self._memo)
        facts = replace(facts, running=running.routing, main=main, granted=granted)
        self._crowding = update_overflow(self._crowding, facts)
        self._slowness = update_slowness(self._slowness, facts, running.votes)
        facts = assign_roles(facts, self._crowding, self._slowness)
        self._nearness = update_nearness(self._nearness, facts)
        facts = with_near_nodes(facts, self._nearness)
        self._pace_checks(facts, running)
        shared = assign_route_pools(facts.inventory, facts.health, self._memo)
        static_config = self._config_builder.desired(shared, self.sharing(), running.routing)
        nodes = () if known.awaits_cluster else shared.inventory.nodes
        facts = replace(facts, inventory=replace(shared.inventory, nodes=nodes))
        facts = replace(facts, stored_readings=self.histories.recall(facts))
        plan, self._settled = plan_changes(facts, static_config, self._settled)
        outcome = applied(running.routing, plan.changes)
        # Compute the nodes' readings for the planned outcome. The planner's own ranking cannot be reused, because it
        # predates the safety checks that decide which nodes stay up.
        readings = readings_of_pools(facts, static_config.lanes, outcome)
        holdings = holdings_of_pools(facts, readings, outcome)
        await self.members.publish(facts, outcome, holdings)
        refused = await driver.apply(plan, outcome, static_config)
        trust = {name: view.trust for name, view in facts.health.pools.items()}
        await driver.set_trust(trust, outcome)
        lost_preferences = losses_of(self.standings())
        strains = strains_of(self.standings(), trust)
        await driver.set_preferences(
            preference_entries(lost_preferences, strains, outcome, facts.clock_error)
        )
        websockets = await driver.streams.run(outcome, facts.health, static_config, facts.now)
        heights = heights_of_pools(facts, static_config.lanes, outcome, readings)
        await driver.set_heights(await self.cache.update(facts, heights))
        await driver.set_node_heights(node_heights(facts, static_config.lanes, outcome))
        await driver.set_pools(seen_pools(facts), cacheable_of(facts.inventory.nodes, facts.health))
        await self.histories.save(facts, static_config.lanes, outcome)
        if self.snapshot.registry_error is None:
            await self._forget_removed(facts)
        return replace(
            known,
            health=facts.health,
            plan=plan,
            running=running,
            websockets=websockets,
            lost_preferences=lost_preferences,
            shortfalls=shortfalls_of_pools(facts, static_config.lanes, outcome, heights, readings, holdings),
            usage=granted.usage,
            usage_rates=granted.rates,
            refused=refused,
            missing_guarantees=static_config.missing_guarantees,
            haproxy_error=None,
        )

    def _pace_checks(self, facts: ReconcileFacts, running: Running) -> None:
        """Reduce the probes and comparisons of pools without traffic, and of providers' nodes that are on standby."""
        self._activity = self._activity.after(facts, running, self.consensus.unsettled_pools())
        self.prober.idle_pools = self.consensus.idle_pools = self._activity.idle_pools
        pools = [facts.index.pools[name] for name in {node.pool for node in facts.index.backups}]
        idle = [node for pool in pools for node in idle_providers(pool, facts.health.nodes)]
        self.prober.set_idle_providers(node.id for node in idle)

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
        log_reconciliation(self._published, self.snapshot)
        self._published = self.snapshot
        self.on_snapshot(self.snapshot)

    async def _forget_removed(self, facts: ReconcileFacts) -> None:
        if not facts.index.leaving:
            return
        serving = {name for _, name in facts.running.servers}
        busy = serving & {node.id for node in facts.index.leaving if node.source is Source.COMPANION}
        for node in facts.index.leaving:
            is_idle = node.id not in serving and companion_name(node.id) not in busy
            if is_idle and node.source is Source.REGISTRY:
                try:
                    await self.context.registry.delete(node.id, node.version)
                except NotFound:
                    continue
                except NodegateError as error:
                    log.info("%s cannot be forgotten yet: %s", node.id, error)
                else:
                    log.info("%s is removed", node.id)

    def _on_inventory(self, inventory: Inventory) -> None:
        before = self.snapshot
        inventory = with_companions(without_reserved_pools(inventory, self._settings), self._settings)
        inventory, self._pool_kinds = enforce_pool_kinds(
            inventory, self._settings, self._pool_kinds, adapters()
        )
        for fault in inventory.faults:
            if before.inventory is None or fault not in before.inventory.faults:
                log.warning("registry: %s", fault)
        changed = before.inventory is None or before.inventory.nodes != inventory.nodes
        self.snapshot = replace(before, inventory=inventory, registry_error=None)
        if changed:
            forgotten = self.prober.update(inventory)
            if forgotten:
                self.consensus.forget(forgotten)
                # Health results for a node's previous address do not apply to the new one.
                health_by_node = {
                    name: one for name, one in self._evaluated.nodes.items() if name not in forgotten
                }
                self._evaluated = replace(self._evaluated, nodes=health_by_node)
            self._kinds = {node.id: node.kind for node in inventory.nodes}
            self._config_builder.learn(inventory.nodes)
            self._outcomes = {name: good for name, good in self._outcomes.items() if name in self._kinds}
        if before.inventory is None or not only_adds(before.inventory, inventory):
            self.wake()

    def _on_observation(self, observation: Observation) -> None:
        """Request a reconciliation when a node's probes start failing or succeeding, or disagree with its health."""
        self.quotas.observed(observation)
        self.context.telemetry.record_probe(observation, self._kinds.get(observation.node_id, "unknown"))
        good = not isinstance(observation.outcome, Failure)
        health = self.snapshot.health.nodes.get(observation.node_id)
        settled = {Status.UP, Status.DEGRADED} if good else {Status.DOWN}
        if (
            self._outcomes.get(observation.node_id) is not good
            or health is None
            or health.status not in settled
        ):
            self._outcomes[observation.node_id] = good
            self.wake()

    def _all_probed(self, snapshot: Snapshot, inventory: Inventory) -> bool:
        """Whether the first round of probes has ended. Until then, a pool without a healthy node may simply not have
        been probed yet."""
        if snapshot.awaits_cluster:
            return False
        if not inventory.nodes and any(source.read_at is None for source in inventory.sources):
            # A new gateway must not take clients from its peers before it knows its nodes.
            return False
        probe = self._settings.probe
        deadline = self._probing_since + probe.interval + probe.timeout
        return snapshot.at > deadline or all(node.id in snapshot.observations for node in inventory.nodes)


def only_adds(before: Inventory, after: Inventory) -> bool:
    """Whether `after` differs from `before` at most by added nodes. Such a change needs no reconciliation until a new
    node's first probe result requests one."""
    if after.routes != before.routes:
        return False
    if after.nodes == before.nodes:
        return True
    present = {node.id: node for node in after.nodes}
    return all((now := present.get(node.id)) is node or now == node for node in before.nodes)
