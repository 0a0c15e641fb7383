"""The components of a running gateway, as the interfaces through which the web and the daemon's tasks reach them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Any, Protocol

from nodegate import __version__
from nodegate.base.memo import Memo
from nodegate.base.pace import Pace
from nodegate.base.process.error_output import dropped_lines
from nodegate.base.text.formats import span
from nodegate.errors import Refused
from nodegate.haproxy.runtime.cache import Cache
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.health.rules import MAX_CLOCK_SKEW
from nodegate.keys.activity import KeyActivity
from nodegate.keys.definitions import KeySettings, PlanSettings
from nodegate.keys.views.keys import IssuedKey, KeyRow
from nodegate.keys.views.plans import KeyPlanRow
from nodegate.keys.views.usage import Dimension, UsageDocument
from nodegate.model import Snapshot
from nodegate.model.access import Role
from nodegate.model.node_errors import UnmatchedErrors
from nodegate.monitoring.alerting.bans import AuditedBans
from nodegate.monitoring.alerting.condition import Condition, ConditionCache, condition_of, fault_rules
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.history import History
from nodegate.monitoring.telemetry.access_log import oldest_line
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Kind
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.nodes.joining.messages import PoolKeys
from nodegate.policy.active import Policies
from nodegate.policy.key_requirement import key_notes
from nodegate.policy.tunnels import tunnel_notes
from nodegate.ports import Clock, clock_error, system_clock
from nodegate.settings.companions import companion_pools
from nodegate.settings.sections import Settings
from nodegate.store.losses import Recoverable
from nodegate.views.cache import PersistentFigures
from nodegate.views.cluster import GatewaysDocument, kind_file_notes
from nodegate.views.guarantees import guarantee_notes
from nodegate.views.models import MembershipRow, OpenCounts, StatusDocument, SubscriptionsView
from nodegate.views.preferences import preference_notes
from nodegate.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
)
from nodegate.views.releases import Release, outdated_nodes, release_notes
from nodegate.views.reload import ReloadDocument
from nodegate.views.scaling import ScalingDocument
from nodegate.views.status import access_log_view, endpoints_of, status_document
from nodegate.views.trust import trust_notes

RoleOf = Callable[[str], Role | None]


class Firewall(Protocol):
    """Access to HAProxy's counters and bans (`nodegate.haproxy.runtime.firewall`). Every method may raise
    Unavailable."""

    async def tables(self, *, top: int = 0, also: Collection[str] = ()) -> Tables:
        """Return the current counters and bans. If there are many clients, only the `top` clients by requests, cost and
        refusals are listed, plus the clients in `also`."""

    async def ban_of(self, client: str) -> Ban | None:
        """The current ban of an address or a key. Raises Malformed."""

    async def refusals(self) -> Tables:
        """Return each rule's count of refusals, and the bans. This is cheaper than `tables`, which also reads the
        counters of methods and clients."""

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban a client's address or IPv6 /64. `node` is the node that has asked for the ban; None if an operator has.
        Raises Malformed for an invalid address, and Refused if no pool has a policy."""

    async def unban(self, client: str) -> bool:
        """Lift a ban; False when there was none."""


class KeyPlans(Protocol):
    """Manages the customer plans of API keys (`nodegate.keys.plans`). Its methods raise the same errors as
    those of `ApiKeys`."""

    async def rows(self) -> Sequence[KeyPlanRow]:
        """All plans, by name."""

    async def row(self, name: str) -> KeyPlanRow:
        """Return the customer plan with this name."""

    async def add(self, name: str, settings: PlanSettings) -> KeyPlanRow:
        """Create a plan. Raises Conflict if the name is taken."""

    async def update(self, name: str, changes: Mapping[str, Any]) -> KeyPlanRow:
        """Replace these fields of `PlanSettings`, which must be valid."""

    async def delete(self, name: str) -> KeyPlanRow:
        """Delete a customer plan. Raises Conflict while an API key that is not revoked is on that plan."""


