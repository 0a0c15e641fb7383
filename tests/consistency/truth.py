"""The ground truth of a run: the block tree, each node's head over time, and the nodes' faults.

Each change of the network's head starts a new *version* of the chain: a new block, a reorg or a rewind. A correct node
moves through the versions in order. It may lag and skip some, but it never returns to an earlier one.
"""

from __future__ import annotations

import copy
import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from dataclasses import dataclass
from enum import Enum, auto

from consistency.history import Exemption

FOREVER = 1 << 62
"""The end of a range of versions that is still open."""


@dataclass(frozen=True, slots=True)
class Block:
    """A block, checkpoint or milestone."""

    id: str
    height: int
    parent: str | None


class Condition(Enum):
    """What is wrong with a node, and therefore what a gateway may do with it."""

    UNAVAILABLE = auto()
    """It is dead or far behind. It may be taken out, but not for wrong data."""
    SUSPECT = auto()
    """It returns wrong data that comparisons need not find. It may be ejected."""
    WRONG = auto()
    """It returns wrong data about recent blocks. It must be ejected."""


@dataclass(slots=True)
class NodeFault:
    node: str
    name: str
    condition: Condition
    start: float
    end: float = math.inf
    exemption: Exemption | None = None
    """Set if no schedule has injected it, but the checker treats it as an outage."""


@dataclass(frozen=True, slots=True)
class GatewayDeath:
    at: float
    clients: frozenset[str]
    """Those whose home it was."""


class Truth:
    """Filled in by a workload, during the run or after it. Each series must be recorded in the order of time."""

    def __init__(self) -> None:
        self.blocks: dict[str, Block] = {}
        self.heads: list[Block] = []
        """The network's head, by version."""
        self.announced: list[float] = []
        """When each version began. No node has it earlier."""
        self.faults: list[NodeFault] = []
        self.gateway_deaths: list[GatewayDeath] = []
        self.relay_deaths: list[float] = []
        self.writes: dict[str, tuple[str, float]] = {}
        """The node that first accepted each write, and when."""
        self.spread: dict[str, float] = {}
        """When the last of the other nodes got each write, if the workload knows that."""
        self.delayed_ejections: list[tuple[str, float]] = []
        """The nodes whose ejection a safety check has withheld, and when each was reported to have taken effect."""
        self.finalized_height = -1
        """Blocks up to this height were final on all nodes when the run began."""
        self.wrong_nodes: set[str] = set()
        """Those that have sent wrong data."""
        self.exemptions = frozenset(Exemption)
        """Those that the checks grant."""
        self._visits: dict[str, list[tuple[float, str]]] = defaultdict(list)
        self._canonical: dict[str, list[range]] = defaultdict(list)
        self._head_versions: dict[str | int, list[int]] = defaultdict(list)
        self._node_times: dict[str, list[float]] = defaultdict(list)
        self._node_versions: dict[str, list[int]] = defaultdict(list)
        self._oldest_versions: list[tuple[float, int]] | None = None
        self._wrong_responses: dict[str, list[float]] = defaultdict(list)

    def without(self, exemption: Exemption) -> Truth:
        """A copy for which the checks do not grant this exemption."""
        strict = copy.copy(self)
        strict.exemptions = self.exemptions - {exemption}
        strict.faults = [each for each in self.faults if each.exemption is not exemption]
        return strict

    def add_block(self, id: str, height: int, parent: str | None) -> None:
        """The oldest block has no parent."""
        self.blocks[id] = Block(id, height, parent)

    def announce(self, id: str, at: float) -> int:
        """Make a block the network's head, and return the new version."""
        version = len(self.heads)
        head = self.blocks[id]
        ancestor: str | None = id
        while ancestor is not None and not self.is_canonical(ancestor, version, version):
            self._canonical[ancestor].append(range(version, FOREVER))
            ancestor = self.blocks[ancestor].parent
        orphan = self.heads[-1].id if self.heads else None
        while orphan is not None and orphan != ancestor:
            spans = self._canonical[orphan]
            spans[-1] = range(spans[-1].start, version)
            orphan = self.blocks[orphan].parent
        self.heads.append(head)
        self.announced.append(at)
        self._head_versions[id].append(version)
        self._head_versions[head.height].append(version)
        return version

    def move_node(self, node: str, version: int, at: float) -> None:
        """Record a node's head. If no node's head is recorded, nodes may lag by any amount."""
        self._node_times[node].append(at)
        self._node_versions[node].append(version)
        self._oldest_versions = None

    def record_wrong_response(self, node: str, block: str, at: float) -> None:
        """A node has sent wrong or incomplete data about this block."""
        self._wrong_responses[block].append(at)
        self.wrong_nodes.add(node)

    def record_visit(self, client: str, node: str, at: float) -> None:
        """An ordinary read of this client has reached this node."""
        self._visits[client].append((at, node))

    def own_nodes(self, client: str, at: float) -> set[str]:
        """The nodes of the client's last visit before this time, and of its next one."""
        visits = self._visits.get(client, [])
        index = bisect_left(visits, (at, ""))
        return {node for _, node in visits[max(0, index - 1) : index + 1]}

    @property
    def outages(self) -> list[NodeFault]:
        """The faults during which a gateway cannot rely on a node."""
        return [fault for fault in self.faults if fault.condition is not Condition.SUSPECT]

    def has_wrong_response(self, block: str, start: float, end: float) -> bool:
        times = self._wrong_responses.get(block, [])
        return bisect_left(times, start) < bisect_right(times, end)

    def node_versions(self, at: float) -> dict[str, int]:
        return {
            node: self._node_versions[node][max(0, bisect_right(times, at) - 1)]
            for node, times in self._node_times.items()
        }

    def oldest_version(self, at: float) -> int:
        """The version of the node that is furthest behind."""
        if self._oldest_versions is None:
            self._oldest_versions = self._oldest_over_time()
        index = bisect_right(self._oldest_versions, (at, FOREVER))
        return self._oldest_versions[index - 1][1]

    def _oldest_over_time(self) -> list[tuple[float, int]]:
        """Each check needs it, and a large pool has hundreds of nodes."""
        current = self.node_versions(-math.inf)
        series = [(-math.inf, min(current.values(), default=0))]
        moves = (
            (at, version, node)
            for node, times in self._node_times.items()
            for at, version in zip(times, self._node_versions[node], strict=True)
        )
        for at, version, node in sorted(moves):
            current[node] = version
            series.append((at, min(current.values())))
        return series

    def newest_version(self, at: float) -> int:
        """The network's version."""
        return max(0, bisect_right(self.announced, at) - 1)

    def first_as_head(self, block_or_height: str | int, lowest: int) -> int:
        """The first version from `lowest` on with this head, or FOREVER."""
        versions = self._head_versions.get(block_or_height, [])
        index = bisect_left(versions, lowest)
        return versions[index] if index < len(versions) else FOREVER

    def first_as_canonical(self, block: str, lowest: int) -> int:
        """The first version from `lowest` on that contains the block, or FOREVER."""
        for span in self._canonical.get(block, ()):
            if lowest < span.stop:
                return max(lowest, span.start)
        return FOREVER

    def is_canonical(self, block: str, lowest: int, highest: int) -> bool:
        """True if all versions from `lowest` to `highest` contain the block."""
        return any(span.start <= lowest and highest < span.stop for span in self._canonical.get(block, ()))

    def label(self, block: str) -> str:
        """A block's height and the start of its id."""
        if block not in self.blocks:
            return f"unknown block {block[:10]}"
        return f"block {self.blocks[block].height} ({block[:10]})"
