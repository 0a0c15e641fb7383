"""Plans the rounds in which the daemon compares a pool's nodes, and updates the pool's state with their responses."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from statistics import median_low

from nodegate.health.consensus import votes
from nodegate.health.consensus.disputes import (
    FORK_DEPTH,
    MAX_PROPAGATION,
    RECHECK_DELAY,
    Disputes,
    Progress,
)
from nodegate.health.consensus.doubts import Doubts
from nodegate.health.consensus.history import History
from nodegate.health.consensus.schedule import (
    IDLE_ROUND_INTERVAL,
    MIN_ROUND_INTERVAL,
    ROUND_INTERVAL,
    Candidate,
    Schedule,
    conflicting_heads,
    metered_interval,
)
from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    NO_BLOCK,
    BlockRef,
    BlockReport,
    Check,
    Consensus,
    Instant,
    Intent,
    Mismatch,
    Node,
    PoolView,
    Reading,
    Seconds,
)

MAX_DISPUTED_HEIGHTS = 3
"""The most heights that one comparison round queries again because nodes' hashes differed there."""

SLOW_ROUND_DURATION = Seconds(2.0)
"""Seconds that one comparison of a pool's nodes takes if they are 300 ms away. No routine comparison starts within this
time before a node is due for ejection, because it would delay the final comparison that the ejection requires."""


