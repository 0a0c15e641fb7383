"""The base class for checks that compare the data of a pool's nodes, and the per-pool state that runs them.

The checks run in rounds. Each round fetches the same blocks from several nodes and compares their hashes. It may add a
spot check of other data, such as logs. `nodegate.health.consensus` judges the results.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pkgutil import resolve_name
from typing import Any, ClassVar, Generic, Protocol, TypeVar, cast

from pydantic import BaseModel

from nodegate.errors import Malformed
from nodegate.health.consensus import votes
from nodegate.health.consensus.pool import PoolState, Round
from nodegate.health.consensus.schedule import Candidate
from nodegate.kinds import adapter_of, conventions_of
from nodegate.kinds.adapter import Conversation, Result
from nodegate.model import BlockReport, Consensus, Criteria, Instant, Node, PoolView
from nodegate.ports import BlockReader
from nodegate.settings.pools import PoolSettings

Finding = TypeVar("Finding")
Reports = Mapping[str, BlockReport]
NodeTest = tuple[Node, Callable[[], Awaitable[tuple[Finding, bool]]]]
"""A node, and the function that tests it. The function returns the test's result, and True if that result changes which
requests the node may get."""


class Link(Protocol):
    """The daemon's clock and its connections to the nodes."""

    def now(self) -> Instant: ...

    async def ask(
        self, node_id: str, conversation: Callable[[Node], Conversation[Result]], *, can_wait: bool = False
    ) -> Result | None:
        """Exchange a series of requests with a node, as `conversation` directs, and return its result; None after a
        failure. With `can_wait`, the exchange is not urgent, and is paced through a queue that all pools share."""

    async def ask_all(
        self,
        members: Sequence[Candidate],
        conversation: Callable[[Candidate, Node], Conversation[Result | None]],
    ) -> dict[str, Result]:
        """Exchange a series of requests with each of the nodes `members`, as `conversation` directs. Return the results
        by node id, leaving out the nodes that gave none."""


class StoredEntry(BaseModel):
    """The result of testing one node's data, as saved in `consensus.json` to survive a restart. It is valid only while
    the node keeps its URL."""

    node: str
    url_digest: str


class DataChecks(Generic[Finding]):
    """A kind's checks of one pool's data, beyond the comparison of block hashes.

    A kind overrides the methods that it needs, and names its subclass in its adapter's `data_checks`. A reload makes a
    shallow copy of this object, so replace an attribute's value instead of mutating it.
    """

    stored: ClassVar[tuple[str, type[StoredEntry]] | None] = None
    """How this kind's test results are saved across restarts: their key in `consensus.json`, and the model of one
    entry. None if nothing is saved."""

    findings: Mapping[str, Finding] = {}
    """The results of the tests of single nodes, by node id."""

    def is_spot_check_due(self, pool: CheckedPool, now: Instant) -> bool:
        return True

    def heights(self, pool: CheckedPool, low: int) -> Iterable[int]:
        """Return further heights whose blocks the next comparison of the pool's nodes must fetch. `low` is the height
        that all compared nodes have reached."""
        return ()

    async def read_blocks(self, pool: CheckedPool, planned: Round, *, is_sampled: bool) -> Reports:
        """Fetch the blocks for the comparison `planned` from each node in it. `is_sampled` is True if other data of
        these blocks, such as logs, may be compared next."""
        return await pool.link.ask_all(planned.members, lambda _, node: _read_hashes(node, planned.heights))

    async def compare(self, pool: CheckedPool, planned: Round, reports: Reports) -> list[votes.Result]:
        """Fetch and compare a sample of the nodes' data, such as logs, and return the conclusive results. `reports` has
        the blocks that each node has just returned."""
        return []

    def learn(self, pool: CheckedPool, results: Sequence[votes.Result]) -> None:
        """Let a subclass remember what a comparison of the nodes' data has shown. Called after the pool's state has
        been updated with the `results`."""

    def due_tests(self, pool: CheckedPool, running: Collection[str]) -> Iterable[NodeTest[Finding]]:
        """Return the tests of individual nodes that should start now, such as a search for a node's oldest logs.
        `running` has the ids of the nodes that are being tested already."""
        return ()

    def report(self, pool: CheckedPool, consensus: Consensus) -> Consensus:
        """Return `consensus`, the summary of the pool's checks, with the results of the tests of individual nodes
        added. Called in each reconciliation, after the pool is updated."""
        return consensus

    def forget(self, node_ids: Collection[str]) -> None:
        """Called for nodes that were removed or have a new address."""
        self.findings = {name: each for name, each in self.findings.items() if name not in node_ids}

    def reset(self) -> None:
        """Called when the pool's chain was reset or rewound."""
        self.findings = {}

    def save(self, finding: Finding) -> Mapping[str, object] | None:
        """Return the fields with which to save a node's test result in `consensus.json`; None if it need not survive a
        restart."""
        return None

    def restore(self, entry: Any) -> Finding:
        """Rebuild a node's test result from the entry that was saved for it in `consensus.json`."""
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
    """The pool's backup providers that serve no clients now, by id, with their full quotas. Their records in `nodes`
    have the smaller quota that applies during standby."""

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
