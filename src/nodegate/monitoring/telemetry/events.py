"""All kinds of events, with severity and meaning.

An `Event` is stored in the event log and shown to operators; `nodegate.monitoring.telemetry.logs.LogEvent` names log lines.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model import Instant
from nodegate.common.model.actor import Actor


class Severity(StrEnum):
    """Severity levels, in ascending order."""

    INFO = "info"
    WARNING = "warning"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        """0 to 2, for comparisons."""
        return list(Severity).index(self)


_I, _W, _C = Severity.INFO, Severity.WARNING, Severity.CRITICAL


class Kind(StrEnum):
    """An event type, with its severity and the topic within which kinds supersede each other ("" if stateless)."""

    _value_: str
    severity: Severity
    topic: str

    def __new__(cls, value: str, severity: Severity = _I, topic: str = "") -> Kind:
        """The first value is the member's name in settings and in the log."""
        kind = str.__new__(cls, value)
        kind._value_, kind.severity, kind.topic = value, severity, topic
        return kind

    NODE_UP = "node-up", _I, "status"  # a node is up
    NODE_DEGRADED = "node-degraded", _W, "status"  # a node is degraded and keeps a small share of the traffic
    NODE_DOWN = "node-down", _W, "status"  # a node is down
    NODE_UNKNOWN = "node-unknown", _W, "status"  # nothing recent is known of a node
    NODE_ADDED = "node-added"  # a node was declared
    NODE_REMOVED = "node-removed"  # a node's record is gone
    NODE_CHANGED = "node-changed"  # a field of a node other than its intent was changed
    INTENT = "intent", _I, "intent"  # an operator set a node to serve, drain or be removed
    NEIGHBOURS_LOST = "neighbours-lost", _W, "neighbours"  # a node has fewer than two neighbours
    NEIGHBOURS_BACK = "neighbours-back", _I, "neighbours"  # it has two or more again
    NEIGHBOUR_DEAD = "neighbour-dead", _W  # a watch at a node saw a neighbour die
    NEIGHBOUR_BACK = "neighbour-back"  # that neighbour is active again
    POOL_EMPTY = "pool-empty", _C, "service"  # no node of a pool gets requests
    POOL_SERVING = "pool-serving", _I, "service"  # a pool has a node for requests again
    POOL_STILL = "pool-still", _C, "motion"  # a pool is stalled: milestones or blocks have stopped
    POOL_MOVING = "pool-moving", _I, "motion"  # a pool's height rises again
    QUORUM_FAILED = "quorum-failed", _W  # too few nodes agreed on a quorum read
    QUORUM_OUTVOTED = "quorum-outvoted"  # a quorum read succeeded, but a node disagreed
    WITHHELD = "withheld", _W, "safety"  # a safety check withholds changes to a pool
    RELEASED = "released", _I, "safety"  # none of its changes are withheld any more
    REFUSED = "refused", _W  # HAProxy rejected a change
    REGISTRY_LOST = "registry-lost", _W, "link"  # the registry cannot be read
    REGISTRY_BACK = "registry-back", _I, "link"  # the registry can be read again
    REGISTRY_FAULT = "registry-fault", _W  # a registry record is malformed
    NODES_LOST = "nodes-lost", _C, "loss"  # the registry has lost nodes; they are kept until somebody decides
    NODES_SETTLED = "nodes-settled", _I, "loss"  # no node that the registry has lost waits for a decision
    LOSS_RESOLVED = "loss-resolved"  # an operator restored the lost nodes, or confirmed their removal
    HAPROXY_LOST = "haproxy-lost", _C, "link"  # HAProxy does not respond
    HAPROXY_BACK = "haproxy-back", _I, "link"  # HAProxy responds again
    HAPROXY_RESTARTED = "haproxy-restarted", _W  # HAProxy was restarted: its counters are reset
    RELAY_RESTARTED = "relay-restarted", _W  # the relay died or hung, and was replaced
    BANNED = "banned", _I, "ban"  # a client is banned
    UNBANNED = "unbanned", _I, "ban"  # a client's ban is over or was lifted
    BLOCK_REFUSED = "block-refused", _W  # a node wants a client blocked that it may not block
    POLICY_APPLIED = "policy-applied", _I, "policy"  # another version of a policy is active
    POLICY_FAULT = "policy-fault", _W  # a policy document could not be applied
    KEY_CHANGED = "key-changed"  # an API key was added, changed, rotated or revoked
    TOKEN_CHANGED = "token-changed"  # noqa: S105 -- the admin token or the metrics token was rotated
    PASSWORD_CHANGED = "password-changed"  # noqa: S105 -- a password of the dashboard was set or removed
    CACHE_PURGED = "cache-purged"  # cached responses were purged
    CERTIFICATE_ENDING = "certificate-ending", _W, "certificate"  # the listener's certificate expires soon
    CERTIFICATE_GOOD = "certificate-good", _I, "certificate"  # it no longer expires soon
    CERTIFICATE_REFUSED = "certificate-refused", _W  # a changed certificate file cannot be used
    STORAGE_FAULT = "storage-fault", _W  # log lines or bans cannot be written to disk
    TASK_RESTARTED = "task-restarted", _W  # a task of the daemon failed and was restarted
    STARTED = "started"  # nodegate was started
    STOPPED = "stopped"  # nodegate was stopped gracefully
    RELOADED = "reloaded"  # nodegate.toml was reloaded
    RELOAD_FAILED = "reload-failed", _W  # it could not be applied; the previous configuration stays active
    DOMINANT_CLIENT = "dominant-client", _W  # nearly all requests come from one private address
    PEER_LOST = "peer-lost", _W, "peer"  # another gateway of the cluster is gone
    PEER_BACK = "peer-back", _I, "peer"  # another gateway of the cluster is alive
    CHANGE_AT_RISK = "change-at-risk", _W  # a change was made while other gateways were unreachable
    CHANGE_LOST = "change-lost", _W  # a concurrent change on another gateway has overwritten it
    SCALED = "scaled"  # a pool was made larger or smaller
    SCALING_FAILED = "scaling-failed", _W  # the provider could not start or stop a node
    REGISTERED = "registered"  # an owner registered a node and confirmed it
    REGISTRATION = "registration"  # a registration was approved, or ended: rejected, banned, left, removed
    REGISTRATION_BAN = "registration-ban"  # a ban from registering was added or lifted
    SILENCE = "silence"  # alerts were silenced, or a silence was ended early
    ALERT_FIRING = "alert-firing", _W  # an alert fires
    ALERT_RESOLVED = "alert-resolved"  # an alert is resolved
    CHANNEL_FAILED = "channel-failed", _W, "channel"  # a channel fails; its alerts wait and are tried again
    CHANNEL_BACK = "channel-back", _I, "channel"  # a channel works again


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """One thing that happened.

    `subject` is `node/ID`, `pool/NAME`, `client/ADDRESS`, `peer/ID`, `policy/KIND`, `key/NAME`, `channel/NAME`, `registration/ID`,
    `gateway`, `registry` or `haproxy`. `text` is one sentence, and `data` holds JSON-serialisable values. `id` is the
    sequence number in the log, 0 until it is stored. An event with an `actor` is an audit entry."""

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