def candidates_of(
    nodes: Sequence[Node], facts: ReconcileFacts, with_clients: Container[str] = ()
) -> list[Candidate]:
    """Return the healthy nodes whose data can be compared, each with its latest probe result.

    Drained nodes are left out. So are trusted nodes that have stalled while the pool follows its third parties. Nodes
    that were ejected for wrong data are included, so that they can recover: the health in `facts` comes from probes
    alone.
    """
    found = []
    for node in nodes:
        health = facts.health.nodes[node.id]
        observation = facts.observations.get(node.id)
        if node.intent is not Intent.SERVE or not health.status.is_healthy or facts.ages.get(node.id) == inf:
            continue
        if observation is None or (facts.health.pools[node.pool].by_owners and not node.is_third_party):
            continue
        reading = observation.outcome
        if isinstance(reading, Reading) and reading.height is not None:
            found.append(Candidate(node, reading, reading.height, node.id in with_clients))
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The plan for one comparison round: which nodes the daemon queries for which blocks."""

    at: Instant
    view: PoolView
    unit: str
    """The kind's word for a height in messages, such as "block" or "slot"."""
    members: tuple[Candidate, ...]
    heights: tuple[int, ...]
    """The heights whose blocks the daemon requests from each node."""
    head: int
    """The height that a majority of the round's voting nodes has reached."""
    low: int
    """The height that all of the round's nodes have reached."""
    depth: int
    """The height that counts as finalized if no node supports the `finalized` tag."""
    conflicts: frozenset[tuple[int, str]]
    """The (height, hash) pairs on which the nodes' latest probes disagree."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolState:
    """The state of a pool's fork detection and spot checks, which is carried from one comparison round to the next.

    The daemon queries the nodes between `next_round` and `after`. These invariants hold after each round:

    - The head, safe and finalized blocks come only from nodes that are neither forked in that round nor ejected.
    - A node that fails a check stops being a source for caches at once, but is ejected only after a grace period.
    - An ejected node is still compared, so that it can return to service once its data is correct.
    """

    disputes: Disputes = field(default_factory=Disputes)
    doubts: Doubts = field(default_factory=Doubts)
    history: History = field(default_factory=History)
    schedule: Schedule = field(default_factory=Schedule)
    head: BlockRef | None = None
    compared: frozenset[str] = frozenset()
    """The ids of the nodes whose block hashes have been compared with the pool's at least once, whatever the result."""
    has_finality: bool = False
    """True once the nodes have reported a `finalized` block, so that finality need not be assumed from depth."""
    conflicts: frozenset[tuple[int, str]] = frozenset()
    """The (height, hash) pairs on which the nodes' probes disagreed at the last comparison round. Only a disagreement
    that is not among them starts the next round early."""
    has_just_ejected: bool = False
    round_at: float = -inf

    def consensus(self, candidates: Sequence[Candidate]) -> Consensus:
        """Return the pool's agreed blocks and each node's check results, for use by the rest of the gateway.

        A node normally counts as verified once it has been compared and fails no check. A provider with a quota is
        rarely compared, so it counts as verified even before its first comparison.
        """
        mismatches: dict[str, tuple[Mismatch, ...]] = {}
        for (name, _), dispute in sorted(self.disputes.open.items()):
            if dispute.confirmed:
                mismatches[name] = (*mismatches.get(name, ()), dispute.mismatch)
        trusted = {
            node.id for node, _, _, _ in candidates if node.id in self.compared or metered_interval(node)
        }
        history = self.history if self.history.is_current else History()
        return Consensus(
            head=self.head,
            safe=history.safe,
            finalized=history.finalized,
            identity=history.identity,
            verified=frozenset(trusted - {name for name, _ in self.disputes.open}),
            mismatches=mismatches,
            doubts=self.doubts.raised,
            outvoted=self.doubts.outvoted,
        )

    @property
    def is_settled(self) -> bool:
        """True if the finalized chain is confirmed, and no difference between nodes awaits another comparison."""
        return self.history.is_current and not self.disputes.open and not self.doubts.pending

    def without(self, node_ids: Collection[str]) -> PoolState:
        """The state without the results of nodes that were removed or have a new address."""
        return replace(
            self,
            disputes=self.disputes.without(node_ids),
            doubts=self.doubts.without(node_ids),
            compared=self.compared.difference(node_ids),
        )

    def next_round(
        self,
        candidates: Sequence[Candidate],
        view: PoolView,
        *,
        unit: str,
        finality_depth: int,
        now: Instant,
        is_idle: bool,
        has_spot_check: bool,
        spot_heights: Callable[[int], Iterable[int]],
    ) -> Round | None:
        """Plan the comparison round to run now, or return None if none is due. `spot_heights` returns the further
        heights that the spot check needs, given the height that all nodes have reached."""
        if now - self.round_at < MIN_ROUND_INTERVAL:
            return None
        disputed = {name for name, _ in self.disputes.open}
        pending = self.disputes.pending
        heads = conflicting_heads([each for each in candidates if each.node.id not in disputed])
        conflicts = frozenset((height, each) for height, hashes in heads.items() for each in hashes.values())
        if pending:
            # While a node's data differs, the nodes are compared again at a fixed interval. An extra comparison runs
            # when an outvoted node's grace period ends, so that it is ejected on time. Tied votes eject nobody, and so
            # set no deadline.
            deadlines = [each.due_at for each in pending.values() if each.mismatch.decided]
            # When a node's grace period ends, the nodes are compared at once, so that it can be ejected. A deadline
            # just before the last round's start still counts, which allows a second round if a reorg has spoiled the
            # first.
            is_urgent = any(self.round_at - MIN_ROUND_INTERVAL < deadline <= now for deadline in deadlines)
            is_imminent = any(now < deadline <= now + SLOW_ROUND_DURATION for deadline in deadlines)
            is_due = is_urgent or (now - self.round_at >= RECHECK_DELAY and not is_imminent)
        else:
            interval = IDLE_ROUND_INTERVAL if is_idle else ROUND_INTERVAL
            is_due = not conflicts <= self.conflicts or now - self.round_at >= interval
        suspects = {name for name, _ in pending} | {
            name for hashes in heads.values() for name in _minority(hashes)
        }
        if is_due and self.is_settled and not suspects:
            candidates = self.schedule.without_idle_third_parties(
                candidates, view.trust, now, has_spot_check=has_spot_check
            )
        if not is_due or not (members := self.schedule.choose(candidates, suspects, view.trust, now)):
            return None
        probed = {each.node.id: each.height for each in members}
        head = median_low((view.trust.deciding(probed, float) or probed).values())
        low = min(probed.values())
        depth = max(0, low - finality_depth)
        forks = [
            each for (_, check), each in self.disputes.open.items() if check is Check.FORK and not each.ejects
        ]
        again = list(dict.fromkeys((*(each.height for each in forks), *sorted(heads))))[:MAX_DISPUTED_HEIGHTS]
        heights = {head, low, *again, *self.history.heights, *spot_heights(low)}
        if not self.has_finality and (view.step or 0.0) > MAX_PROPAGATION:
            # On a slow chain, the preceding blocks are compared too, so that a fork which is already deep is recognised
            # without waiting for new blocks.
            heights.update(range(max(0, low - FORK_DEPTH + 1), low))
        if not self.has_finality:
            heights.add(depth)
        return Round(
            at=now,
            view=view,
            unit=unit,
            members=tuple(members),
            head=head,
            low=low,
            depth=depth,
            conflicts=conflicts,
            heights=tuple(sorted(heights)),
        )

    @property
    def pending_checks(self) -> set[Check]:
        """The checks in which nodes differ, and whose grace period has not ended."""
        return {check for _, check in (*self.disputes.pending, *self.doubts.pending)}

    def electorate(self, planned: Round, members: Sequence[Candidate]) -> votes.Electorate:
        return votes.Electorate([each.node.id for each in members], self.disputes.ejected, planned.view.trust)

    def ejects_by_blocks(self, planned: Round, reports: Mapping[str, BlockReport]) -> bool:
        """Whether the block hashes of this comparison round suffice to eject a node. The daemon then ejects it at once,
        and skips the round's spot check.

        Always False if the previous round has ejected a node. Otherwise an owner could avoid all spot checks by forking
        one node after another.
        """
        blocks = {block for report in reports.values() for block in report.hashes.items()}
        all_agree = len(blocks) == len(dict(blocks))
        if all_agree or self.has_just_ejected:
            return False
        return self.after(planned, (), reports, ()).has_just_ejected

    def after(
        self,
        planned: Round,
        nodes: Sequence[Node],
        reports: Mapping[str, BlockReport],
        spot_results: Sequence[votes.Result],
    ) -> PoolState:
        """Evaluate the nodes' responses in one comparison round, and return the pool's new state.

        - `nodes`: all of the pool's nodes, including those outside the round.
        - `reports`: the blocks that each node has returned, by node id.
        - `spot_results`: the results of the round's spot check, which the pool's kind implements.
        """
        trust = planned.view.trust
        reports = {name: votes.with_forgeries(report) for name, report in reports.items()}
        agreed = votes.agreed_hashes(reports, self.electorate(planned, planned.members))
        results = list(votes.compare_blocks(reports, agreed, planned.unit, trust))
        forked = {each.node_id for each in results if each.mismatch is not None}
        sound = {name: report for name, report in reports.items() if name not in forked}
        compared_ids = self.compared | {each.node_id for each in results}
        heads = {name: max((planned.low, *report.hashes)) for name, report in reports.items()}
        results += votes.compare_finality(sound, heads, planned.unit, trust)
        results += spot_results
        finalized_height = None
        if self.history.is_current and self.history.finalized is not None:
            finalized_height = self.history.finalized.height
        progress = Progress(
            heads=heads,
            finalized=finalized_height,
            block_time=planned.view.step,
            trust=trust,
            advanced_at=planned.view.height_at or inf,
            is_conclusive=all(report.is_conclusive for report in reports.values()),
        )
        disputes = self.disputes.after(results, reports, progress, planned.at)
        state = replace(
            self,
            disputes=disputes,
            has_just_ejected=bool(disputes.ejected - self.disputes.ejected),
            compared=compared_ids,
            schedule=self.schedule.after(nodes, [each.node.id for each in planned.members], planned.at),
            doubts=self.doubts.after(results, planned.at),
            conflicts=planned.conflicts,
            round_at=planned.at,
        )
        return state._with_blocks(
            planned, agreed, {name: sound[name] for name in sound.keys() - state.disputes.ejected}
        )

    def _with_blocks(
        self, planned: Round, agreed: Mapping[int, str], sound: Mapping[str, BlockReport]
    ) -> PoolState:
        """Return the state with the pool's head, safe and finalized blocks updated from one comparison round.

        - `agreed`: the majority's hash by height.
        - `sound`: the blocks returned by the nodes that are neither forked nor ejected, by node id.
        """
        blocks = {
            height: BlockRef(height=height, hash=each) for height, each in agreed.items() if each != NO_BLOCK
        }
        top = max((height for height in blocks if height >= planned.low), default=None)
        if not sound or top is None:
            return self
        head = blocks.get(planned.head) or blocks[top]
        trust = planned.view.trust
        finalized = votes.majority_block(
            {name: each.finalized for name, each in sound.items()}, blocks, trust
        )
        has_finality = self.has_finality or finalized is not None
        if not has_finality:
            finalized = blocks.get(planned.depth)
        safe = votes.majority_block({name: each.safe for name, each in sound.items()}, blocks, trust)
        history = self.history.checked(planned.view.chain or "", agreed, head).advanced(safe, finalized)
        return replace(self, head=head, history=history, has_finality=has_finality)


def _minority(hashes: Mapping[str, str]) -> list[str]:
    common = Counter(hashes.values()).most_common(1)[0][0]
    return [name for name, each in hashes.items() if each != common]
