"""Health states of nodes and pools, the criteria for them, and the daemon's snapshot."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from nodegate.common.model.call_stats import CallStats, Rescues
from nodegate.common.model.consensus import Consensus
from nodegate.common.model.holdings import Shortfall
from nodegate.common.model.inventory import Inventory, Node
from nodegate.common.model.preferences import LostPreference
from nodegate.common.model.probing import Observation
from nodegate.common.model.routing import Plan, Running
from nodegate.common.model.suspensions import Suspension
from nodegate.common.model.times import Instant, Seconds
from nodegate.common.model.trust import Trust
from nodegate.common.model.usage import Usage
from nodegate.common.model.validators import NodeRegistrations


class Status(StrEnum):
    """Health status, from best to worst; unknown means that there is no probe result yet."""

    UP = "up"
    DEGRADED = "degraded"
    DOWN = "down"
    UNKNOWN = "unknown"

    def __init__(self, value: str) -> None:
        # Not a property: it is read several times per node and second.
        self.is_healthy = value in {"up", "degraded"}


class Standing(StrEnum):
    """The failover role of a node's tier, decided by `nodegate.core.planner.tiers`."""

    SERVES = "serves"
    REPLACES = "replaces"  # serves because no node of a preferred tier does
    STANDBY = "standby"  # backup: gets requests when HAProxy has no preferred node left
    WAITS = "waits"  # backup behind another standby tier
    REPLACED = "replaced"  # down or only just recovered: a backup tier serves instead


class DeprioritisedReason(StrEnum):
    """Why a healthy node has the minimum weight, so that it gets clients only while no better node serves."""

    BEHIND = "behind"  # gets blocks clearly later than its pool
    PROBE_FAILED = "probe-failed"
    DOUBTFUL_DATA = "doubtful-data"  # outvoted by other nodes, or too often unverifiable in audits
    SLOW = "slow"
    DISTANT = "distant"  # its pool has `prefer_near`, and the nearer nodes suffice


MIN_STALL = Seconds(10.0)
"""Minimum stall limit, however fast the chain: a few probes must have a chance to see progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Criteria:
    """The requirements for a node to be up; None disables a rule.

    `max_lag` is in heights (blocks, milestones); `max_latency`, `max_head_age` and `max_stall` in seconds.
    `max_stall` None means: derive it from the pool's block time, but allow at least `min_stall`, the longest ordinary
    gap between two blocks. With `lag_seconds`, a node may lack the blocks of that many seconds, and `max_lag` is only
    the starting point (`core.health.lag_limit`). `chain_names` has the names of well-known chains, for display.
    """

    max_lag: int | None = None
    lag_seconds: Seconds | None = None
    min_peers: int | None = None
    min_version: str | None = None
    app: str | None = None
    chain: str | None = None
    max_latency: Seconds | None = None
    max_head_age: Seconds | None = None
    max_stall: Seconds | None = None
    min_stall: Seconds = MIN_STALL
    require_pow: bool = False
    chain_names: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    unit: str = "height"  # singular noun for one height in health reasons, such as "block" or "slot"

    @property
    def may_serve_while_syncing(self) -> bool:
        """Whether other evidence can override a node's syncing flag. A beacon node refuses duties while it sets it."""
        return self.unit != "slot"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHealth:
    """One node's health state, plus what the next evaluation needs from this one.

    `since` is when `status` last changed. `reasons` is empty only if the node is up. `lag` is the distance behind the
    pool's quorum height. `streak` counts consecutive observations that contradict `status`, `failures` those that call
    for down. `height_at` is when `height` was first seen. `rules` names the failing rules of `nodegate.core.health`
    ("lag", "chain", …), or the FailureKind of a failed probe. A node throttled by its provider gets no traffic until
    `rests_until`, but is not down. `chain` is the last one that the node reported.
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
    deprioritised: DeprioritisedReason | None = None
    ramp: float = 1.0  # the share of its weight that it has while it returns from an ejection
    near_factor: float = 1.0  # multiplies its weight while its pool prefers near nodes; 0 for the others
    standing: Standing = Standing.SERVES
    rests_until: Instant | None = None
    chain: str | None = None
    head_time: Instant | None = None
    keeps_pace: bool = False  # its blocks' timestamps advance about as fast as time does

    def deprioritise(self, reason: DeprioritisedReason, text: str) -> NodeHealth:
        """Return a deprioritised copy, with `text` added to its `reasons`. Of several reasons, the first one stays."""
        return replace(self, deprioritised=self.deprioritised or reason, reasons=(*self.reasons, text))


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolView:
    """A pool's consensus: the quorum `height`, when it was reached, and the number of `voters`. `stood_at` is when at
    least half of the nodes were last seen at that height. `step` is the block time (None until learned), estimated from
    `advances` samples; only a new `peak` (the maximum height, first reached at `peak_at`) counts as a sample.
    `stall_after` is how many seconds a node may stall while the pool advances (None until known). `consensus` is
    the result of comparing the nodes' blocks and data. `criteria` are those in effect, with the lag limit that was
    derived from `recent_heights` (when the pool reached which height, oldest first). `by_owners`: third parties have
    decided the height, because no trusted node is current. `reset_at` is when the height was first known, or last fell far."""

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
    reset_at: Instant | None = None
    consensus: Consensus = field(default_factory=Consensus)
    criteria: Criteria = field(default_factory=Criteria)
    recent_heights: tuple[tuple[Instant, int], ...] = ()
    trust: Trust = field(default_factory=Trust)
    by_owners: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetHealth:
    """The health of all nodes by id, and the pools' views by name."""

    nodes: Mapping[str, NodeHealth] = field(default_factory=dict)
    pools: Mapping[str, PoolView] = field(default_factory=dict)


