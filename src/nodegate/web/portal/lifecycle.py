"""The lifecycle of a registered node: state transitions, probation weights and events. Pure.

An unconfirmed form emits no event, because anybody can submit one. Events omit owners' e-mail addresses, because they
go to channels that others read."""

from __future__ import annotations

from dataclasses import dataclass, replace

from nodegate.base.text.formats import readable
from nodegate.model import Instant, Intent, Node, NodeHealth, Seconds, Status
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.settings.sections import PortalSettings
from nodegate.web.portal.records import Mail, MailKind, Registration, State, mail_to

MAX_CREDITED_SECONDS = Seconds(30.0)
"""Caps the time in service credited between two checks, so that the gateway's downtime does not count."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeState:
    """A registered node in the latest snapshot."""

    node: Node | None
    health: NodeHealth | None
    fleet_up: bool


def next_state(
    registration: Registration, current: NodeState, now: Instant, elapsed: Seconds, settings: PortalSettings
) -> tuple[Registration, Mail | None]:
    """The next state of an active registration, `elapsed` after the last check, and the mail to send for it."""
    node = current.node
    health = current.health
    if node is None or node.intent is Intent.REMOVE:
        reason = registration.reason or "removed by the operator"
        return _removed(registration, now, reason, "The operator of this fleet removed it.")
    healthy = replace(registration, out_since=None, told_at=None)
    if node.intent is not Intent.SERVE or health is None:
        return healthy, None  # paused or drained: neither uptime nor downtime counts
    if health.status.is_healthy:
        proven = registration.proven + min(max(0.0, elapsed), MAX_CREDITED_SECONDS)
        healthy = replace(healthy, proven=Seconds(proven))
        if registration.told_at is None:
            return healthy, None
        return healthy, mail_to(healthy, MailKind.BACK, now)
    if health.status is Status.UNKNOWN:
        return registration, None  # keep the state while the health is unknown, as after a restart
    reasons = readable("; ".join(health.reasons))
    return _next_state_down(registration, reasons, now, settings, fleet_up=current.fleet_up)


def _next_state_down(
    registration: Registration, reasons: str, now: Instant, settings: PortalSettings, *, fleet_up: bool
) -> tuple[Registration, Mail | None]:
    """Handle a node that is down: notify its owner after `tell_after`, and remove it after `remove_after`. It is not
    removed while the whole fleet is down, or until `tell_after` has passed since the notification."""
    out_since = min(now, registration.out_since or now)
    down = replace(registration, out_since=out_since)
    downtime = now - out_since
    remove_after = settings.remove_after
    tell_after = min(settings.tell_after, remove_after or settings.tell_after)
    if down.told_at is None:
        if downtime < tell_after:
            return down, None
        notified = replace(down, told_at=now)
        return notified, mail_to(notified, MailKind.OUT, now, reasons)
    if remove_after is None or downtime < remove_after or now - down.told_at < tell_after or not fleet_up:
        return down, None
    return _removed(down, now, f"down for too long: {reasons}", f"It has been down for too long: {reasons}")


def _removed(registration: Registration, now: Instant, reason: str, detail: str) -> tuple[Registration, Mail]:
    ended = replace(registration, state=State.REMOVED, ended_at=now, reason=reason)
    return ended, mail_to(ended, MailKind.REMOVED, now, detail)


PROBATION_STEPS = 10
"""The number of steps in which a new node's weight rises to its full value. Each step costs a registry write."""


def probation_weight(proven: Seconds, settings: PortalSettings) -> int:
    """The weight of a node with `proven` seconds in service. It grows in equal steps from the first weight to the full
    one. It is never 0: without traffic a node could not prove itself."""
    full = settings.weight
    if proven >= settings.probation:
        return full
    share = int(PROBATION_STEPS * max(0.0, proven) / settings.probation) / PROBATION_STEPS
    first = settings.first_weight
    return max(1, round(full * (first + (1.0 - first) * share)))


_MESSAGES = {
    Kind.REGISTERED: {
        State.WAITING: "{url} is registered and is waiting for approval",
        State.APPROVED: "{url} is registered and may join the pool {pool}",
    },
    Kind.REGISTRATION: {
        State.APPROVED: "the registration of {url} is approved",
        State.REJECTED: "the registration of {url} is rejected: {reason}",
        State.BANNED: "the registration of {url} ended by a ban: {reason}",
        State.LEFT: "{url} has left: {reason}",
        State.REMOVED: "{url} is no longer registered: {reason}",
    },
}


def registration_event(
    registration: Registration, now: Instant, kind: Kind = Kind.REGISTRATION, *, was: State | None = None
) -> Event:
    """The event for an approved or ended registration or, with REGISTERED, for the owner's confirmation."""
    reason = registration.reason or "no reason given"
    text = _MESSAGES[kind][registration.state].format(
        url=registration.url, pool=registration.pool, reason=reason
    )
    return audit_event(
        now,
        kind,
        f"registration/{registration.id}",
        text,
        state=registration.state.value,
        url=registration.url,
        pool=registration.pool,
        node=registration.node_id,
        old=was and {"state": was.value},
        new={"state": registration.state.value},
    )
