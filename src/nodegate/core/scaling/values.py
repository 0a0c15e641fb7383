"""Scaling's data types: inputs, stored state and decisions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model import Instant, Intent, Status
from nodegate.common.settings import ScalingSettings


class Action(StrEnum):
    START = "start"  # call the start command
    DRAIN = "drain"  # give the record the intent remove; the stop command comes when the record is gone
    STOP = "stop"  # call the stop command
    NOTHING = "nothing"


class Phase(StrEnum):
    """The lifecycle phase of a managed node."""

    STARTING = "starting"  # the start command is due, or has not returned yet
    RUNNING = "running"  # it has a record, or will register itself
    DRAINING = "draining"  # its record has the intent remove
    GONE = "gone"  # its record is gone; the stop command is due


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A node of the pool. `since` is when its status began, `sessions` its requests in flight, `routed` whether HAProxy
    has a server for it. A `reserve` node is in a backup tier and does not count towards the pool's size."""

    id: str
    url: str
    kind: str
    status: Status
    since: Instant
    intent: Intent = Intent.SERVE
    sessions: int = 0
    routed: bool = True
    reserve: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingFacts:
    """A pool's state at `now`, and its scaling `rules`.

    `rate` is in requests per second (None: unknown). `blind` is the reason why no decision is possible, and `in_charge`
    the other gateway that decides for this pool; both are normally empty.
    """

    pool: str
    rules: ScalingSettings
    now: Instant
    members: tuple[Member, ...] = ()
    rate: float | None = None
    blind: str = ""
    in_charge: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedNode:
    """A node that nodegate started. `at` is when its phase began, `started_at` when it was first requested. `joined`
    is set once it has been healthy. `missing_since` is when its record first went missing unexpectedly."""

    id: str
    kind: str
    started_at: Instant
    at: Instant
    phase: Phase = Phase.STARTING
    url: str = ""
    joined: bool = False
    missing_since: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """One pool's scaling state. `own` has the managed nodes by id, `failures` counts consecutive failed actions, and
    `failure` is the latest error. `surplus_since` is when the pool first had a node too many."""

    own: Mapping[str, ManagedNode] = field(default_factory=dict)
    acted_at: Instant | None = None
    acted: str = ""
    failures: int = 0
    failure: str = ""
    surplus_since: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingDecision:
    """The next action and its reason. `node` is empty when starting a new node (it has no id yet) or doing nothing.
    `healthy`, `starting` and `broken` count nodes; `wanted` is the target number of healthy ones."""

    action: Action
    why: str
    node: str = ""
    wanted: int = 0
    healthy: int = 0
    starting: int = 0
    broken: int = 0
