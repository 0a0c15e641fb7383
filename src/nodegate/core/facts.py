"""The inputs of one reconciliation, as one value that `health` and then `planner` read."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace

from nodegate.common.model import (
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
from nodegate.common.model.trust import Trust
from nodegate.common.settings import Settings
from nodegate.core.node_index import NodeIndex, index_of

_NO_ROUTING = Routing(config_hash="")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcileFacts:
    """The state at `now`. `health` is the previous one until health is evaluated again.

    `observations` are the latest by node id, except for nodes whose records have changed since. `ages` gives, by node id,
    the maximum age of observations for rarely probed nodes (infinity: not probed at all). `criteria` and the remembered
    `chains` are by pool name. Pools without a chain `may_elect` one once the other gateways have been queried for theirs.

    The rest is filled in once HAProxy has responded: `running` is its whole routing, `main` only the main lanes.
    `affine` are the pools with sticky sessions, and `granted` is what providers allow their nodes."""

    now: Instant
    settings: Settings
    inventory: Inventory
    health: FleetHealth
    observations: Mapping[str, Observation] = field(default_factory=dict)
    criteria: Mapping[str, Criteria] = field(default_factory=dict)
    ages: Mapping[str, Seconds] = field(default_factory=dict)
    chains: Mapping[str, str] = field(default_factory=dict)
    may_elect: bool = True
    clock_error: float = 0.0
    """Seconds by which `now` and the observations' times are ahead of the system's time, after that was corrected."""

    running: Routing = _NO_ROUTING
    main: Routing = _NO_ROUTING
    affine: Set[str] = frozenset()
    granted: ProviderState = field(default_factory=ProviderState)
    distant: Set[str] = frozenset()
    """The nodes that the last reconciliation has deprioritised only because their pool prefers nearer ones."""
    stored_readings: Mapping[str, Reading] = field(default_factory=dict)
    """What the nodes kept before the daemon's start, by id."""

    @property
    def index(self) -> NodeIndex:
        return index_of(self.inventory.nodes)

    def healthy(self, nodes: Iterable[Node]) -> list[NodeHealth]:
        """The health of those `nodes` that are up or degraded."""
        found = (self.health.nodes.get(node.id) for node in nodes)
        return [health for health in found if health is not None and health.status.is_healthy]

    def with_health(self, health_by_node: Mapping[str, NodeHealth]) -> ReconcileFacts:
        if not health_by_node:
            return self
        previous = self.health
        return replace(self, health=replace(previous, nodes={**previous.nodes, **health_by_node}))

    def reading_of(self, node_id: str) -> Reading | None:
        """None unless the node's latest probe has succeeded."""
        observation = self.observations.get(node_id)
        return observation.reading if observation else None

    def last_reading_of(self, node_id: str) -> Reading | None:
        """A node may serve on after a failed probe, and still lacks what it lacked before."""
        observation = self.observations.get(node_id)
        return (observation.last_reading if observation else None) or self.stored_readings.get(node_id)

    def trust_of(self, pool: str) -> Trust:
        """Call this after the pool's health has been evaluated."""
        view = self.health.pools.get(pool)
        if view is None:
            return Trust()
        return view.trust

    def consensus_of(self, pool: str) -> Consensus:
        """Empty for a pool whose health has not been evaluated."""
        view = self.health.pools.get(pool)
        if view is None:
            return Consensus()
        return view.consensus