_NO_TIME = Seconds(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The daemon's state after one reconciliation; the single source for the CLI, API and UI.

    `inventory` is None until the first registry read. `registry_error` and `haproxy_error` describe current failures;
    the last good inventory and running state are kept meanwhile. `refused` lists the changes that HAProxy rejected in
    this reconciliation, `storage_faults` the current write errors. `websockets` counts connections to out-of-service
    nodes, by node id. `usage` and `usage_rates` are as in `ProviderState`. `ready` is True once a plan has been applied.
    With `awaits_cluster`, HAProxy gets no nodes, because this gateway has never had the cluster's state.
    """

    at: Instant
    started_at: Instant
    clock_error: float = 0.0  # as in `ReconcileFacts`
    passes: int = 0
    pass_duration: Seconds = _NO_TIME
    ready: bool = False
    awaits_cluster: bool = False
    inventory: Inventory | None = None
    health: FleetHealth = field(default_factory=FleetHealth)
    observations: Mapping[str, Observation] = field(default_factory=dict)
    plan: Plan = field(default_factory=Plan)
    running: Running | None = None
    websockets: Mapping[str, int] = field(default_factory=dict)
    usage: Mapping[str, Usage] = field(default_factory=dict)
    usage_rates: Mapping[str, float] = field(default_factory=dict)
    calls: CallStats = field(default_factory=dict)
    rescues: Rescues = field(default_factory=Rescues)
    validator_registrations: Mapping[str, NodeRegistrations] = field(default_factory=dict)
    suspensions: Mapping[str, Suspension] = field(default_factory=dict)  # by owner
    shortfalls: Mapping[str, Shortfall] = field(default_factory=dict)  # by pool
    lost_preferences: tuple[LostPreference, ...] = ()  # also those that have just been regained
    registry_error: str | None = None
    haproxy_error: str | None = None
    refused: tuple[str, ...] = ()
    storage_faults: tuple[str, ...] = ()
    missing_guarantees: tuple[str, ...] = ()  # for the operator, each with its pools and its reason

    @property
    def system_time(self) -> Instant:
        """`at` on the system's clock, for comparisons with dates."""
        return Instant(self.at - self.clock_error)

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The inventory's nodes; empty until the first registry read."""
        if self.inventory is None:
            return ()
        return self.inventory.nodes
