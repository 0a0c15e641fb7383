"""Verdicts on nodes, and what they are judged by."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model.inventory import Inventory, Node
from nodegate.common.model.probing import Observation
from nodegate.common.model.routing import Plan, Running
from nodegate.common.model.times import Instant, Seconds
from nodegate.common.model.usage import Usage


class Status(StrEnum):
    """A verdict's word, from best to worst; unknown means no probe has said anything yet."""

    UP = "up"
    DEGRADED = "degraded"
    DOWN = "down"
    UNKNOWN = "unknown"

    @property
    def is_healthy(self) -> bool:
        return self in {Status.UP, Status.DEGRADED}


class Standing(StrEnum):
    """Whether a node's tier is to serve now; `nodegate.core.planner.tiers` decides it."""

    SERVES = "serves"
    REPLACES = "replaces"  # serves in place of better nodes, none of which does
    STANDBY = "standby"  # gets requests when HAProxy has none of the better nodes left
    WAITS = "waits"  # the same, after another tier on standby
    REPLACED = "replaced"  # down, or healthy again but not for long: a worse tier serves in its place


@dataclass(frozen=True, slots=True, kw_only=True)
class Criteria:
    """What a node must meet to be up; None switches a rule off.

    `max_lag` is in heights (blocks, milestones); `max_latency`, `max_head_age` and `max_stall` in seconds.
    `max_stall` None means: learn it from the pool's usual step.
    """

    max_lag: int | None = None
    min_peers: int | None = None
    min_version: str | None = None
    app: str | None = None
    chain: str | None = None
    max_latency: Seconds | None = None
    max_head_age: Seconds | None = None
    max_stall: Seconds | None = None
    require_pow: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The judgement on one node, and the little that the next judgement has to remember of this one.

    `since` is when `status` was taken on. `reasons` is empty only for a node that is up. `lag` is the
    distance in heights behind what a quorum of the pool supports. `streak` counts consecutive
    observations that contradict `status`, `failures` consecutive ones that ask for down; `height_at` is when
    `height` was first seen. `rules` names what speaks against the node now: rules of `nodegate.core.health`
    ("lag", "chain", …), or the FailureKind of a probe without a reading. A node in `reserve` is to get clients only when
    no better one serves. One whose provider grants no more gets nothing until `rests_until`, and is not down.
    `memory` is what the rules of `nodegate.core.health.memory` remember. `chain` is the last one that the node reported.
    """

    node_id: str
    status: Status
    since: Instant
    reasons: tuple[str, ...] = ()
    height: int | None = None
    lag: int | None = None
    latency: Seconds | None = None
    address: str | None = None
    version: str | None = None
    peers: int | None = None
    observed_at: Instant | None = None
    streak: int = 0
    height_at: Instant | None = None
    failures: int = 0
    rules: tuple[str, ...] = ()
    reserve: bool = False
    standing: Standing = Standing.SERVES
    rests_until: Instant | None = None
    memory: tuple[tuple[float, ...], ...] = ()
    chain: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolView:
    """What a pool's nodes together support: the quorum height, when it was reached, the usual time
    between two heights (None until learned) and from how many advances it was learned, and how many nodes
    had a vote. `stood_at` is when half of the nodes or more were last seen to stand there. `peak` is the highest height so
    far, first reached at `peak_at`: only new peaks teach the step. `stall_after` is for how many seconds a node's height may rest
    while the pool moves on (None until that is known)."""

    pool: str
    height: int | None = None
    height_at: Instant | None = None
    stood_at: Instant | None = None
    step: Seconds | None = None
    stall_after: Seconds | None = None
    voters: int = 0
    chain: str | None = None
    advances: int = 0
    peak: int | None = None
    peak_at: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Judgement:
    """All verdicts by node id, and the pools' views by pool name."""

    verdicts: Mapping[str, Verdict] = field(default_factory=dict)
    pools: Mapping[str, PoolView] = field(default_factory=dict)


_NO_TIME = Seconds(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """Everything the daemon knows after one pass; the one source of what CLI, API and UI show.

    `inventory` is None until the registry was read once. `registry_error` and `haproxy_error` say in words
    what is wrong now, None when all is well; the last good inventory and running state stay beside them.
    `refused` are changes that HAProxy did not take in this pass, `storage_faults` says what the disk does not take
    now. `websockets` counts those at nodes out of service, by node id. `usage` is that of nodes behind providers, as in
    `Granted`. `ready` is True once a first pass was applied.
    """

    at: Instant
    started_at: Instant
    passes: int = 0
    pass_duration: Seconds = _NO_TIME
    ready: bool = False
    inventory: Inventory | None = None
    judgement: Judgement = field(default_factory=Judgement)
    observations: Mapping[str, Observation] = field(default_factory=dict)
    plan: Plan = field(default_factory=Plan)
    running: Running | None = None
    websockets: Mapping[str, int] = field(default_factory=dict)
    usage: Mapping[str, Usage] = field(default_factory=dict)
    registry_error: str | None = None
    haproxy_error: str | None = None
    refused: tuple[str, ...] = ()
    storage_faults: tuple[str, ...] = ()

    @property
    def nodes(self) -> tuple[Node, ...]:
        """Those of the inventory; none until the registry was read once."""
        return () if self.inventory is None else self.inventory.nodes
