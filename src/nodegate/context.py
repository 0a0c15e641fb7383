"""The gateway context: the interfaces that the parts of a running gateway share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Any, Protocol

from nodegate import __version__
from nodegate.common.error_output import dropped_lines
from nodegate.common.errors import Refused
from nodegate.common.memo import Memo
from nodegate.common.model import Snapshot
from nodegate.common.model.node_errors import UnmatchedErrors
from nodegate.common.pace import Pace
from nodegate.common.ports import Clock, clock_error, system_clock
from nodegate.common.settings import Settings
from nodegate.common.settings.companions import companion_pools
from nodegate.core.access import Role
from nodegate.core.api_keys import KeySettings, PlanSettings
from nodegate.core.health.rules import MAX_CLOCK_SKEW
from nodegate.core.joining import PoolKeys
from nodegate.core.policy.active import Policies
from nodegate.core.policy.key_requirement import key_notes
from nodegate.core.policy.tunnels import tunnel_notes
from nodegate.core.views.api_keys import IssuedKey, KeyRow
from nodegate.core.views.cache import PersistentFigures
from nodegate.core.views.cluster import GatewaysDocument, kind_file_notes
from nodegate.core.views.formats import span
from nodegate.core.views.guarantees import guarantee_notes
from nodegate.core.views.key_plans import KeyPlanRow
from nodegate.core.views.key_usage import Dimension, UsageDocument
from nodegate.core.views.models import MembershipRow, OpenCounts, StatusDocument, SubscriptionsView
from nodegate.core.views.preferences import preference_notes
from nodegate.core.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
)
from nodegate.core.views.releases import Release, outdated_nodes, release_notes
from nodegate.core.views.reload import ReloadDocument
from nodegate.core.views.scaling import ScalingDocument
from nodegate.core.views.status import access_log_view, endpoints_of, status_document
from nodegate.core.views.trust import trust_notes
from nodegate.haproxy.runtime.cache import Cache
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.monitoring.alerting.bans import AuditedBans
from nodegate.monitoring.alerting.condition import Condition, ConditionCache, condition_of, fault_rules
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.history import History
from nodegate.monitoring.telemetry.access_log import oldest_line
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Kind
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.nodes.registry.embedded.losses import Recoverable

RoleOf = Callable[[str], Role | None]


class Firewall(Protocol):
    """HAProxy's counters and bans (`nodegate.haproxy.runtime.firewall`). All raise Unavailable."""

    async def tables(self, *, top: int = 0, also: Collection[str] = ()) -> Tables:
        """The current counters. Of many clients, it lists only the `top` ones and those in `also`."""

    async def ban_of(self, client: str) -> Ban | None:
        """The current ban of an address or a key. Raises Malformed."""

    async def refusals(self) -> Tables:
        """Only the rule counters and bans, which is cheaper."""

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban an address or /64 for `node` (None: an operator). Raises Malformed, or Refused without a policy."""

    async def unban(self, client: str) -> bool:
        """Lift a ban; False when there was none."""


class KeyPlans(Protocol):
    """The plans of API keys (`nodegate.gateway.api_keys.plans`). They raise as `ApiKeys` does."""

    async def rows(self) -> Sequence[KeyPlanRow]:
        """All plans, by name."""

    async def row(self, name: str) -> KeyPlanRow:
        """One of them."""

    async def add(self, name: str, settings: PlanSettings) -> KeyPlanRow:
        """Create a plan. Raises Conflict if the name is taken."""

    async def update(self, name: str, changes: Mapping[str, Any]) -> KeyPlanRow:
        """Replace these fields of `PlanSettings`, which must be valid."""

    async def delete(self, name: str) -> KeyPlanRow:
        """Raises Conflict while a key that is not revoked has the plan."""


class ApiKeys(Protocol):
    """Clients' API keys (`nodegate.gateway.api_keys`). All raise Unavailable, and NotFound for an unknown name. Changes
    raise Refused for a policy's key, Conflict after a concurrent change, and BadDocument for an unknown pool or plan."""

    @property
    def plans(self) -> KeyPlans:
        """The plans that keys can have."""

    async def rows(self) -> Sequence[KeyRow]:
        """The stored keys and those of policies, by name."""

    async def row(self, name: str) -> KeyRow:
        """One of them."""

    async def add(self, name: str, settings: KeySettings) -> IssuedKey:
        """Create a key. The limits that are set in `settings` override its plan. Raises Conflict if the name is taken."""

    async def update(self, name: str, changes: Mapping[str, Any], inherit: Collection[str] = ()) -> KeyRow:
        """As `KeyRecord.updated`. The changes must be valid."""

    async def rotate(self, name: str, grace: float) -> IssuedKey:
        """Replace the secret. The old one works for `grace` more seconds."""

    async def revoke(self, name: str) -> KeyRow:
        """Refuse the key from now on."""

    def memberships(self) -> tuple[MembershipRow, ...]:
        """The valid keys that `nodegate join` has made. Never raises."""

    def notes(self) -> tuple[str, ...]:
        """Notes about keys that this release cannot enforce in full. Never raises."""

    def pool_keys(self) -> PoolKeys:
        """All keys that `nodegate join` has made. Never raises."""

    def enforced_version(self, name: str) -> str:
        """Identifies the version of a stored key that HAProxy has been given; empty if it has none. Never raises."""

    def enforced_plan_version(self, name: str) -> str:
        """The same for a plan."""

    async def usage(
        self, since: date | None, until: date | None, key: str | None, by: Sequence[Dimension]
    ) -> UsageDocument:
        """The usage of one key or all; by default in this month. Raises Unsafe if it has too many rows."""


