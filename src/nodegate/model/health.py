"""Health states of nodes and pools, the criteria for them, and the daemon's snapshot."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from nodegate.base.times import Instant, Seconds
from nodegate.model.call_stats import CallStats, Rescues
from nodegate.model.consensus import Consensus
from nodegate.model.holdings import Shortfall
from nodegate.model.inventory import Inventory, Node
from nodegate.model.preferences import LostPreference
from nodegate.model.probing import Observation
from nodegate.model.routing import Plan, Running
from nodegate.model.suspensions import Suspension
from nodegate.model.trust import Trust
from nodegate.model.usage import Usage
from nodegate.model.validators import NodeRegistrations


class Status(StrEnum):
    """Health status, from best to worst; unknown means that there is no probe result yet."""

    UP = "up"
    DEGRADED = "degraded"
    DOWN = "down"
    UNKNOWN = "unknown"

    def __init__(self, value: str) -> None:
        # A plain attribute is faster than a property, and this one is read several times per second for each node.
        self.is_healthy = value in {"up", "degraded"}


class Standing(StrEnum):
    """Whether a node's tier currently serves requests or waits as a backup (see `nodegate.planner.tiers`)."""

    SERVES = "serves"
    REPLACES = "replaces"  # a backup tier that serves, because no node of a preferred tier does
    STANDBY = "standby"  # the next backup tier: HAProxy uses it once no preferred node is left
    WAITS = "waits"  # a later backup tier, which is not next in line to take over
    REPLACED = "replaced"  # the tier is down or has only just recovered, so a backup tier serves instead


class DeprioritisedReason(StrEnum):
    """Why a healthy node has the minimum weight, so that it gets clients only while no better node serves."""

    BEHIND = "behind"  # gets blocks clearly later than its pool
    PROBE_FAILED = "probe-failed"
    DOUBTFUL_DATA = "doubtful-data"  # outvoted by other nodes, or too often unverifiable in audits
    SLOW = "slow"
    DISTANT = "distant"  # its pool has `prefer_near`, and the nearer nodes suffice


HEAD_AGE = "head age"
"""The name of the rule that limits the age of a node's latest block. All nodes fail it when their chain halts."""

MIN_STALL = Seconds(10.0)
"""Minimum stall limit, however fast the chain: a few probes must have a chance to see progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Criteria:
    """The requirements that a node must meet to be up. A requirement that is None is not checked, unless its field says
    otherwise."""

    max_lag: int | None = None
    """How many heights (blocks, milestones) a node may be behind its pool."""
    lag_seconds: Seconds | None = None
    """If set, a node may lack all blocks that the pool has added in this many seconds. `max_lag` is then only the
    starting value of a limit that follows the block rate (`health.lag_limit`)."""
    min_peers: int | None = None
    min_version: str | None = None
    app: str | None = None
    chain: str | None = None
    max_latency: Seconds | None = None
    max_head_age: Seconds | None = None
    max_stall: Seconds | None = None
    """Seconds for which a node's height may stay unchanged. If None, the limit is derived from the pool's block
    time."""
    min_stall: Seconds = MIN_STALL
    """The longest ordinary gap between two blocks. A stall limit that is derived from the block time is never lower."""
    require_pow: bool = False
    chain_names: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    """Display names of well-known chains, by chain id."""
    unit: str = "height"  # singular noun for one height in health reasons, such as "block" or "slot"

    @property
    def may_serve_while_syncing(self) -> bool:
        """Whether a node that reports itself as syncing may still serve if other evidence shows that it is current.
        False for beacon nodes, which refuse validator duties while they report syncing."""
        return self.unit != "slot"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHealth:
    """One node's health, including the counters and times that its next evaluation builds on."""

    node_id: str
    status: Status
    since: Instant
    """When `status` last changed."""
    reasons: tuple[str, ...] = ()
    """Descriptions of what is wrong with the node. Empty only if the node is up."""
    height: int | None = None
    lag: int | None = None
    """The number of blocks by which the node is behind the height that its pool agrees on."""
    latency: Seconds | None = None
    address: str | None = None
    version: str | None = None
    peers: int | None = None
    observed_at: Instant | None = None
    streak: int = 0
    """The number of consecutive probe results that contradict `status`."""
    height_at: Instant | None = None
    """When the node was first seen at `height`."""
    failures: int = 0
    """The number of consecutive probe results that call for marking the node as down."""
    rules: tuple[str, ...] = ()
    """The names of the health rules that the node fails, such as "lag" or "chain". After a failed probe, it has the
    `FailureKind` instead."""
    deprioritised: DeprioritisedReason | None = None
    ramp: float = 1.0
    """The fraction of its normal weight that the node has while its traffic is ramped up after an ejection."""
    near_factor: float = 1.0
    """A factor for the node's weight in a pool with `prefer_near`. It is 0 for a node that is too distant to be
    used."""
    standing: Standing = Standing.SERVES
    rests_until: Instant | None = None
    """The end of a cooldown after the node's provider has throttled it. Until then the node gets no traffic, but is not
    down."""
    chain: str | None = None
    """The chain that the node last reported."""
    head_time: Instant | None = None
    keeps_pace: bool = False  # its blocks' timestamps advance about as fast as time does
    catches_up: bool = False  # it is adding blocks that are too old for `max_head_age`
    missed: Instant | None = None
    """The timestamp of a block whose lack has marked the node down, until it has one that is as new."""
    is_unfit: bool = False
    """Whether the node's own last response, or a comparison, speaks against it. A failed probe does not change this.
    Safety checks never keep such a node in service."""

    def deprioritise(self, reason: DeprioritisedReason, text: str) -> NodeHealth:
        """Return a copy that is marked as deprioritised for `reason`, with `text` appended to `reasons`. If the node is
        already deprioritised, it keeps its earlier `DeprioritisedReason`."""
        return replace(self, deprioritised=self.deprioritised or reason, reasons=(*self.reasons, text))


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolView:
    """The state of a pool's chain, as derived from the probes of all its nodes."""

    pool: str
    height: int | None = None
    """The height that a quorum of the pool's nodes has reached."""
    height_at: Instant | None = None
    """When the pool reached `height`."""
    stood_at: Instant | None = None
    """The last time at which probes showed that at least half of the nodes had not advanced beyond `height`."""
    step: Seconds | None = None
    """The estimated block time; None until it is learned."""
    stall_after: Seconds | None = None
    """Seconds for which a node's height may stay unchanged while the pool advances; None until known."""
    voters: int = 0
    """The number of votes from which `height` was determined."""
    chain: str | None = None
    advances: int = 0
    """The number of height increases from which the block time was estimated. Only an increase beyond `peak` counts."""
    peak: int | None = None
    """The greatest height that the pool has reached."""
    peak_at: Instant | None = None
    """When the pool first reached `peak`."""
    reset_at: Instant | None = None
    """When the pool's height first became known, or when it last dropped by many blocks."""
    consensus: Consensus = field(default_factory=Consensus)
    """The result of comparing the nodes' blocks and data."""
    criteria: Criteria = field(default_factory=Criteria)
    """The health criteria in effect, with a lag limit that is adapted to the recent block rate."""
    recent_heights: tuple[tuple[Instant, int], ...] = ()
    """Pairs of a time and the height that the pool reached then, oldest first. They give the recent block rate."""
    trust: Trust = field(default_factory=Trust)
    by_owners: bool = False
    """Whether third parties' nodes have decided `height`, because no trusted node is current."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetHealth:
    """The health of all nodes by id, and the pools' views by name."""

    nodes: Mapping[str, NodeHealth] = field(default_factory=dict)
    pools: Mapping[str, PoolView] = field(default_factory=dict)


