"""Autoscaling's data types: a pool's current nodes and load, the state stored on disk, and decisions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.model import Instant, Intent, Status
from nodegate.settings.pools import ScalingSettings


class Action(StrEnum):
    START = "start"
    """Run the configured command that starts a node."""
    DRAIN = "drain"
    """Begin to scale down by setting a node's intent to `remove`. The node is stopped later, once it has drained and
    left the registry."""
    STOP = "stop"
    """Run the configured command that stops a node."""
    NOTHING = "nothing"


class Phase(StrEnum):
    """The lifecycle phase of a node that autoscaling has started."""

    STARTING = "starting"
    """The node's start command is due, or has not returned yet."""
    RUNNING = "running"
    """The node is in the registry, or will register itself."""
    DRAINING = "draining"
    """The node's registry record has the intent `remove`."""
    GONE = "gone"
    """The node has left the pool, and its stop command is due."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A node of a pool as autoscaling sees it, whoever has started it."""

    id: str
    url: str
    kind: str
    status: Status
    since: Instant
    """When the node's current health status began."""
    intent: Intent = Intent.SERVE
    sessions: int = 0
    """The node's requests in flight."""
    routed: bool = True
    """Whether HAProxy has a server for the node."""
    reserve: bool = False
    """True for a backup-tier node that was not started by autoscaling. Such a node does not count towards the pool's
    size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingFacts:
    """The inputs of one scaling decision: a pool's current state and its scaling settings."""

    pool: str
    rules: ScalingSettings
    now: Instant
    members: tuple[Member, ...] = ()
    rate: float | None = None
    """The pool's requests per second; None if unknown."""
    blind: str = ""
    """Why too little is known for a scaling decision; normally empty."""
    in_charge: str = ""
    """The name of another gateway that scales this pool; empty if this gateway does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedNode:
    """A node that autoscaling has started."""

    id: str
    kind: str
    started_at: Instant
    """When the node's start was first requested."""
    at: Instant
    """When the node's current lifecycle phase began."""
    phase: Phase = Phase.STARTING
    url: str = ""
    joined: bool = False
    """True once the node has been healthy."""
    missing_since: Instant | None = None
    """When the node's registry record went missing unexpectedly; None if it has not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """One pool's autoscaling state, which is stored on disk."""

    own: Mapping[str, ManagedNode] = field(default_factory=dict)
    """The nodes that autoscaling has started, by id."""
    acted_at: Instant | None = None
    acted: str = ""
    """A description of the last scaling action."""
    failures: int = 0
    """The number of consecutive scaling actions that have failed."""
    failure: str = ""
    """The error of the latest failed scaling action."""
    surplus_since: Instant | None = None
    """Since when the pool has had more nodes than it needs; None if it has no node to spare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingDecision:
    """The next scaling action, with its reason and the node counts behind it."""

    action: Action
    why: str
    node: str = ""
    """The id of the node to act on; empty when doing nothing, or when starting a new node, which has no id yet."""
    wanted: int = 0
    """The target number of healthy nodes."""
    healthy: int = 0
    starting: int = 0
    broken: int = 0