class Registrations(Protocol):
    """The operator's side of the registration page (`nodegate.web.portal.operator`). All raise Unavailable."""

    async def listed(self, state: str | None = None) -> RegistrationsDocument:
        """List all registrations, or those in one state. Raises BadDocument for an unknown state."""

    async def approve(self, registration_id: str) -> RegistrationRow:
        """Admit a pending node. Raises NotFound, or Conflict if it is not pending."""

    async def reject(self, registration_id: str, reason: str) -> RegistrationRow:
        """Reject or remove a node, and mail its owner. Raises NotFound, or Conflict if the registration has ended."""

    async def bans(self) -> RegistrationBansDocument:
        """List the registration bans."""

    async def ban(self, subject: str, reason: str) -> RegistrationsEnded:
        """Ban an e-mail, `@domain`, IP, network or a node's owner: end its registrations, mail the owners. Raises BadDocument."""

    async def unban(self, subject: str) -> RegistrationBanRow:
        """Lift a ban. Raises NotFound, BadDocument."""


class Suspensions(Protocol):
    """The owners whose nodes have lied (`nodegate.gateway.daemon.suspensions`). All raise Unavailable."""

    async def has(self, owner: str) -> bool:
        """Whether the owner is suspended."""

    async def lift(self, owner: str) -> None:
        """End the owner's suspension, if there is one. The nodes stay drained."""


class Subscriptions(Protocol):
    """Clients' open WebSockets, subscriptions and filters (`nodegate.gateway.relay.monitor`)."""

    def view(self) -> SubscriptionsView | None:
        """The relay's state and counters as last read; None if no pool accepts subscriptions."""

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        """Counts by pool and client. Raises Unavailable if the relay hangs."""


class Reloader:
    """Reloads nodegate.toml (`nodegate.gateway.wiring.supervisor`). This base class is for a gateway without a file."""

    async def reload(self) -> ReloadDocument:
        """Apply the file. Raises Refused without one, and Unsafe if the previous configuration stays active."""
        raise Refused("there is nothing to reload: nodegate was started without a file (--config)")

    def notes(self) -> tuple[str, ...]:
        """Where the running configuration differs from the files."""
        return ()


class PersistentCache(Protocol):
    """The cache of finalized data (`nodegate.gateway.relay.cache_service`)."""

    async def figures(self) -> PersistentFigures | None:
        """Its state; None if it is disabled."""

    async def purge(self, method: str | None, text: str | None, node: str | None = None) -> int:
        """Like `Cache.purge`; with `node`, only the entries that it has supplied or confirmed. Raises Unavailable."""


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
    """For a registry with stale reads: raises Conflict or Unavailable unless the node as last read is current."""
    roll_back: Callable[[], Awaitable[tuple[str, ...]]] | None = None
    """For Consul and Kubernetes: returns to the registry's state before the recovery from a data loss."""
    gateways: Callable[[], GatewaysDocument] = lambda: GatewaysDocument(me=None)
    """Returns this gateway's view of the cluster."""
    unconfirmed: Callable[[str], Awaitable[str | None]] = _no_other_gateways
    """Waits briefly until the other gateways enforce a change of `key/NAME`, `client/ADDRESS` or `policy/KIND`. Returns
    a warning that names those that have not confirmed it, or None."""
    reloader: Reloader = field(default_factory=Reloader)
    client_notes: Callable[[], tuple[str, ...]] = lambda: ()
    """Returns advice about clients' addresses."""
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
        """For operators' bans and unbans."""
        return AuditedBans(self.firewall, self.alerting, self.clock)

    def audit(self, kind: Kind, subject: str, text: str, /, **data: object) -> None:
        """Record a change by the current actor; `data` is as in `audit_event`."""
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
        # After a reload, the snapshot may still lack these.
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
