"""The parts of a running gateway, as they see each other."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from nodegate import __version__
from nodegate.common.model import Snapshot
from nodegate.common.ports import Clock
from nodegate.common.settings import Settings
from nodegate.core.access import Role
from nodegate.core.policy.inforce import Policies
from nodegate.core.views.cluster import GatewaysDocument
from nodegate.core.views.models import OpenCounts, StatusDocument, SubscriptionsView
from nodegate.core.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
)
from nodegate.core.views.scaling import ScalingDocument
from nodegate.core.views.status import status_document
from nodegate.haproxy.runtime.cache import Cache
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.monitoring.alerting.condition import Condition, Conditions, condition_of, standing_rules
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.history import History
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.nodes.registry.embedded.losses import Recoverable

RoleOf = Callable[[str], Role | None]


class Firewall(Protocol):
    """HAProxy's counters and bans (`nodegate.haproxy.runtime.firewall`). All raise Unavailable."""

    async def tables(self) -> Tables:
        """What is counted now."""

    async def refusals(self) -> Tables:
        """Rules and bans alone, which costs less."""

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban an address or an IPv6 /64, because `node` asked for it (None: an operator did). Raises Malformed, and
        Refused where no policy is in force."""

    async def unban(self, client: str) -> bool:
        """Lift a ban; False when there was none."""


class Registrations(Protocol):
    """The operator's side of the registration page (`nodegate.web.portal.operator`). All raise Unavailable."""

    async def listed(self, state: str | None = None) -> RegistrationsDocument:
        """All registrations, or those in one state. Raises BadDocument for a word that is none."""

    async def approve(self, registration_id: str) -> RegistrationRow:
        """Let a waiting node join. Raises NotFound, Conflict when it does not wait."""

    async def reject(self, registration_id: str, reason: str) -> RegistrationRow:
        """Reject a node, or take it out; its owner gets a mail. Raises NotFound, Conflict when it has ended."""

    async def bans(self) -> RegistrationBansDocument:
        """Who may not register."""

    async def ban(self, subject: str, reason: str) -> RegistrationsEnded:
        """Ban an e-mail address, `@domain`, address or network: what is registered there ends, its owners get a mail. Raises
        BadDocument."""

    async def unban(self, subject: str) -> RegistrationBanRow:
        """Lift a ban. Raises NotFound, BadDocument."""


class Subscriptions(Protocol):
    """What clients have open (`nodegate.relay.monitor`)."""

    def view(self) -> SubscriptionsView | None:
        """The service and its numbers as they were last read; None where no pool takes subscriptions."""

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        """By pool and client. Raises Unavailable when the service hangs."""


@dataclass(eq=False, slots=True, kw_only=True)
class GatewayContext:
    """What the parts of a running gateway offer each other. The daemon makes one for all; a part that not every gateway has
    puts itself in when it is made."""

    settings: Settings
    clock: Clock
    directory: Path
    """The state directory."""
    registry: Recoverable
    snapshot: Callable[[], Snapshot]
    """What the daemon knows now."""
    wake: Callable[[], None]
    """Asks the daemon for a pass at once."""
    telemetry: Telemetry
    alerting: Alerting
    history: History = field(default_factory=History)
    role_of: RoleOf
    """The role of a bearer token, None for one that is not in force."""
    policies: Policies
    firewall: Firewall
    answers: Cache
    haproxy_metrics: Callable[[], Awaitable[bytes]]
    """The text of HAProxy's own exporter. Raises Unavailable when HAProxy does not answer."""
    subscriptions: Subscriptions
    lost_lines: Callable[[], int] = lambda: 0
    """How many lines of the access log the disk did not take."""
    scaling: Callable[[], ScalingDocument] = lambda: ScalingDocument(pools=())
    """The pools that are kept at their size."""
    registrations: Registrations | None = None
    """None while there is no portal."""
    gateways: Callable[[], GatewaysDocument] = lambda: GatewaysDocument(me=None)
    """The gateways of the cluster, as this one knows them."""
    conditions: Conditions = field(default_factory=Conditions)

    def condition(self) -> Condition:
        rules, service = standing_rules(self.settings.alerts), self.subscriptions.view()
        snapshot = self.snapshot()
        return self.conditions.now(
            snapshot,
            lambda: condition_of(
                snapshot, self.alerting.current_facts, self.clock.now(), rules, cluster=self.gateways().faults,
                subscriptions=None if service is None or service.ok else service.text,
            ),
        )  # fmt: skip

    def status(self) -> StatusDocument:
        condition = self.condition()
        return status_document(
            self.snapshot(), now=self.clock.now(), version=__version__, state=condition.state,
            faults=condition.faults, cluster=self.gateways(),
            subscriptions=self.subscriptions.view(),
            panic_threshold=self.settings.safety.panic_threshold,
        )  # fmt: skip
