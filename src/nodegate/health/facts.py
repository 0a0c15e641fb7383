"""The state of the nodes and of HAProxy, collected into one value for each reconciliation. Health evaluation and the
planner decide from it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace

from nodegate.base.memo import CallMemo, Memo
from nodegate.health.node_index import NodeIndex
from nodegate.model import (
    Consensus,
    Criteria,
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    Observation,
    ProviderState,
    Reading,
    Routing,
    Seconds,
)
from nodegate.model.trust import Trust
from nodegate.settings.sections import Settings

_NO_ROUTING = Routing(config_hash="")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcileFacts:
    """Everything that one reconciliation knows about the nodes and HAProxy. Each step returns an updated copy.

    The fields for HAProxy's running routing and the providers' remaining quotas are empty until the nodes' health has
    been evaluated.
    """

    now: Instant
    settings: Settings
    inventory: Inventory
    health: FleetHealth
    """The health of all nodes and pools. Until this reconciliation has evaluated health, the field holds the previous
    reconciliation's result."""
    observations: Mapping[str, Observation] = field(default_factory=dict)
    """The latest probe result, by node id. A node is left out if its entry in the registry has changed since the
    probe."""
    criteria: Mapping[str, Criteria] = field(default_factory=dict)
    """The requirements for a node to be up, by pool."""
    ages: Mapping[str, Seconds] = field(default_factory=dict)
    """For rarely probed nodes, by id: the seconds for which a probe result stays valid. The value is infinite for a
    node that is not probed."""
    chains: Mapping[str, str] = field(default_factory=dict)
    """By pool, the id of the chain that its nodes must be on, if an earlier reconciliation has determined it."""
    may_elect: bool = True
    """Whether a pool without a known chain may choose one from what its nodes report. False until the cluster's
    other gateways have been asked for their pools' chains."""
    clock_error: float = 0.0
    """Seconds by which the daemon's timestamps are ahead of the system clock, after the system clock was corrected."""

    running: Routing = _NO_ROUTING
    """The servers and maps that HAProxy has now, in all lanes."""
    main: Routing = _NO_ROUTING
    """HAProxy's running routing, reduced to each pool's backend for ordinary reads. The backends of the other lanes
    hold only copies of these servers."""
    affine: Set[str] = frozenset()
    """The names of the pools with sticky sessions."""
    granted: ProviderState = field(default_factory=ProviderState)
    """The usage, remaining quotas and cooldowns of the providers' nodes."""
    distant: Set[str] = frozenset()
    """The nodes that the last reconciliation has deprioritised only because their pool prefers nearer ones."""
    stored_readings: Mapping[str, Reading] = field(default_factory=dict)
    """By node id, how much chain history each node had, as saved before the daemon started."""
    memo: CallMemo = field(default_factory=Memo, compare=False)
    """A cache of function results from earlier reconciliations. It only saves time, and never changes a decision."""

    @property
    def index(self) -> NodeIndex:
        return self.memo.call(NodeIndex, self.inventory.nodes)

    def healthy(self, nodes: Iterable[Node]) -> list[NodeHealth]:
        """Return the health of each given node that is up or degraded."""
        found = (self.health.nodes.get(node.id) for node in nodes)
        return [health for health in found if health is not None and health.status.is_healthy]

    def with_health(self, health_by_node: Mapping[str, NodeHealth]) -> ReconcileFacts:
        if not health_by_node:
            return self
        previous = self.health
        return replace(self, health=replace(previous, nodes={**previous.nodes, **health_by_node}))

    def reading_of(self, node_id: str) -> Reading | None:
        """Return what the node reported in its latest probe, or None if that probe failed or there was none."""
        observation = self.observations.get(node_id)
        return observation.reading if observation else None

    def last_reading_of(self, node_id: str) -> Reading | None:
        """Return what the node reported in its last successful probe, even from before the daemon's start. A node
        may keep serving after a failed probe, and still lacks the data that it lacked before."""
        observation = self.observations.get(node_id)
        return (observation.last_reading if observation else None) or self.stored_readings.get(node_id)

    def trust_of(self, pool: str) -> Trust:
        """Return which of a pool's nodes are trusted, and which third parties may vote on its chain, height and data.
        Call it only after the pool's health has been evaluated: until then, all nodes count as trusted."""
        view = self.health.pools.get(pool)
        if view is None:
            return Trust()
        return view.trust

    def consensus_of(self, pool: str) -> Consensus:
        """Return the results of comparing a pool's nodes with each other; empty if its health has not been
        evaluated."""
        view = self.health.pools.get(pool)
        if view is None:
            return Consensus()
        return view.consensus
