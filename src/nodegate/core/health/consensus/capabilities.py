"""Schedules the capability probes of a pool's EVM nodes, and keeps their results.

These probes find what nodes do not report: how far back they have logs, and whether they honour the block parameter.
"""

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
"""Seconds between two capability probes of a node. The interval grows in proportion in pools with more than
`MAX_ROUND_NODES` nodes."""

IDLE_DELAY = Seconds(300.0)
"""Seconds by which the daemon postpones capability probes in an idle pool."""

SEARCH_INTERVAL = Seconds(600.0)
"""Seconds until the search for a node's oldest logs is repeated if it found none. It is repeated sooner if the chain
has doubled its length."""

MAX_STEPS = 100
"""The most blocks that one probe queries in search of a node's oldest logs. The next probe continues the search."""
MAX_METERED_STEPS = 4
"""The most blocks that one probe queries in search of a node's oldest logs, if the node's provider limits or charges
for calls."""

BALANCE_CALLS = 5
"""The estimated number of calls in one test of whether a node honours the block parameter."""
CALLS_PER_STEP = 3
"""The estimated number of calls for each block in the search for a node's oldest logs."""
METERED_SLOWDOWN = 2
"""The factor by which probes of log retention and of the block parameter are slowed down on a provider with a quota. At
2, they use half as many calls as the comparisons of the provider's data with other nodes' do."""

DECLARED_LIMIT = "first_receipt"
"""The node option with which an operator declares the node's oldest block with logs, so that no search is needed."""


def max_steps(node: Node) -> int:
    if metered_interval(node) is None:
        return MAX_STEPS
    return MAX_METERED_STEPS


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCapabilities:
    """The progress and results of one node's capability probes: its log retention, and its use of the block
    parameter."""

    logs: LogSearch = field(default_factory=LogSearch)
    parameter: ParameterProbe = field(default_factory=ParameterProbe)
    due_at: float = -inf
    """The time at which the node's next capability probe is due."""
    searched_at: float = -inf
    """The time at which a search for the node's oldest logs last ended. It determines when a search that found no logs
    is repeated, and is updated at most once per `SEARCH_INTERVAL`."""

    @classmethod
    def of(cls, limit: LogLimit | None, block_parameter: BlockParameter | None) -> NodeCapabilities:
        """Build a node's probe state from its known log retention limit and handling of the block parameter. The next
        probe, which verifies them, is due at once."""
        return cls(logs=LogSearch(limit=limit), parameter=ParameterProbe(result=block_parameter))

    @property
    def is_limited(self) -> bool:
        lacks_logs = self.logs.limit is not None and self.logs.limit.first > 0
        return lacks_logs or self.parameter.result not in {None, BlockParameter.HONOURED}


_UNPROBED = NodeCapabilities()
"""The state of a node before its first capability probe. One instance is shared, because planning a probe looks up
every node of the pool, and there may be thousands."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities:
    """The progress and results of the capability probes of a pool's EVM nodes, by node id."""

    nodes: Mapping[str, NodeCapabilities] = field(default_factory=dict)

    def first_logs(self, head: int | None) -> dict[str, int]:
        """Return the height of the oldest block whose logs each probed node keeps when the chain is at `head`, by node
        id. The height is 0 if no logs were found missing."""
        limits = {name: each.logs.limit for name, each in self.nodes.items()}
        return {name: limit.at(head or 0) for name, limit in limits.items() if limit is not None}

    @property
    def block_parameter(self) -> dict[str, BlockParameter]:
        """How each node treats the block parameter of state reads, by node id. Nodes without a result are absent."""
        results = {name: each.parameter.result for name, each in self.nodes.items()}
        return {name: result for name, result in results.items() if result is not None}

    def after_reset(self) -> Capabilities:
        """Restart all nodes' probes after the chain was reset or rewound. The old results apply until new ones
        exist."""
        return Capabilities(
            nodes={
                name: NodeCapabilities.of(each.logs.limit, each.parameter.result)
                for name, each in self.nodes.items()
            }
        )

    def without(self, node_ids: Collection[str]) -> Capabilities:
        return Capabilities(nodes={name: each for name, each in self.nodes.items() if name not in node_ids})

    def in_service(self, node: Node) -> Capabilities:
        """Make a node's capability probe due at once, for a backup node that has begun to serve clients. A node whose
        calls count against a provider's quota keeps its slower schedule."""
        if node.id not in self.nodes or metered_interval(node) is not None:
            return self
        return Capabilities(nodes={**self.nodes, node.id: replace(self.nodes[node.id], due_at=-inf)})

    def due(
        self, candidates: Sequence[Candidate], in_flight: Collection[str], now: Instant
    ) -> list[Candidate]:
        """Return the nodes whose probes of log retention and of the block parameter should start now.

        In a new pool only one node is probed at first, because finding its oldest logs takes a costly binary search.
        For the other nodes, it is then usually enough to check that they return those logs too.
        """
        members = [each for each in candidates if each.node.kind == "evm" and _can_afford(each.node)]
        idle = [each for each in members if each.node.id not in in_flight]
        due = [each for each in idle if self.for_node(each.node).due_at <= now]
        due.sort(key=lambda each: (metered_interval(each.node) is not None, self.for_node(each.node).due_at))
        limit = MAX_ROUND_NODES if self.nodes else 1
        return due[: max(0, limit - (len(members) - len(idle)))]

    def resume_search(
        self, member: Candidate, candidates: Sequence[Candidate], ejected: Collection[str], now: Instant
    ) -> LogSearch:
        """Plan how a node's next probe looks for its oldest logs: by continuing an unfinished binary search, by
        verifying a known retention limit, or by starting a new search."""
        own = self.for_node(member.node)
        search = own.logs
        floor = max(1, member.reading.first_block or 0, member.reading.first_receipt or 0)
        if DECLARED_LIMIT in member.node.options:
            return LogSearch(limit=LogLimit.at_floor(floor))
        if search.target is not None:
            return search
        if search.missing is not None:
            return search.watching(search.missing, search.witness, floor, member.height)
        # A node with complete logs must have the oldest logs that any node has returned. Only trusted nodes' logs
        # count, because a third party could invent some.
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
        """Record the results of a node's capability probe, and schedule its next one.

        - `steps`: the number of blocks that the probe queried for logs, which count against a provider's quota.
        """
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
    """Whether a node's quota, if it has one, is large enough for capability probes."""
    return (metered_interval(node) or 0.0) * METERED_SLOWDOWN <= MAX_BUDGET_ADVANCE


def _oldest(witnesses: Sequence[LogWitness], floor: int) -> LogWitness | None:
    retained = [each for each in witnesses if each.block.height >= floor]
    return min(retained, key=lambda each: each.block.height, default=None)
