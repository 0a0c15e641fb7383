"""The daemon's components and lifecycle.

The code for a cluster, Consul and Kubernetes is loaded only where the settings use it. Those settings need a restart,
so a running daemon never loads it from the files of a later release.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from nodegate import __version__
from nodegate.base.chains import parts
from nodegate.base.files.private import TokenFile
from nodegate.components import GatewayContext
from nodegate.daemon.audit_log.policies import AuditedPolicies
from nodegate.daemon.audit_log.registry import AuditedRegistry
from nodegate.daemon.audit_log.spool import collect_forever
from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.connections import ConnectionWatch
from nodegate.daemon.disk import DiskWatch
from nodegate.daemon.dominant_client import DominantClient
from nodegate.daemon.hanging import HangingNodes, QuickProbe
from nodegate.daemon.histories import HistoryMemory
from nodegate.daemon.outliers import Outliers, direct_sender
from nodegate.daemon.parts import DaemonPart
from nodegate.daemon.policies import Policies
from nodegate.daemon.policy_history import VersionedPolicies
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.daemon.pools import pools_of
from nodegate.daemon.quotas import Quotas
from nodegate.daemon.reconciler import Reconciler
from nodegate.daemon.relay_control.cache_service import CacheService
from nodegate.daemon.relay_control.members import MembersPublisher
from nodegate.daemon.relay_control.monitor import RelayMonitor
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.daemon.scaling.scaler import Scaler
from nodegate.daemon.state import StateDir
from nodegate.daemon.watch import Watch
from nodegate.daemon.wiring.jobs import Run, watch_access_log, watch_binary, watch_certificate
from nodegate.errors import NodegateError, Unavailable
from nodegate.haproxy.contract.paths import GUARD
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.standings import StandingsTable
from nodegate.haproxy.runtime.watchdog import watch
from nodegate.keys.activity import KeyActivity
from nodegate.keys.service import ApiKeyService
from nodegate.model import Answer, Intent, Inventory, Node, Question, Seconds, Snapshot, Status
from nodegate.model.access import Role, role_of
from nodegate.monitoring.alerting.service import Alerting, make_alerting
from nodegate.monitoring.alerting.sharing import EMPTY_RECORD, PeerAlerts, peer_alerts_of
from nodegate.monitoring.history import MAX_EVENTS, History
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.nodes.probe.exchange import Exchanger
from nodegate.nodes.records.node import declared_nodes
from nodegate.nodes.registry.embedded.recovery import RecoverableRegistry
from nodegate.nodes.registry.keys import KeyedRegistry
from nodegate.nodes.registry.make import make_registry
from nodegate.nodes.sources.make import make_sources
from nodegate.nodes.sources.registry import SourcedRegistry
from nodegate.nodes.sources.watch import SourceWatch
from nodegate.ports import clock_error
from nodegate.relay.guards import Guards
from nodegate.settings.sections import Settings
from nodegate.store.sqlite import SqliteKeys
from nodegate.trust import suspensions
from nodegate.trust.audit_service import Audits
from nodegate.views.nodes import status_of

if TYPE_CHECKING:
    from nodegate.daemon.cluster.cluster import Cluster
    from nodegate.nodes.registry.consul.publisher import Publisher
    from nodegate.nodes.registry.consul.registry import ConsulRegistry
    from nodegate.nodes.registry.kubernetes import KubernetesRegistry
    from nodegate.store.recovery.keys import RecoveringKeys

HAPROXY_START_TIMEOUT = 30.0
"""Seconds to wait for an HAProxy that runs as a separate service; both start at boot."""

Announce = Callable[[list[str]], None]


def _role_of(files: Mapping[Role, TokenFile], token: str) -> Role | None:
    """The role that `token` grants, or None. This is a plain function, because the admin API holds on to it: a method
    of `Daemon` would keep the replaced daemon in memory after a reload."""
    return role_of(token, {role: file.token for role, file in files.items()})


class Daemon:
    """One gateway on one state directory. The constructor starts nothing, and raises BadDocument for invalid nodes.
    `previous` is the stopped daemon that this one replaces in a reload."""

    def __init__(self, settings: Settings, directory: StateDir, previous: Daemon | None = None) -> None:
        self.settings = settings
        self.directory = directory
        self._previous = previous
        self._tokens: dict[Role, TokenFile] = {}
        self.clock: SteadyClock = previous.clock if previous else SteadyClock()
        self.telemetry: Telemetry = (
            previous.telemetry if previous else Telemetry(clock=self.clock, version=__version__)
        )
        declared = declared_nodes(settings)
        self.inner = make_registry(settings, directory.path, self.clock, os.environ)
        kinds = {name: pool.kind for name, pool in settings.pools.items() if pool.kind}
        sources = [
            SourceWatch(one, source, self.clock, directory.sources, kinds)
            for one, source in zip(settings.sources, make_sources(settings), strict=True)
        ]
        self._known_nodes: tuple[Sequence[Node], Mapping[str, Node]] = (), {}
        for source in sources:
            source.status_of = self._status_of
        self.sourced = SourcedRegistry(self.inner, declared, sources)
        self.registry = KeyedRegistry(self.sourced, directory.keys, os.environ)
        self.driver = HaproxyDriver(settings, directory.path)
        self.relay = RelayProcess(self.driver.paths, lambda: self.driver.needs_relay)
        self.relay_monitor = RelayMonitor(self.relay.query, lambda: self.driver.pools_with_subscriptions)
        self.policies = Policies(settings, directory.policies, self.driver, self.driver.paths.map_file(GUARD))
        self.history: History = previous.history if previous else History()
        self.alerting = self._make_alerting()
        self.cache = CacheService(settings.cache, directory.path, self.policies.in_use, self.alerting.emit)
        self.context = self._make_context()
        self._exchanger = Exchanger(max_bytes=settings.probe.max_bytes)
        self._send = direct_sender(settings, self._exchanger)
        self.reconciler = self._make_reconciler()
        self.publisher: Publisher | None = None
        self._external: ConsulRegistry | KubernetesRegistry | None = None
        if not isinstance(self.inner, RecoverableRegistry):
            self._connect_external(self.inner)
        self.cluster = self._make_cluster()
        shared = self.cluster.shared if self.cluster else None
        self._revisions = SqliteKeys(directory.path / "policy-history.db", self.clock)
        keys, me = (self.cluster.shared, self.cluster.me) if self.cluster else (self._revisions, "")
        self.context.policies = VersionedPolicies(self.context.policies, keys, self.clock.system, me)
        self._suspensions_file = SqliteKeys(directory.path / suspensions.FILE, self.clock)
        self.suspensions = suspensions.Suspensions(self.context, shared or self._suspensions_file)
        self.context.suspensions = self.suspensions
        self.disk = DiskWatch(
            directory, self.driver.paths, self._tokens.values, (self._revisions, self._suspensions_file)
        )
        self.audits = Audits(self.context, self.suspensions.report)
        self.api_keys = ApiKeyService(self.context, self.driver.paths, shared, self.cluster)
        self.context.api_keys = self.api_keys
        self.parts: list[DaemonPart] = [part(self.context, self._ask, shared) for part in parts("daemon")]
        self.scaler = Scaler(self.context, self._in_charge, self.registry.environ_for_commands)
        if self.cluster is not None:
            self.scaler.isolation = self.cluster.isolation
        self.watch = self._make_watch()
        self.haproxy_state = ""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[dict[str, Run]]:
        """Start, and yield the jobs to run. Raises Conflict if an address is in use, and any error from starting
        HAProxy."""
        self._tokens |= {
            Role.OPERATOR: TokenFile(self.directory.token),
            Role.METRICS: TokenFile(self.directory.metrics_token),
        }
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self.inner.close)
            stack.push_async_callback(self.api_keys.close)
            stack.push_async_callback(self._revisions.close)
            stack.push_async_callback(self._suspensions_file.close)
            for part in self.parts:
                stack.push_async_callback(part.close)
            stack.callback(self.driver.release)
            stack.callback(self.cache.close)
            await stack.enter_async_context(self._exchanger)
            portal = await self._open_portal(stack)
            self.haproxy_state = await self._start()
            if self.cluster is not None:
                await self.cluster.first_sync.attempt(self._fetch_cluster_state)
            if self._previous is not None:
                await self._take_over(self._previous)
                # Drop the reference, so that reloads do not keep a chain of all earlier daemons in memory.
                self._previous = None
            yield self._jobs(portal)

    async def _open_portal(self, stack: AsyncExitStack) -> Mapping[str, Run]:
        """The portal's jobs. Its code is loaded only where it is configured."""
        if (address := self.settings.portal.listen) is None:
            return {}
        from nodegate.web.portal.service import portal_jobs

        return await stack.enter_async_context(portal_jobs(self.context, address))

    # Creating the daemon's components

    def _make_alerting(self) -> Alerting:
        return make_alerting(
            self.settings,
            self.directory.path,
            self.clock,
            listeners=(self.history.add_events, self.telemetry.count_events),
            environ=self.registry.environ_for_commands,
        )

    def _make_reconciler(self) -> Reconciler:
        self.quotas = Quotas(self.directory.path / "provider-usage.json", self.driver.provider_counters)
        self.chains = ChainMemory(self.directory.path / "chains.json")
        self.histories = HistoryMemory(self.directory.path / "histories.json")
        self.outliers = Outliers(
            clock=self.clock,
            snapshot=self.context.snapshot,
            take=self.driver.outcomes.take,
            send=self._send,
            emit=self.alerting.emit,
            wake=self.context.wake,
            spent=self.quotas.count_calls,
            guard_of=Guards(self.driver.paths.map_file(GUARD)).for_pool,
            policy_of=self.policies.of_pool,
        )
        return Reconciler(
            histories=self.histories,
            ejections=lambda: self.outliers.ejections,
            standings=lambda: self.outliers.standings,
            call_stats=lambda: self.outliers.stats,
            rescues=lambda: self.outliers.rescues,
            validator_registrations=lambda: {
                node: state for part in self.parts for node, state in part.registrations().items()
            },
            suspensions=lambda: self.suspensions.by_owner,
            audit_doubts=lambda: self.audits.doubts,
            context=self.context,
            driver=self.driver,
            policies=self.policies,
            quotas=self.quotas,
            chains=self.chains,
            cache=self.cache,
            members=MembersPublisher(self.driver.paths.members),
            on_snapshot=self._on_snapshot,
            cached_inventory=self._cached_inventory,
            storage_faults=self._storage_faults,
        )

    def _make_watch(self) -> Watch:
        log = self.driver.paths.access_log if self.settings.gateway.access_log else None
        dominant = None if log is None else DominantClient(self.context, self.driver)
        return Watch(self.context, self.policies, log, dominant, self.parts)

    def _make_context(self) -> GatewayContext:
        return GatewayContext(
            settings=self.settings,
            clock=self.clock,
            directory=self.directory.path,
            registry=AuditedRegistry(self.registry, self.alerting, self.clock),
            snapshot=lambda: self.reconciler.snapshot,
            wake=lambda: self.reconciler.wake(),  # noqa: PLW0108 -- it is made later
            telemetry=self.telemetry,
            alerting=self.alerting,
            history=self.history,
            key_activity=self._previous.context.key_activity if self._previous else KeyActivity(),
            role_of=partial(_role_of, self._tokens),
            policies=AuditedPolicies(self.policies, self.alerting, self.clock),
            firewall=self.driver.firewall,
            answers=self.driver.cache,
            haproxy_metrics=self.driver.metrics,
            haproxy_notes=self.driver.notes,
            disk_notes=lambda: self.disk.notes,
            subscriptions=self.relay_monitor,
            persistent_cache=self.cache,
            lost_lines=self.driver.access_log.lost_lines,
            unmatched_errors=lambda: self.driver.outcomes.unmatched,
        )

    def _connect_external(self, registry: ConsulRegistry | KubernetesRegistry) -> None:
        from nodegate.daemon.cluster.rollback import roll_back
        from nodegate.nodes.registry.consul.publisher import Publisher
        from nodegate.nodes.registry.consul.registry import ConsulRegistry

        self._external = registry
        self.context.roll_back = partial(roll_back, registry.shared, self.clock.system)
        if isinstance(registry, ConsulRegistry):
            self.publisher = Publisher(registry, self.settings, self.context.snapshot)
            self.context.require_current = registry.require_current
            registry.status_of = self._status_of

    def _make_cluster(self) -> Cluster | None:
        """Create the cluster; None without a shared registry."""
        if not self.settings.cluster.enabled or isinstance(self.inner, RecoverableRegistry):
            return None
        from nodegate.daemon.cluster.cluster import Cluster
        from nodegate.nodes.registry.consul.registry import ConsulRegistry

        store = self.inner.client if isinstance(self.inner, ConsulRegistry) else self.inner.keys
        prober = self.reconciler.prober
        cluster = Cluster(
            context=self.context,
            store=store,
            shared=self.inner.shared,
            add_observation=prober.add_observation,
            probe_soon=prober.probe_soon,
            own_usage=lambda: self.quotas.own,
            chains=self.chains,
            stage_policy=self.policies.stage,
            standings=StandingsTable(self.driver.paths),
            own_alerts=self.alerting.record if self.settings.cluster.share_alerts else lambda: EMPTY_RECORD,
        )
        self.reconciler.sharing = cluster.sharing
        self.reconciler.awaits_cluster = lambda: not cluster.first_sync.done
        if cluster.shared_probes is not None:
            prober.shares_probes = True
            prober.may_skip = cluster.shared_probes.may_skip
            prober.record_own = cluster.shared_probes.record_own
        self.quotas.shared = cluster.shared_usage
        if self.settings.cluster.share_alerts:
            self.alerting.others = lambda: self._peer_alerts(cluster)
        if self.publisher is not None:
            self.publisher.gateway = cluster.me
            self.publisher.leads = cluster.leads
        return cluster

    def _peer_alerts(self, cluster: Cluster) -> PeerAlerts:
        """What the other gateways have published about their alerts, so that only one gateway sends each notification.
        While the registry is unavailable, this gateway acts as if it were alone."""
        alone = cluster.alerts.fault is not None
        return peer_alerts_of(
            cluster.alerts.others,
            self.clock.now(),
            clock_error=clock_error(self.clock),
            me=cluster.me,
            living=frozenset() if alone else cluster.live_gateways(),
            turn=(lambda rule: 0) if alone else cluster.rank,
        )

    # Callbacks that the daemon's components get, to reach each other

    async def _ask(self, node: Node, address: str | None, request: Question) -> Answer | None:
        result = await self._send(node, address, request, Seconds(self.settings.probe.timeout))
        return result.outcome if isinstance(result.outcome, Answer) else None

    def _storage_faults(self) -> tuple[str, ...]:
        faults = [*self.disk.faults, *self.driver.storage_faults()]
        for owner in (self.quotas, self.api_keys, self.chains, self.histories, self.scaler):
            faults += owner.faults
        faults += (fault for part in self.parts for fault in part.faults())
        faults += (*self.reconciler.consensus.faults, *self.reconciler.members.faults)
        if self.alerting.fault is not None:
            faults.append(self.alerting.fault)
        return tuple(faults)

    def _in_charge(self, pool: str) -> str:
        if self.cluster is None or self.cluster.leads(f"scaling/{pool}"):
            return ""
        return "another gateway"

    def _on_snapshot(self, snapshot: Snapshot) -> None:
        self.alerting.update_snapshot(snapshot)
        if self.publisher is not None:
            self.publisher.published(snapshot)

    def _cached_inventory(self) -> Inventory | None:
        """The list of nodes to use while the registry is unreadable: its last known nodes, perhaps from before a
        restart, plus those that service discovery reports now. None if it was never read."""
        known = self.sourced.last_read
        if known is None and self._external is not None:
            known = self._external.cached()
        if known is None:
            return None
        return self.registry.with_keys(self.sourced.merge_into(known))

    def _status_of(self, node: Node) -> Status:
        """A node's health status, as reported to service discovery. A node that is drained or has weight 0 counts as
        down."""
        snapshot = self.context.snapshot()
        if self._known_nodes[0] is not snapshot.nodes:
            self._known_nodes = snapshot.nodes, {each.id: each for each in snapshot.nodes}
        known = self._known_nodes[1].get(node.id)
        if known is None or known.url != node.url:
            return Status.UNKNOWN
        if known.intent is Intent.SERVE and known.weight:
            return status_of(snapshot, node.id)
        return Status.DOWN

    # Starting and stopping the daemon

    async def _start(self) -> str:
        """Read the registry, then start HAProxy or wait for an external one; return a sentence about its state."""
        if self.cluster is not None:
            await self.cluster.start()
        await asyncio.to_thread(self.chains.load)
        await asyncio.to_thread(self.histories.load)
        await asyncio.to_thread(self.reconciler.consensus.load)
        await self.sourced.start()
        await self.reconciler.read_registry()
        if self.cluster is not None:
            await self.driver.share_aliases(self.cluster.secret)
            if not self.cluster.first_sync.done:
                # Fetch the cluster's policies early, so that HAProxy starts with them and needs no reload. A failure is
                # harmless, because the first sync fetches them again.
                with suppress(NodegateError):
                    await self.cluster.policies.sync()
        await self.api_keys.start()
        await self.relay.upgrade()
        config = self.reconciler.static_config()
        timeout = 0.0 if self.settings.gateway.start_haproxy else HAPROXY_START_TIMEOUT
        deadline = asyncio.get_running_loop().time() + timeout
        while True:
            try:
                return await self.driver.ensure(config) or "HAProxy runs"
            except Unavailable:
                if asyncio.get_running_loop().time() >= deadline:
                    raise
                await asyncio.sleep(0.1)

    async def _fetch_cluster_state(self) -> None:
        """Read the cluster's state, and apply it here. Raises NodegateError if a part is missing."""
        assert self.cluster is not None
        await self.cluster.require_state()
        inventory = await self.registry.read()
        await self.cluster.policies.sync(set(pools_of(self.settings, inventory).values()))
        await self.api_keys.sync()
        await self.cluster.firewall.sync()
        # Check again, because the registry may have been restored from a backup during the reads above.
        await self.cluster.require_state()
        await self.reconciler.read_registry()
        self.reconciler.wake()

    async def _show_losses(self, shared: RecoveringKeys) -> None:
        """Read the nodes again whenever a data loss in the registry is reported or resolved, so that the status shows
        it. The task that watches the registry's nodes does not notice these events."""
        while True:
            await shared.report.changed.wait()
            shared.report.changed.clear()
            with suppress(NodegateError):  # the task that watches the registry reports an outage
                await self.reconciler.read_registry()
            self.reconciler.wake()

    async def _take_over(self, previous: Daemon) -> None:
        """After a reload, take over the `previous` daemon's state in memory, and apply the new settings to HAProxy. If
        HAProxy rejects them, it stays unchanged and Refused is raised."""
        self.outliers.inherit(previous.outliers)
        self.audits.doubts = dict(previous.audits.doubts)
        self.driver.access_log.inherit(previous.driver.access_log)
        self.driver.outcomes.inherit(previous.driver.outcomes)
        self.driver.old_workers.inherit(previous.driver.old_workers)
        await self.reconciler.inherit(previous.reconciler)
        if self.settings is previous.settings:
            # A failed reload is being undone. Keep the previous policies, because their files may have changed.
            self.policies.inherit(previous.policies)
        else:
            await self.driver.all_or_nothing(self.reconciler.reconcile)
            with suppress(NodegateError):  # `watch_certificate` tries again and reports it
                await self.driver.refresh_certificate()

    async def report_start(self) -> None:
        """Restore the events and node statuses of earlier runs, and report this start."""
        with suppress(Unavailable):  # the job that stores events reports it and tries again
            self.history.add_events(await self.alerting.recent(MAX_EVENTS))
            self.reconciler.resume(await self.alerting.last_statuses())
        message = f"nodegate {__version__} was started: {self.haproxy_state}"
        self.alerting.emit(event(self.clock.now(), Kind.STARTED, "gateway", message))

    def _jobs(self, more: Mapping[str, Run]) -> dict[str, Run]:
        hanging = HangingNodes(
            RuntimeSocket(self.driver.paths.runtime_socket),
            QuickProbe(self.settings, self.quotas.count_calls).responds,
            self.clock,
            snapshot=self.context.snapshot,
            observed=self.reconciler.prober.add_observation,
            suspected=self.driver.streams.suspect,
        )
        sleep = self.context.pace.sleep
        jobs: dict[str, Run] = {
            "registry": self.reconciler.watch_registry,
            "probes": self.reconciler.prober.run,
            "passes": self.reconciler.reconcile_forever,
            "consensus": self.reconciler.consensus.run,
            "hanging nodes": partial(hanging.run, sleep),
            "outliers": partial(self.outliers.run, sleep),
            "history": self.watch.run,
            "connections": ConnectionWatch(self.context, self.driver.connections, self.driver.uploads).run,
            "events": partial(self.alerting.run, self.context.pace),
            "audit spool": lambda: collect_forever(self.directory.path, self.alerting, sleep),
            "alerts": self.alerting.outboxes.run,
            "certificate": lambda: watch_certificate(self.driver, self.alerting, self.clock),
            "old HAProxy workers": self.driver.old_workers.run,
            "HAProxy watchdog": lambda: watch(
                self.driver.paths,
                lambda: self.driver.pid,
                gone=self.reconciler.wake,
                hangs=self.reconciler.haproxy_hangs,
            ),
            "subscriptions": lambda: self.relay.run(
                lambda why: self.alerting.emit(event(self.clock.now(), Kind.RELAY_RESTARTED, "gateway", why))
            ),
            "persistent cache": partial(self.cache.run, sleep),
            "cache disputes": partial(self.cache.run_disputes, sleep),
            "audits": partial(self.audits.run, self.driver.paths.subscriptions_socket),
            "suspensions": self.suspensions.run,
            "open subscriptions": partial(self.relay_monitor.run, sleep),
            "disk": partial(self.disk.run, sleep),
            "HAProxy's program": lambda: watch_binary(self.driver),
            "access log": lambda: watch_access_log(self.driver.access_log, sleep),
            **self.api_keys.jobs(),
        }
        if self.settings.sources:
            jobs["sources"] = self.sourced.run
        if self.scaler.pools:
            jobs["scaling"] = self.scaler.run
        if self._external is not None:
            jobs["recovery"] = self._external.shared.follow
            jobs["data loss"] = partial(self._show_losses, self._external.shared)
        if self.publisher is not None:
            jobs["services"] = self.publisher.run
        for part in self.parts:
            jobs |= part.jobs
        if self.cluster is not None:
            jobs |= self.cluster.jobs()
            jobs["first sync"] = partial(self.cluster.first_sync.follow, self._fetch_cluster_state)
        return {**jobs, **more}

    async def shut_down(self, signal_: signal.Signals, announce: Announce) -> None:
        """Store the last events and leave the cluster; after SIGINT, also stop HAProxy if nodegate started it."""
        self.directory.withdraw_admin()
        message = f"nodegate was stopped by {signal_.name}"
        await self.alerting.end(event(self.clock.now(), Kind.STOPPED, "gateway", message))
        if self.publisher is not None:
            await self.publisher.leave()
        if self.cluster is not None:
            await self.cluster.membership.leave()
        if signal_ is signal.SIGINT and self.settings.gateway.start_haproxy:
            announce(
                [
                    f"stopping HAProxy; in-flight requests may finish. Nodes and bans stay in {self.directory.path}"
                ]
            )
            await self.relay.stop()
            await self.driver.stop()
        else:
            message = "nodegate has stopped; HAProxy keeps serving. `nodegate up` takes it over, `nodegate down` stops it"
            announce([message])
