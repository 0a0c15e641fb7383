"""All kinds of events, with severity and meaning.

An `Event` is stored in the event log and shown to operators; `nodegate.monitoring.telemetry.logs.LogEvent` names log
lines. The docstrings of the kinds are the text of docs/reference/event-kinds.md; their links are relative to docs/.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.model import Instant
from nodegate.model.actor import Actor


class Severity(StrEnum):
    """Severity levels, in ascending order."""

    INFO = "info"
    WARNING = "warning"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        """The severity as a number from 0 (info) to 2 (critical), for comparisons."""
        return list(Severity).index(self)


_I = Severity.INFO
_W = Severity.WARNING
_C = Severity.CRITICAL


class Kind(StrEnum):
    """A kind of event, with its default severity and its topic.

    Kinds with the same topic are alternative states of one subject, such as `node-up` and `node-down`. The topic is ""
    for one-off events.
    """

    _value_: str
    severity: Severity
    topic: str

    def __new__(cls, value: str, severity: Severity = _I, topic: str = "") -> Kind:
        """Create a member. `value` is the kind's name in settings and in the event log."""
        kind = str.__new__(cls, value)
        kind._value_ = value
        kind.severity = severity
        kind.topic = topic
        return kind

    NODE_UP = "node-up", _I, "status"
    """A node is healthy."""
    NODE_DEGRADED = "node-degraded", _W, "status"
    """A node is degraded, and keeps a small share of the traffic. The event's text gives the reasons."""
    NODE_DOWN = "node-down", _W, "status"
    """A node is down. The event's text gives the reasons."""
    NODE_UNKNOWN = "node-unknown", _W, "status"
    """There is no recent probe result for a node."""
    NODE_ADDED = "node-added"
    """A node was added."""
    NODE_REMOVED = "node-removed"
    """A node was deleted from the registry."""
    NODE_CHANGED = "node-changed"
    """A node's weight, or another field except its intent, was changed."""
    INTENT = "intent", _I, "intent"
    """A node's desired state (intent) was set to serve, drain or remove."""
    NEIGHBOURS_LOST = "neighbours-lost", _W, "neighbours"
    """A node has fewer than two neighbours."""
    NEIGHBOURS_BACK = "neighbours-back", _I, "neighbours"
    """A node has two or more neighbours again."""
    NEIGHBOUR_DEAD = "neighbour-dead", _W
    """[`nodegate neighbours watch`](tools/provision.md#iri-neighbours-and-hornet-peers) reported a dead neighbour of a node."""
    NEIGHBOUR_BACK = "neighbour-back"
    """A node's neighbour that was reported dead is active again."""
    NEIGHBOUR_ADDED = "neighbour-added"
    """An operator added a neighbour to a node in the [dashboard](guides/dashboard.md#manage-neighbours)."""
    NEIGHBOUR_REMOVED = "neighbour-removed"
    """An operator removed a neighbour from a node."""
    POOL_EMPTY = "pool-empty", _C, "service"
    """A pool has no node that can take requests."""
    POOL_SERVING = "pool-serving", _I, "service"
    """A pool can serve requests again."""
    POOL_STILL = "pool-still", _C, "motion"
    """A pool is stalled: its height has not risen for [`alerts.still_after`](reference/settings.md#alerts)."""
    POOL_MOVING = "pool-moving", _I, "motion"
    """A stalled pool's height is rising again."""
    QUORUM_FAILED = "quorum-failed", _W
    """Too few nodes agreed on a [quorum read](concepts/failover.md#quorum-reads)."""
    QUORUM_OUTVOTED = "quorum-outvoted"
    """A quorum read succeeded, but one node disagreed."""
    CACHE_MISMATCH = "cache-mismatch", _W
    """A [recheck](concepts/caching.md#rechecks) found a cache entry that differs from a node's result."""
    OWNER_SUSPENDED = "owner-suspended", _C
    """An [audit](concepts/trust.md#audits) proved a response false, and all nodes of that owner were drained."""
    SUSPENSION_LIFTED = "suspension-lifted"
    """An operator ended an owner's suspension."""
    WITHHELD = "withheld", _W, "safety"
    """A [safety check](concepts/health-checks.md#safety-checks) is blocking changes to a pool."""
    RELEASED = "released", _I, "safety"
    """Safety checks no longer block any change to a pool."""
    REFUSED = "refused", _W
    """HAProxy rejected a change."""
    REGISTRY_LOST = "registry-lost", _W, "link"
    """The registry cannot be read."""
    REGISTRY_BACK = "registry-back", _I, "link"
    """The registry can be read again."""
    REGISTRY_FAULT = "registry-fault", _W
    """A record in the registry is malformed."""
    NODES_LOST = "nodes-lost", _C, "loss"
    """[Nodes are missing from the registry](troubleshooting.md#nodes-are-missing-from-the-registry). They keep
    serving until an operator decides."""
    NODES_SETTLED = "nodes-settled", _I, "loss"
    """No node that is missing from the registry still awaits an operator's decision."""
    DATA_LOST = "data-lost", _C, "data"
    """Consul or Kubernetes has lost data or gone back in time, and the gateways have
    [written their changes back](concepts/clustering.md#recovery-from-registry-data-loss)."""
    DATA_SETTLED = "data-settled", _I, "data"
    """No data loss in Consul or Kubernetes still awaits an operator's decision."""
    LOSS_RESOLVED = "loss-resolved"
    """An operator restored the missing nodes, confirmed their removal, or rolled the registry back."""
    HAPROXY_LOST = "haproxy-lost", _C, "link"
    """HAProxy does not respond."""
    HAPROXY_BACK = "haproxy-back", _I, "link"
    """HAProxy responds again."""
    HAPROXY_RESTARTED = "haproxy-restarted", _W
    """HAProxy was restarted, which resets its counters."""
    RELAY_RESTARTED = "relay-restarted", _W
    """The relay crashed or hung, and was replaced."""
    DAEMON_HUNG = "daemon-hung", _W
    """The daemon was stopped or [hung](troubleshooting.md#the-daemon-hangs), and did not update the routing."""
    BANNED = "banned", _I, "ban"
    """A client was banned by the policy or by an operator."""
    UNBANNED = "unbanned", _I, "ban"
    """A client's ban expired or was lifted."""
    BLOCK_REFUSED = "block-refused", _W
    """Only in stored events: the former remote firewall refused a node's request to block a client."""
    POLICY_APPLIED = "policy-applied", _I, "policy"
    """Another version of a policy became active."""
    POLICY_FAULT = "policy-fault", _W
    """A policy document could not be applied."""
    KEY_CHANGED = "key-changed"
    """An [API key](guides/api-keys.md) was added, changed, rotated or revoked."""
    PLAN_CHANGED = "plan-changed"
    """A [plan](guides/api-keys.md#plans) of API keys was added, changed, deleted or restored."""
    KEY_QUOTA_WARNING = "key-quota-warning", _W
    """An API key has used 80% of [a quota](guides/api-keys.md#quota-and-expiry-alerts)."""
    KEY_QUOTA_EXHAUSTED = "key-quota-exhausted", _W
    """An API key has used all of a quota, and is refused until it renews."""
    KEY_EXPIRING = "key-expiring", _W
    """An API key expires within a week, or within a day."""
    TOKEN_CHANGED = "token-changed"  # noqa: S105
    """The admin token or the metrics token was rotated."""
    PASSWORD_CHANGED = "password-changed"  # noqa: S105
    """A dashboard password was set or removed."""
    CACHE_PURGED = "cache-purged"
    """Cached responses were purged."""
    CERTIFICATE_ENDING = "certificate-ending", _W, "certificate"
    """The gateway's certificate expires within two weeks."""
    CERTIFICATE_GOOD = "certificate-good", _I, "certificate"
    """The certificate is no longer close to its expiry."""
    CERTIFICATE_REFUSED = "certificate-refused", _W
    """A changed certificate file cannot be used."""
    STORAGE_FAULT = "storage-fault", _W
    """The access log or the bans cannot be written to disk."""
    TASK_RESTARTED = "task-restarted", _W
    """A task inside the daemon failed and was restarted."""
    STARTED = "started"
    """nodegate was started."""
    STOPPED = "stopped"
    """nodegate was stopped gracefully."""
    RELOADED = "reloaded"
    """nodegate.toml was [reloaded](reference/configuration.md#reload). The event lists the changes."""
    RELOAD_FAILED = "reload-failed", _W
    """A reload failed, and the previous configuration stays active. The event gives the reason."""
    DOMINANT_CLIENT = "dominant-client", _W
    """Nearly all requests come from one private address, which is probably [a proxy](guides/behind-a-proxy.md)."""
    CONNECTIONS_REFUSED = "connections-refused", _W
    """An address has reached its limit of [connections](concepts/firewall.md#connections) or open requests."""
    PEER_LOST = "peer-lost", _W, "peer"
    """Another gateway of the cluster is unreachable."""
    PEER_BACK = "peer-back", _I, "peer"
    """Another gateway of the cluster has joined, or is reachable again."""
    CHANGE_AT_RISK = "change-at-risk", _W
    """Other gateways have [not confirmed](guides/high-availability.md#restrict-access-on-every-gateway) a change of a key, ban or policy."""
    CHANGE_LOST = "change-lost", _W
    """Only in stored events: a change to the former `gateways://` registry was overwritten by a concurrent one."""
    SCALED = "scaled"
    """[Autoscaling](guides/autoscaling.md) started, drained or stopped a node."""
    SCALING_FAILED = "scaling-failed", _W
    """Autoscaling could not start or stop a node."""
    REGISTERED = "registered"
    """An owner confirmed a node on the [registration page](guides/community-pool.md#2-open-the-registration-page)."""
    REGISTRATION = "registration"
    """A registration was approved, or it ended: rejected, banned, withdrawn or removed."""
    REGISTRATION_BAN = "registration-ban"
    """A ban from registering nodes was added or lifted."""
    SILENCE = "silence"
    """Alerts were silenced, or a silence was ended early."""
    ALERT_FIRING = "alert-firing", _W
    """An [alert](guides/alerts.md) started firing."""
    ALERT_RESOLVED = "alert-resolved"
    """An alert was resolved."""
    CHANNEL_FAILED = "channel-failed", _W, "channel"
    """An alert channel is failing. Its alerts are queued and retried."""
    CHANNEL_BACK = "channel-back", _I, "channel"
    """An alert channel that was failing works again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """One thing that happened.

    `subject` is `node/ID`, `pool/NAME`, `client/ADDRESS`, `peer/ID`, `policy/KIND`, `key/NAME`, `plan/NAME`,
    `channel/NAME`, `registration/ID`, `gateway`, `registry` or `haproxy`. `text` is one sentence, and `data` holds
    JSON-serialisable values. `id` is the sequence number in the log, 0 until it is stored. An event with an `actor` is
    an audit entry."""

    at: Instant
    kind: Kind
    subject: str
    text: str
    severity: Severity
    data: Mapping[str, object] = field(default_factory=dict)
    actor: Actor | None = None
    id: int = 0


def event(
    at: Instant, kind: Kind, subject: str, text: str, /, *, severity: Severity | None = None, **data: object
) -> Event:
    """An event, with the kind's own severity unless another is given; data of None is left out."""
    known = {key: value for key, value in data.items() if value is not None}
    return Event(at=at, kind=kind, subject=subject, text=text, severity=severity or kind.severity, data=known)