class ApiKeys(Protocol):
    """Manages clients' API keys (`nodegate.keys`).

    Methods raise Unavailable, and NotFound for an unknown name. Changes also raise Refused for a key that a policy
    defines, Conflict after a concurrent change, and BadDocument for an unknown pool or plan.
    """

    @property
    def plans(self) -> KeyPlans:
        """The plans that keys can have."""

    async def rows(self) -> Sequence[KeyRow]:
        """The stored keys and those of policies, by name."""

    async def row(self, name: str) -> KeyRow:
        """Return the API key with this name."""

    async def add(self, name: str, settings: KeySettings) -> IssuedKey:
        """Create an API key. The limits that are set in `settings` override its plan's. Raises Conflict if the name is
        taken."""

    async def update(self, name: str, changes: Mapping[str, Any], inherit: Collection[str] = ()) -> KeyRow:
        """Change an API key's settings (see `KeyRecord.updated`). `changes` must be valid. `inherit` names the limits
        that the key takes from its plan again."""

    async def rotate(self, name: str, grace: float) -> IssuedKey:
        """Replace the secret. The old one works for `grace` more seconds."""

    async def revoke(self, name: str) -> KeyRow:
        """Refuse the key from now on."""

    def memberships(self) -> tuple[MembershipRow, ...]:
        """Return the pools that this gateway has joined as a volunteer: one row per active API key that `nodegate join`
        has issued. Never raises."""

    def notes(self) -> tuple[str, ...]:
        """Notes about keys that this release cannot enforce in full. Never raises."""

    def pool_keys(self) -> PoolKeys:
        """Return all API keys that `nodegate join` has issued to pools, even expired or revoked ones. Never raises."""

    def enforced_version(self, name: str) -> str:
        """Return a string that identifies the version of a stored API key that HAProxy has been given; empty if HAProxy
        has not been given the key. Never raises."""

    def enforced_plan_version(self, name: str) -> str:
        """Return a string that identifies the enforced version of a customer plan; empty if none is enforced."""

    async def usage(
        self, since: date | None, until: date | None, key: str | None, by: Sequence[Dimension]
    ) -> UsageDocument:
        """Report the usage of one API key, or of all, grouped by the columns in `by`. The default period is this month.
        Raises Unsafe if the report has too many rows."""


class Registrations(Protocol):
    """The operator's side of the registration page (`nodegate.web.portal.operator`). Every method may raise
    Unavailable."""

    async def listed(self, state: str | None = None) -> RegistrationsDocument:
        """List all registrations, or those in one state. Raises BadDocument for an unknown state."""

    async def approve(self, registration_id: str) -> RegistrationRow:
        """Admit a pending node. Raises NotFound, or Conflict if it is not pending."""

    async def reject(self, registration_id: str, reason: str) -> RegistrationRow:
        """Reject or remove a node, and mail its owner. Raises NotFound, or Conflict if the registration has ended."""

    async def bans(self) -> RegistrationBansDocument:
        """List the registration bans."""

    async def ban(self, subject: str, reason: str) -> RegistrationsEnded:
        """Ban an e-mail address, `@domain`, IP address, network or a node's owner from registering nodes. The matching
        registrations are ended, and their owners are mailed. Raises BadDocument."""

    async def unban(self, subject: str) -> RegistrationBanRow:
        """Lift a ban. Raises NotFound, BadDocument."""


class Suspensions(Protocol):
    """The volunteers who are suspended because their nodes have returned false data
    (`nodegate.trust.suspensions`). Every method may raise Unavailable."""

    async def has(self, owner: str) -> bool:
        """Whether the owner is suspended."""

    async def lift(self, owner: str) -> None:
        """End the owner's suspension, if there is one. The owner's nodes stay drained."""


class Subscriptions(Protocol):
    """Clients' open WebSockets, subscriptions and filters (`nodegate.daemon.relay_control.monitor`)."""

    def view(self) -> SubscriptionsView | None:
        """The relay's state and counters as last read; None if no pool accepts subscriptions."""

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        """Counts by pool and client. Raises Unavailable if the relay hangs."""


