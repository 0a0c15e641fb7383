"""The interface of a kind's data checks, and the pool that runs them; see `nodegate.core.health.consensus`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pkgutil import resolve_name
from typing import Any, ClassVar, Generic, Protocol, TypeVar, cast

from pydantic import BaseModel

from nodegate.common.errors import Malformed
from nodegate.common.model import BlockReport, Consensus, Criteria, Instant, Node, PoolView
from nodegate.common.ports import BlockReader
from nodegate.common.settings.pools import PoolSettings
from nodegate.core.health.consensus import votes
from nodegate.core.health.consensus.pool import PoolState, Round
from nodegate.core.health.consensus.schedule import Candidate
from nodegate.nodes.kinds import adapter_of, conventions_of
from nodegate.nodes.kinds.adapter import Conversation, Result

Finding = TypeVar("Finding")
Reports = Mapping[str, BlockReport]
NodeTest = tuple[Node, Callable[[], Awaitable[tuple[Finding, bool]]]]
"""A node, and the function that tests it. The function returns the node's new finding, and whether that changes the
routing."""


class Link(Protocol):
    """The daemon's clock and its connections to the nodes."""

    def now(self) -> Instant: ...

    async def ask(
        self, node_id: str, conversation: Callable[[Node], Conversation[Result]], *, can_wait: bool = False
    ) -> Result | None:
        """Run a conversation with a node and return its result; None after a failure. Conversations that `can_wait` are
        paced through one queue for all pools."""

    async def ask_all(
        self,
        members: Sequence[Candidate],
        conversation: Callable[[Candidate, Node], Conversation[Result | None]],
    ) -> dict[str, Result]:
        """Run a conversation with each of the `members`. Return the results by node id, without the nodes that gave
        none."""


class StoredEntry(BaseModel):
    """One node's finding as stored in `consensus.json`. It is valid only while the node keeps its URL."""

    node: str
    url_digest: str


class DataChecks(Generic[Finding]):
    """A kind's checks of one pool's data, beyond the comparison of block hashes.

    A kind overrides the methods that it needs, and names its subclass in its adapter's `data_checks`. A reload makes a
    shallow copy of this object, so replace an attribute's value instead of mutating it.
    """

    stored: ClassVar[tuple[str, type[StoredEntry]] | None] = None
    """The key in `consensus.json` for the findings that outlast a restart, and the type of their entries."""

    findings: Mapping[str, Finding] = {}
    """The results of the tests of single nodes, by node id."""

    def is_spot_check_due(self, pool: CheckedPool, now: Instant) -> bool:
        return True

    def heights(self, pool: CheckedPool, low: int) -> Iterable[int]:
        """The additional heights whose blocks a round must read. `low` is the height that all its nodes have
        reached."""
        return ()

    async def read_blocks(self, pool: CheckedPool, planned: Round, *, is_sampled: bool) -> Reports:
        """Read a round's blocks from its nodes. `is_sampled`: a spot check may follow."""
        return await pool.link.ask_all(planned.members, lambda _, node: _read_hashes(node, planned.heights))

    async def compare(self, pool: CheckedPool, planned: Round, reports: Reports) -> list[votes.Result]:
        """Run a round's spot check, and return the conclusive results."""
        return []

    def learn(self, pool: CheckedPool, results: Sequence[votes.Result]) -> None:
        """Called after `compare`, once the pool's state includes its `results`."""

    def due_tests(self, pool: CheckedPool, running: Collection[str]) -> Iterable[NodeTest[Finding]]:
        """The tests of single nodes to start now, between rounds. `running` has the ids of the nodes that are being
        tested already."""
        return ()

    def report(self, pool: CheckedPool, consensus: Consensus) -> Consensus:
        """Add the findings to the pool's `consensus`. Called in each reconciliation, after the pool is updated."""
        return consensus

    def forget(self, node_ids: Collection[str]) -> None:
        """Called for nodes that were removed or have a new address."""
        self.findings = {name: each for name, each in self.findings.items() if name not in node_ids}

    def reset(self) -> None:
        """Called when the pool's chain was reset or rewound."""
        self.findings = {}

    def save(self, finding: Finding) -> Mapping[str, object] | None:
        """The kind's own fields for storing `finding` in `consensus.json`; None if it need not survive a restart."""
        return None

    def restore(self, entry: Any) -> Finding:
        """Rebuild a finding from its entry in `consensus.json`."""
        raise NotImplementedError


def checks_of(kind: str) -> type[DataChecks[Any]]:
    """Import and return a kind's `DataChecks` class. The adapter only names the class, so that no process but the
    daemon has to import it."""
    name = getattr(adapter_of(kind), "data_checks", None)
    return DataChecks if name is None else resolve_name(name)


@dataclass(slots=True, kw_only=True)
class CheckedPool:
    """A pool as of the last reconciliation, with the state of its comparisons."""

    link: Link
    view: PoolView
    criteria: Criteria
    settings: PoolSettings
    checks: DataChecks[Any]
    state: PoolState = field(default_factory=PoolState)
    nodes: Sequence[Node] = ()
    candidates: Sequence[Candidate] = ()
    is_probed: bool = False
    is_idle: bool = False
    idle_providers: Mapping[str, Node] = field(default_factory=dict)
    """The pool's idle backup providers with their declared quotas, by id. In `nodes`, they have the reduced standby
    quota."""

    def has(self, node: Node) -> bool:
        """False if the node has left the pool or has a new address."""
        return any((each.id, each.url) == (node.id, node.url) for each in self.nodes)

    def next_round(self, now: Instant) -> Round | None:
        if not self.is_probed:
            return None
        depth = conventions_of(self.nodes[0].kind).finality_depth
        if depth is None or "finality_depth" in self.settings.model_fields_set:
            depth = self.settings.finality_depth
        return self.state.next_round(
            self.candidates,
            self.view,
            unit=self.criteria.unit,
            finality_depth=depth,
            now=now,
            is_idle=self.is_idle,
            has_spot_check=self.checks.is_spot_check_due(self, now),
            spot_heights=partial(self.checks.heights, self),
        )

    async def run_round(self, planned: Round) -> None:
        is_sampled = self.settings.checks == "all" and self.checks.is_spot_check_due(self, planned.at)
        found = await self.checks.read_blocks(self, planned, is_sampled=is_sampled)
        reports = {name: report for name, report in found.items() if report.hashes}
        checks_data = is_sampled and not self.state.ejects_by_blocks(planned, reports)
        results = await self.checks.compare(self, planned, reports) if checks_data else []
        identity = self.state.history.identity
        self.state = self.state.after(planned, self.nodes, reports, results)
        if checks_data:
            self.checks.learn(self, results)
        # Discard the results of nodes whose address changed during the round.
        current = {(node.id, node.url) for node in self.nodes}
        changed = [each.node.id for each in planned.members if (each.node.id, each.node.url) not in current]
        self.state = self.state.without(changed)
        if identity not in {None, self.state.history.identity}:
            self.checks.reset()


def _read_hashes(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    report: object = yield from cast(BlockReader, adapter_of(node.kind)).blocks(node, heights)
    if not isinstance(report, BlockReport) or not all(
        type(height) is int and isinstance(each, str) for height, each in report.hashes.items()
    ):
        raise Malformed(f"the kind {node.kind} has not returned a BlockReport with hashes by height")
    return report
