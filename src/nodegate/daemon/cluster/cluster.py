"""The daemon's interface to the cluster, created when several gateways share a registry."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from nodegate import __version__
from nodegate.base.documents import Document
from nodegate.base.files.private import read_token
from nodegate.base.kind_files import active_kind_files
from nodegate.base.net.addresses import split_host_port
from nodegate.base.text.formats import iso
from nodegate.components import GatewayContext
from nodegate.daemon.cluster.bans import SharedBans
from nodegate.daemon.cluster.confirmations import Confirmations, Rule, unconfirmed_warning
from nodegate.daemon.cluster.exchange import Exchange, shared_secret
from nodegate.daemon.cluster.first_sync import FirstSync
from nodegate.daemon.cluster.homes import Homes
from nodegate.daemon.cluster.joining import Joining
from nodegate.daemon.cluster.lease import Lease
from nodegate.daemon.cluster.lease_membership import LeaseMembership
from nodegate.daemon.cluster.link import Link
from nodegate.daemon.cluster.members import (
    GONE,
    HeldComparison,
    Member,
    NodeStatuses,
    admin_url,
    advertised,
    check_targets,
    comparison_with,
    default_name,
    differing_digests,
    differing_policies,
    format_digests,
    is_ip_and_port,
)
from nodegate.daemon.cluster.membership import MEMBERS_FILE, KnownGateways, Membership
from nodegate.daemon.cluster.peers_tls import PeersCertificate
from nodegate.daemon.cluster.policies import SharedPolicies
from nodegate.daemon.cluster.records import ALERTS, CHAINS, USAGE, GatewayRecords, shared_usage, usage_json
from nodegate.daemon.cluster.shared_probes import ProbeReport, SharedProbes, owner, rendezvous_rank
from nodegate.daemon.cluster.standing import Standing
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.errors import NotFound, Unavailable
from nodegate.haproxy.config.firewall.sharing import PeerGateway, Sharing
from nodegate.haproxy.runtime.standings import StandingsTable
from nodegate.model import Instant, Observation, Seconds, SharedUsage, Usage
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.policy.active import ActivePolicy, of_kind
from nodegate.ports import system_clock
from nodegate.store.consul.client import ConsulClient
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.views.cluster import GatewayRow, GatewaysDocument

log = logging.getLogger("nodegate.cluster")

SECRET_FILE = "cluster.secret"  # noqa: S105 -- the file's name
NO_FINGERPRINT = "-"
"""What a gateway publishes in place of the fingerprint of its peers certificate (`Member.peers_tls`) if it uses an
operator's certificate, or does not have the cluster secret yet."""
PARTITIONED_RANK = 15
"""The place in a task's failover order for a gateway that cannot reach the leader (the Kubernetes Lease's holder). It
is high, so the gateway waits long for the leader, but does act in the end."""
STALLED_AFTER = 15.0
"""Seconds without a reconciliation after which the daemon counts as stalled, so that changes no longer reach HAProxy.
An idle gateway reconciles every five seconds."""