class Reloader:
    """Reloads nodegate.toml (`nodegate.daemon.wiring.supervisor`). This base class is for a gateway without a file."""

    async def reload(self) -> ReloadDocument:
        """Apply the file. Raises Refused without one, and Unsafe if the previous configuration stays active."""
        raise Refused("there is nothing to reload: nodegate was started without a file (--config)")

    def notes(self) -> tuple[str, ...]:
        """Return notes on where the running configuration differs from the configuration files."""
        return ()


class PersistentCache(Protocol):
    """The cache of finalized data (`nodegate.daemon.relay_control.cache_service`)."""

    async def figures(self) -> PersistentFigures | None:
        """Return the persistent cache's statistics; None if that cache is disabled."""

    async def purge(self, method: str | None, text: str | None, node: str | None = None) -> int:
        """Delete the entries for calls of `method` that contain `text`, as `Cache.purge` does, and return their number.
        With `node`, delete only the entries that this node has supplied or confirmed. Raises Unavailable."""


async def _no_other_gateways(subject: str) -> None:
    return None


@dataclass(eq=False, slots=True, kw_only=True)
class GatewayContext:
    """Shared services of a running gateway. The daemon creates one instance; optional parts add themselves to it."""

    settings: Settings
    clock: Clock
    directory: Path
    """The state directory."""
    registry: Recoverable
    snapshot: Callable[[], Snapshot]
    """Returns the daemon's current state."""
    wake: Callable[[], None]
    """Requests an immediate reconciliation."""
    telemetry: Telemetry
    alerting: Alerting
    history: History = field(default_factory=History)
    key_activity: KeyActivity = field(default_factory=KeyActivity)
    role_of: RoleOf
    """Returns a bearer token's role, or None for an invalid token."""
    policies: Policies
    firewall: Firewall
    answers: Cache
    haproxy_metrics: Callable[[], Awaitable[bytes]]
    """Returns the output of HAProxy's own exporter. Raises Unavailable if HAProxy does not respond."""
    subscriptions: Subscriptions
    persistent_cache: PersistentCache | None = None
    lost_lines: Callable[[], int] = lambda: 0
    """Returns the number of access log lines that could not be written."""
    unmatched_errors: Callable[[], UnmatchedErrors] = dict
    """Returns the nodes' errors that have no entry in the error table."""
    scaling: Callable[[], ScalingDocument] = lambda: ScalingDocument(pools=())
    """Returns the state of the autoscaled pools."""
    api_keys: ApiKeys | None = None
    suspensions: Suspensions | None = None
    registrations: Registrations | None = None
    """None while there is no portal."""
    require_current: Callable[[str], Awaitable[None]] | None = None
    """Takes a node's id, and raises Conflict if the node has changed in the registry since it was last read, or
    Unavailable if that cannot be checked. Set only for a registry whose reads may be stale."""
    roll_back: Callable[[], Awaitable[tuple[str, ...]]] | None = None
    """Undoes the gateways' repair of a data loss in the registry, and returns what was reverted. Set only for Consul
    and Kubernetes."""
    gateways: Callable[[], GatewaysDocument] = lambda: GatewaysDocument(me=None)
    """Returns this gateway's view of the cluster."""
    unconfirmed: Callable[[str], Awaitable[str | None]] = _no_other_gateways
    """Waits briefly until the other gateways enforce a change of `key/NAME`, `client/ADDRESS` or `policy/KIND`. Returns
    a warning that names those that have not confirmed it, or None."""
    reloader: Reloader = field(default_factory=Reloader)
    client_notes: Callable[[], tuple[str, ...]] = lambda: ()
    """Returns advice for `nodegate status` if nearly all requests come from one address, which is probably a proxy."""
    haproxy_notes: Callable[[], tuple[str, ...]] = lambda: ()
    """Returns advice about the running HAProxy."""
    disk_notes: Callable[[], tuple[str, ...]] = lambda: ()
    """Returns advice about the state directory."""
    pace: Pace = field(default_factory=Pace)
    conditions: ConditionCache = field(default_factory=ConditionCache)
    _outdated: Memo[float, Mapping[str, Release]] = field(default_factory=Memo)

    def outdated_nodes(self, snapshot: Snapshot) -> Mapping[str, Release]:
        """Return the release to which each outdated node should be upgraded. It is computed once per snapshot."""
        return self._outdated.renew({snapshot.at: (snapshot,)}, outdated_nodes)[snapshot.at]

    @property
    def bans(self) -> AuditedBans:
        """The service that applies operators' bans and unbans, and records them in the audit log."""
        return AuditedBans(self.firewall, self.alerting, self.clock)

    def audit(self, kind: Kind, subject: str, text: str, /, **data: object) -> None:
        """Record a change in the audit log, attributed to the current actor (whoever has requested the change). `data`
        holds details as in `audit_event`, such as the `old` and `new` values."""
        self.alerting.emit(audit_event(self.clock.now(), kind, subject, text, **data))

    def condition(self) -> Condition:
        rules = fault_rules(self.settings.alerts)
        relay = self.subscriptions.view()
        snapshot = self.snapshot()
        return self.conditions.now(
            snapshot,
            lambda: condition_of(
                snapshot,
                self.alerting.current_facts,
                self.clock.now(),
                rules,
                cluster=self.gateways().faults,
                subscriptions=None if relay is None or relay.ok else relay.text,
            ),
        )

    def _host_notes(self) -> Iterator[str]:
        if dropped := dropped_lines():
            yield f"{dropped:,} lines of the daemon's log were dropped, because its reader had stalled or exited"
        if (error := abs(clock_error(self.clock))) > MAX_CLOCK_SKEW:
            yield (
                f"this host's clock has jumped; the times shown for nodes, alerts and charts are off by {span(error)}, "
                "until they have caught up or nodegate is restarted"
            )

    def access_notes(self) -> tuple[str, ...]:
        """Notes on pools whose API keys or WebSockets are probably not checked as the operator intends."""
        pools = {node.pool for node in self.snapshot().nodes}
        # Add the pools of the configured nodes, which the snapshot may still lack just after a reload.
        pools |= {node.pool for node in self.settings.nodes}
        in_use = self.policies.in_use()
        tunnels = tunnel_notes(each.loaded.policy for each in in_use)
        return (*key_notes(self.settings.gateway, in_use, pools), *tunnels)

    def status(self) -> StatusDocument:
        condition = self.condition()
        cluster = self.gateways()
        document = status_document(
            self.snapshot(),
            now=self.clock.now(),
            version=__version__,
            state=condition.state,
            faults=condition.faults,
            cluster=cluster,
            missing_guarantees=tuple(guarantee_notes(self.snapshot(), self.settings, cluster)),
            subscriptions=self.subscriptions.view(),
            panic_threshold=self.settings.safety.panic_threshold,
            notes=(
                *self.reloader.notes(),
                *self._host_notes(),
                *self.client_notes(),
                *self.access_notes(),
                *(self.api_keys.notes() if self.api_keys else ()),
                *trust_notes(self.snapshot().nodes, self.settings.cluster),
                *preference_notes(self.snapshot().lost_preferences, self.clock.now()),
                *release_notes(self.outdated_nodes(self.snapshot())),
                *self.haproxy_notes(),
                *self.disk_notes(),
                *kind_file_notes(cluster),
            ),
        )
        names = (*(pool.name for pool in document.pools), *companion_pools(self.settings).values())
        endpoints = endpoints_of(self.settings, names)
        memberships = self.api_keys.memberships() if self.api_keys else ()
        oldest = oldest_line(self.directory) if self.settings.gateway.access_log else None
        access_log = None if oldest is None else access_log_view(oldest.at, system_clock(self.clock).now())
        return document.model_copy(
            update={"endpoints": endpoints, "memberships": memberships, "access_log": access_log}
        )
