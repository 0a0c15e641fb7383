"""What the EVM nodes of a pool can serve, although they do not report it, and when to probe for that."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf

from nodegate.common.model import LOG_WINDOW_BLOCKS, BlockParameter, Instant, LogWitness, Node, Seconds
from nodegate.core.health.consensus.block_parameter import ParameterProbe
from nodegate.core.health.consensus.log_retention import LogLimit, LogSearch
from nodegate.core.health.consensus.schedule import (
    CALLS_PER_ROUND,
    MAX_BUDGET_ADVANCE,
    MAX_ROUND_NODES,
    ROUND_INTERVAL,
    Candidate,
    metered_interval,
)

PROBE_INTERVAL = Seconds(8.0)
"""Seconds between the probes of a node. Like rounds, they reach at most `MAX_ROUND_NODES` nodes in that time."""

IDLE_DELAY = Seconds(300.0)
"""Seconds by which an idle pool postpones them."""

SEARCH_INTERVAL = Seconds(600.0)
"""Seconds until a search that has found no logs at all is repeated, unless the chain has doubled its length before."""

MAX_STEPS = 100
MAX_METERED_STEPS = 4
"""Blocks that one probe looks at. A longer search continues in the next probe."""

BALANCE_CALLS = 5
CALLS_PER_STEP = 3
METERED_SLOWDOWN = 2
"""A provider's probes are spaced so that they take half as much of its quota as rounds do."""

DECLARED_LIMIT = "first_receipt"
"""The node option that replaces the search."""


def max_steps(node: Node) -> int:
    if metered_interval(node) is None:
        return MAX_STEPS
    return MAX_METERED_STEPS


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCapabilities:
    """One node's probes. The next one is `due_at` this time; the last search for logs ended at `searched_at`."""

    logs: LogSearch = field(default_factory=LogSearch)
    parameter: ParameterProbe = field(default_factory=ParameterProbe)
    due_at: float = -inf
    searched_at: float = -inf

    @classmethod
    def of(cls, limit: LogLimit | None, block_parameter: BlockParameter | None) -> NodeCapabilities:
        """A node with the results of earlier probes."""
        return cls(logs=LogSearch(limit=limit), parameter=ParameterProbe(result=block_parameter))

    @property
    def is_limited(self) -> bool:
        lacks_logs = self.logs.limit is not None and self.logs.limit.first > 0
        return lacks_logs or self.parameter.result not in {None, BlockParameter.HONOURED}