_NO_TIME = Seconds(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The daemon's state after one reconciliation; the single source for the CLI, API and UI."""

    at: Instant
    started_at: Instant
    clock_error: float = 0.0
    """Seconds by which the daemon's clock is ahead of the system's time."""
    passes: int = 0
    pass_duration: Seconds = _NO_TIME
    ready: bool = False
    """True once the daemon has applied a plan to HAProxy."""
    awaits_cluster: bool = False
    """True while HAProxy is given no nodes, because this gateway has never received the cluster's shared state."""
    inventory: Inventory | None = None
    """The nodes from the last successful read of the registry; None until the first."""
    health: FleetHealth = field(default_factory=FleetHealth)
    observations: Mapping[str, Observation] = field(default_factory=dict)
    plan: Plan = field(default_factory=Plan)
    running: Running | None = None
    websockets: Mapping[str, int] = field(default_factory=dict)
    """The number of WebSocket connections to each out-of-service node, by node id."""
    usage: Mapping[str, Usage] = field(default_factory=dict)
    """The cluster's calls to providers, by node (`NODE`) and by method (`NODE/METHOD`)."""
    usage_rates: Mapping[str, float] = field(default_factory=dict)
    """Recent calls per second to providers: all calls by node id, and the gateway's own under `NODE/(own)`."""
    calls: CallStats = field(default_factory=dict)
    rescues: Rescues = field(default_factory=Rescues)
    validator_registrations: Mapping[str, NodeRegistrations] = field(default_factory=dict)
    suspensions: Mapping[str, Suspension] = field(default_factory=dict)  # by owner
    shortfalls: Mapping[str, Shortfall] = field(default_factory=dict)  # by pool
    lost_preferences: tuple[LostPreference, ...] = ()
    """The trusted nodes that have lost their priority for some calls (`prefer_trusted`), or have only just regained
    it."""
    registry_error: str | None = None
    """Why the registry currently cannot be read. `inventory` keeps its last good value meanwhile."""
    haproxy_error: str | None = None
    """Why communication with HAProxy currently fails. `running` keeps its last good value meanwhile."""
    refused: tuple[str, ...] = ()
    """The changes that HAProxy rejected in this reconciliation."""
    storage_faults: tuple[str, ...] = ()
    """The current errors in writing files."""
    missing_guarantees: tuple[str, ...] = ()
    """Messages for the operator about consistency guarantees that pools lack. Each names the pools and the cause."""

    @property
    def system_time(self) -> Instant:
        """The snapshot's time, converted from the daemon's clock to the system's, so that it can be compared with
        calendar dates."""
        return Instant(self.at - self.clock_error)

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The inventory's nodes; empty until the first registry read."""
        if self.inventory is None:
            return ()
        return self.inventory.nodes