@dataclass(eq=False, kw_only=True)
class Cluster:
    """This gateway's part in a cluster. Creating it replaces the context's policies and firewall with cluster-wide
    ones.

    Fields:

    - `store`: the cluster's store, Consul or Kubernetes. `shared` wraps it with recovery from data loss.
    - `add_observation`, `probe_soon`: pass a peer's probe result to the prober, and ask it to probe a node.
    - `own_usage`, `own_alerts`: return this gateway's use of provider quotas and its alert state, for publishing.
    - `chains`: remembers which chain each pool is on.
    - `stage_policy`: stores a policy document for a kind that has no pool here yet.
    - `standings`: the HAProxy table in which each gateway publishes whether the cluster's changes reach it."""

    context: GatewayContext
    store: ConsulClient | KubernetesKeys
    shared: RecoveringKeys
    add_observation: Callable[[Observation], None]
    probe_soon: Callable[[str], None]
    own_usage: Callable[[], Mapping[str, Usage]]
    own_alerts: Callable[[], bytes | None]
    chains: ChainMemory
    stage_policy: Callable[[str, Document | None], Awaitable[None]]
    standings: StandingsTable

    def __post_init__(self) -> None:
        context = self.context
        self._settings = context.settings.cluster
        self.me = self._settings.name or default_name(socket.gethostname(), context.directory)
        self._started_at = Instant(round(context.clock.now(), 3))
        self._gateways = KnownGateways(
            context.directory / MEMBERS_FILE,
            me=self.me,
            forget_after=Seconds(self._settings.forget_after),
            clock=context.clock,
            changed=context.wake,
        )
        self._held = HeldComparison()
        self.first_sync = FirstSync(context.directory, context.settings.registry)
        self._joining: Joining | None = None
        self.shared.gateway = self.me
        self.shared.is_joining = lambda: not self.first_sync.done
        # Only a new gateway waits for its peers to check the registry. One that comes from another registry already has
        # clients to serve.
        if not self.first_sync.has_moved:
            self._joining = Joining(
                self.shared, lambda: self.live_gateways() - {self.me}, self._settings.join_wait
            )
        self._certificate: PeersCertificate | None = None
        if self._settings.peers is not None and self._settings.peers_certificate is None:
            self._certificate = PeersCertificate(context.directory / "haproxy", self.secret, context.wake)
        self.membership = self._make_membership()
        keys = self.shared
        shared_clock = system_clock(context.clock)
        self.policies = SharedPolicies(
            context.policies,
            keys,
            me=self.me,
            clock=shared_clock,
            changed=context.wake,
            stage=self.stage_policy,
        )
        self.firewall = SharedBans(
            context.firewall,
            keys,
            me=self.me,
            living=self.live_gateways,
            incarnation=self._haproxy_pid,
            audited=context.bans,
            clock=shared_clock,
            file=context.directory / "pending-bans.json",
        )
        self._usage = GatewayRecords(
            keys,
            USAGE,
            me=self.me,
            own=lambda: usage_json(self.own_usage()),
            what="other gateways' provider usage",
        )
        self.alerts = GatewayRecords(
            keys, ALERTS, me=self.me, own=self.own_alerts, what="other gateways' alert records"
        )
        self._chains = GatewayRecords(
            keys, CHAINS, me=self.me, own=self.chains.document, what="the chains of other gateways' pools"
        )
        self.chains.peers = lambda: self._chains.others if self._chains.tried else None
        registry = context.settings.registry
        lease = self._settings.lease or "/".join(registry.kubernetes or ())
        self._lease = Lease(lease, self.me, str(registry.kubeconfig or "")) if lease else None
        self._assessments = NodeStatuses(context.snapshot)
        self.shared_probes: SharedProbes | None = None
        self._exchange: Exchange | None = None
        if self._settings.exchange is not None:
            self.shared_probes = SharedProbes(
                me=self.me,
                living=lambda: self._exchange_addresses().keys(),
                max_age=Seconds(self._settings.word_intervals * context.settings.probe.interval),
            )
            self._exchange = Exchange(
                self.shared_probes,
                link=Link(self._settings.exchange, self.secret),
                addresses=self._exchange_addresses,
                on_report=self._receive_report,
                statuses=self._assessments.not_up,
                clock=context.clock,
            )
        self._homes = Homes(
            table=self.standings,
            me=self.me,
            started=int(self._started_at),
            members=lambda: self._gateways.members,
            standing=self.standing,
            incarnation=self._haproxy_pid,
            clock=context.clock,
        )
        context.policies = self.policies
        context.firewall = self.firewall
        context.gateways = self.document
        self._confirmations = Confirmations(
            keys=keys, me=self.me, members=lambda: self._gateways.members, enforced=self._enforced_rule
        )
        context.unconfirmed = self._unconfirmed

    @property
    def faults(self) -> tuple[str, ...]:
        unreachable = self._exchange.errors.items() if self._exchange is not None else ()
        faults = (
            self.first_sync.fault,
            *self.membership.faults,
            *self.shared.faults,
            *self._certificate_faults(),
            *self.policies.shared_faults,
            *self.firewall.faults,
            *self.chains.conflicts,
            None if self._lease is None else self._lease.fault,
            *(records.fault for records in (self._usage, self.alerts, self._chains)),
            *(f"probe results of gateway {name} cannot be read: {text}" for name, text in unreachable),
        )
        return tuple(filter(None, faults))

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        jobs = {**self.membership.jobs(), **self._confirmations.jobs()}
        if self._lease is not None:
            jobs["lease"] = self._lease.follow
        if self._certificate is not None:
            jobs["peers certificate"] = self._certificate.follow
        if self._settings.peers is not None and self._settings.forward_clients:
            jobs["homes"] = self._homes.follow
        jobs |= {
            "shared policies": self.policies.follow,
            "shared bans": self.firewall.follow,
            "shared quotas": self._usage.follow,
            "shared alerts": self.alerts.follow,
            "shared chains": self._chains.follow,
        }
        if self._exchange is not None:
            jobs["shared probes"] = self._exchange.serve
            jobs["other gateways' probes"] = self._exchange.poll_others
        return jobs

    async def start(self) -> None:
        """Join the cluster, and prepare what HAProxy's first configuration needs."""
        await self.first_sync.save()
        await self.membership.start()
        if self._certificate is not None:
            cached = ""
            if self._settings.secret_file is None:
                with suppress(Unavailable):
                    cached = await asyncio.to_thread(read_token, self.context.directory / SECRET_FILE)
            await self._certificate.update(cached.encode())

    async def require_state(self) -> None:
        """Raise Unavailable while this gateway cannot be sure that it sees the cluster's complete state."""
        if self._joining is not None:
            await self._joining.require_verified()

    def isolation(self) -> str:
        """Why this gateway may be on the minority side of a partition, or ""."""
        if self._usage.fault:
            return "the cluster's store is unreachable, or has no quorum"
        return ""

    def standing(self) -> Standing:
        """Whether the cluster's changes reach this gateway's HAProxy. The result is `CUT_OFF` if reconciliation has
        stalled, or if the registry or HAProxy is unreachable."""
        snapshot = self.context.snapshot()
        is_reconciling = snapshot.passes and self.context.clock.now() - snapshot.at < STALLED_AFTER
        if not is_reconciling or snapshot.awaits_cluster or snapshot.haproxy_error or snapshot.registry_error:
            return Standing.CUT_OFF
        return Standing.CONNECTED if self._usage.is_current else Standing.CUT_OFF

    async def secret(self) -> bytes:
        """Read the cluster secret from the operator's file, the shared store, or a local copy. Raises Unavailable if
        none has it."""
        cache = self.context.directory / SECRET_FILE
        return await shared_secret(self._settings.secret_file, self.shared, cache)

    def live_gateways(self) -> frozenset[str]:
        """The names of the live gateways, always including this one."""
        return frozenset({name for name, known in self._gateways.members.items() if known.alive} | {self.me})

    def failed_gateways(self) -> Mapping[str, Instant]:
        """The other gateways that are down and have not left the cluster, and since when."""
        others = (known for name, known in self._gateways.members.items() if name != self.me)
        return {known.id: known.since for known in others if not known.alive and known.why != GONE}

    def shared_usage(self) -> SharedUsage:
        return shared_usage(self._usage, len(self.live_gateways()))

    def leads(self, task: str) -> bool:
        """True if this gateway leads `task`. Two may both lead briefly, until they discover each other."""
        return (self._holder or owner(task, self.live_gateways())) == self.me

    def rank(self, task: str) -> int:
        """This gateway's rank for a task with failover: the number of live gateways ahead of it."""
        holder = self._holder
        living = self.live_gateways()
        if not holder:
            return rendezvous_rank(task, living, self.me)
        if holder == self.me:
            return 0
        if holder in living:
            return 1 + rendezvous_rank(task, living - {holder}, self.me)
        return PARTITIONED_RANK

    @property
    def _holder(self) -> str:
        """The name of the gateway that holds the Kubernetes Lease for leader election, or "" if there is none."""
        return "" if self._lease is None else self._lease.holder

    def sharing(self) -> Sharing:
        """HAProxy's settings for sharing bans and rate limit counters with other gateways. Dead gateways stay listed,
        because removing one would need a reload."""
        if self._settings.peers is None:
            return Sharing()
        certificate = self._settings.peers_certificate
        ca = self._settings.peers_ca
        if self._certificate is not None:
            certificate = ca = self._certificate.file
        if certificate is None:
            return Sharing()
        members = self._gateways.members.values()
        others = [known for known in members if known.id != self.me and is_ip_and_port(known.peers)]
        self._held = self._held.updated(comparison_with(self._describe(), others), self.context.clock.now())
        return Sharing(
            me=self.me,
            listen=self._settings.peers,
            others=tuple(
                PeerGateway(
                    name=known.id, address=known.peers, tls=bool(known.peers_tls) or self._certificate is None
                )
                for known in others
            ),
            limits=self._settings.share_limits,
            certificate=str(certificate),
            ca_file=str(ca),
            forwards=self._settings.forward_clients,
            comparison=self._held.comparison,
        )

    def document(self) -> GatewaysDocument:
        own = self._describe()
        unregistered = replace(own, alive=False, why="not registered yet", since=self._started_at)
        members = {self.me: unregistered, **self._gateways.members}
        rows = tuple(
            self._row(member, differing_policies(own, member)) for _, member in sorted(members.items())
        )
        skipped = None if self.shared_probes is None else self.shared_probes.skipped
        return GatewaysDocument(
            me=self.me,
            gateways=rows,
            faults=self.faults,
            warning=self.firewall.warning,
            probes_left_to_others=skipped,
        )

    def _haproxy_pid(self) -> int | None:
        running = self.context.snapshot().running
        return None if running is None else running.pid

    def _certificate_faults(self) -> list[str]:
        if self._certificate is None:
            return []
        if self._certificate.file is None:
            return list(filter(None, [self._certificate.fault]))
        return [
            f"gateway {name} has another secret, so HAProxy shares no bans and counters with it"
            for name, known in self._gateways.members.items()
            if name != self.me and known.alive
            if known.peers_tls not in {"", NO_FINGERPRINT, self._certificate.fingerprint}
        ]

    async def _unconfirmed(self, subject: str) -> str | None:
        """Wait for the other gateways to confirm that they enforce a change of `subject`, such as `key/NAME`. Returns a
        warning that names the gateways that did not confirm, or None if all did."""
        warning = unconfirmed_warning(await self._confirmations.unconfirmed(subject))
        if warning is not None:
            text = f"{subject} was changed, but {warning}"
            log.warning("%s", text)
            self.context.alerting.emit(event(self.context.clock.now(), Kind.CHANGE_AT_RISK, "gateway", text))
        return warning

    async def _enforced_rule(self, subject: str) -> Rule | None:
        """What this gateway now enforces for `subject`, such as `key/NAME`: the version of an API key, plan or policy,
        or the end of a client's ban. None for a policy that no pool here uses."""
        context = self.context
        match subject.split("/", 1):
            case ["key", name] if context.api_keys is not None:
                return Rule(version=context.api_keys.enforced_version(name))
            case ["plan", name] if context.api_keys is not None:
                return Rule(version=context.api_keys.enforced_plan_version(name))
            case ["client", client]:
                bans = (await self.firewall.refusals()).bans
                ends = (ban.until for ban in bans if ban.client == client)
                return Rule(until=next(ends, system_clock(context.clock).now()))
            case ["policy", kind]:
                try:
                    document = await self.policies.enforced_document(kind)
                except NotFound:  # no pool of that kind
                    return None
                if not document:
                    return Rule(version="shipped")
                return Rule(version=hashlib.sha256(document.text.encode()).hexdigest())
        raise Unavailable(f"this gateway cannot confirm a change of {subject}")

    def _make_membership(self) -> Membership | LeaseMembership:
        if isinstance(self.store, KubernetesKeys):
            return LeaseMembership(
                keys=self.store, describe=self._describe, health=self._health, gateways=self._gateways
            )
        return Membership(
            self.store,
            self._settings,
            check_targets(self.store.addresses[0], self.context.settings),
            describe=self._describe,
            health=self._health,
            gateways=self._gateways,
        )

    def _exchange_addresses(self) -> dict[str, str]:
        return {
            name: known.exchange
            for name, known in self._gateways.members.items()
            if name != self.me and known.alive and is_ip_and_port(known.exchange)
        }

    def _receive_report(self, name: str, report: ProbeReport) -> None:
        if self.shared_probes is None:
            return
        nodes = self._assessments.nodes()
        now = self.context.clock.now()
        observations, to_probe = self.shared_probes.receive(report.observations, nodes, now)
        for observation in observations:
            self.add_observation(observation)
        for node_id in to_probe:
            self.probe_soon(node_id)
        if report.not_up is not None:
            self.shared_probes.not_up[name] = report.not_up
        self.shared_probes.retain(nodes.keys())

    def _row(self, member: Member, differs: tuple[str, ...]) -> GatewayRow:
        """Describe a gateway. `differs` has the kinds whose policy there differs from this gateway's."""
        name = member.id
        disagrees = None
        if self.shared_probes is not None and name != self.me and name in self.shared_probes.not_up:
            disagrees = self._assessments.differences(self.shared_probes.not_up[name])
        return GatewayRow(
            name=name,
            this=name == self.me,
            alive=member.alive,
            why=member.why,
            since=iso(member.since),
            address=member.address,
            port=member.port,
            admin=member.admin,
            peers=member.peers or None,
            version=member.version,
            started_at=iso(member.started_at),
            policies=dict(member.policies),
            differs=differs,
            kind_files_differ=differing_digests(_kind_files(), member.kind_files),
            fault=member.fault or None,
            disagrees=disagrees,
            excluded=name in self._homes.excluded,
            registration_page=member.has_portal,
        )

    def _describe(self) -> Member:
        gateway = self.context.settings.gateway
        cluster = self._settings
        fingerprint = self._certificate and self._certificate.fingerprint
        policies = self._policies_by_kind()
        return Member(
            id=self.me,
            address=cluster.address or "",
            port=split_host_port(gateway.listen[0])[1],
            version=__version__,
            admin=admin_url(gateway.admin, cluster.address),
            peers=advertised(cluster.peers),
            peers_tls=(fingerprint or NO_FINGERPRINT) if cluster.peers else "",
            exchange=advertised(cluster.exchange),
            started_at=self._started_at,
            policies={kind: policy.version for kind, policy in policies.items()},
            documents=format_digests({kind: policy.document_digest for kind, policy in policies.items()}),
            kind_files=_kind_files(),
            has_portal=self.context.settings.portal.listen is not None,
            fault="; ".join(self.policies.shared_faults),
        )

    def _policies_by_kind(self) -> dict[str, ActivePolicy]:
        in_use = self.policies.local.in_use()
        return {policy.kind: of_kind(in_use, policy.kind) for policy in in_use}

    def _health(self) -> str:
        snapshot = self.context.snapshot()
        if not snapshot.ready:
            return "the first reconciliation has not finished"
        return snapshot.haproxy_error or ""


def _kind_files() -> str:
    return format_digests(active_kind_files().digests)