_UNPROBED = NodeCapabilities()
"""Shared, because each probe looks at all nodes of its pool, which may be thousands."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities:
    """The probes of a pool's `nodes`, by id."""

    nodes: Mapping[str, NodeCapabilities] = field(default_factory=dict)

    def first_logs(self, head: int | None) -> dict[str, int]:
        """`Consensus.first_logs` while the pool is at `head`."""
        limits = {name: each.logs.limit for name, each in self.nodes.items()}
        return {name: limit.at(head or 0) for name, limit in limits.items() if limit is not None}

    @property
    def block_parameter(self) -> dict[str, BlockParameter]:
        """`Consensus.block_parameter`."""
        results = {name: each.parameter.result for name, each in self.nodes.items()}
        return {name: result for name, result in results.items() if result is not None}

    def after_reset(self) -> Capabilities:
        """After the chain was reset or rewound, all nodes are probed anew. Their results apply until then."""
        return Capabilities(
            nodes={
                name: NodeCapabilities.of(each.logs.limit, each.parameter.result)
                for name, each in self.nodes.items()
            }
        )

    def without(self, node_ids: Collection[str]) -> Capabilities:
        return Capabilities(nodes={name: each for name, each in self.nodes.items() if name not in node_ids})

    def in_service(self, node: Node) -> Capabilities:
        """After `node` has left standby, it is due at once unless its calls are still metered."""
        if node.id not in self.nodes or metered_interval(node) is not None:
            return self
        return Capabilities(nodes={**self.nodes, node.id: replace(self.nodes[node.id], due_at=-inf)})

    def due(
        self, candidates: Sequence[Candidate], in_flight: Collection[str], now: Instant
    ) -> list[Candidate]:
        """The nodes to probe now. The pool's first node searches alone, which usually saves the others their search."""
        members = [each for each in candidates if each.node.kind == "evm" and _can_afford(each.node)]
        idle = [each for each in members if each.node.id not in in_flight]
        due = [each for each in idle if self.for_node(each.node).due_at <= now]
        due.sort(key=lambda each: (metered_interval(each.node) is not None, self.for_node(each.node).due_at))
        limit = MAX_ROUND_NODES if self.nodes else 1
        return due[: max(0, limit - (len(members) - len(idle)))]

    def resume_search(
        self, member: Candidate, candidates: Sequence[Candidate], ejected: Collection[str], now: Instant
    ) -> LogSearch:
        """The search for logs that the node's next probe runs."""
        own = self.for_node(member.node)
        search = own.logs
        floor = max(1, member.reading.first_block or 0, member.reading.first_receipt or 0)
        if DECLARED_LIMIT in member.node.options:
            return LogSearch(limit=LogLimit.at_floor(floor))
        if search.target is not None:
            return search
        if search.missing is not None:
            return search.watching(search.missing, search.witness, floor, member.height)
        # A node without a gap must have the oldest logs that any node has. Third parties could invent those.
        trusted = [
            each.node for each in candidates if not each.node.is_third_party and each.node.id not in ejected
        ]
        searches = [search, *(self.for_node(node).logs for node in trusted)]
        oldest = _oldest([each.witness for each in searches if each.witness is not None], floor)
        has_searched = search.witness is not None or now - own.searched_at < SEARCH_INTERVAL
        has_complete_peer = floor == 1 and any(each.witness and each.limit == LogLimit() for each in searches)
        if oldest is not None and has_searched:
            return search.watching(None, oldest, floor, member.height)
        if oldest is not None and has_complete_peer:
            earlier = max(floor, oldest.block.height - LOG_WINDOW_BLOCKS)
            return search.watching(earlier, oldest, floor, member.height)
        if has_searched and search.witness is None and member.height < 2 * search.head:
            return search
        return search.restarted(floor, member.height)

    def after(
        self, node: Node, logs: LogSearch, parameter: ParameterProbe, steps: int, now: Instant
    ) -> Capabilities:
        """The state after a probe of `node` that has looked at `steps` blocks."""
        old = self.for_node(node)
        if (interval := metered_interval(node)) is not None:
            calls = BALANCE_CALLS + CALLS_PER_STEP * steps
            pause = METERED_SLOWDOWN * interval * calls / CALLS_PER_ROUND
        elif parameter.suspect is not None and old.parameter.suspect is None:
            pause = ROUND_INTERVAL
        else:
            pause = PROBE_INTERVAL * max(1.0, len(self.nodes) / MAX_ROUND_NODES)
        new = replace(old, logs=logs, parameter=parameter, due_at=now + pause)
        if now - old.searched_at >= SEARCH_INTERVAL and logs.target is None and steps:
            new = replace(new, searched_at=now)
        return Capabilities(nodes={**self.nodes, node.id: new})

    def for_node(self, node: Node) -> NodeCapabilities:
        return self.nodes.get(node.id, _UNPROBED)


def _can_afford(node: Node) -> bool:
    """A provider with a tiny quota is not probed at all."""
    return (metered_interval(node) or 0.0) * METERED_SLOWDOWN <= MAX_BUDGET_ADVANCE


def _oldest(witnesses: Sequence[LogWitness], floor: int) -> LogWitness | None:
    retained = [each for each in witnesses if each.block.height >= floor]
    return min(retained, key=lambda each: each.block.height, default=None)
