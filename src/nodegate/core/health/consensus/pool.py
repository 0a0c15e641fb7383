"""Plans the rounds in which the daemon compares a pool's nodes, and updates the pool's state with their responses."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from statistics import median_low

from nodegate.common.model import (
    NO_BLOCK,
    BlockRef,
    BlockReport,
    BlockSample,
    Check,
    Consensus,
    Evidence,
    Instant,
    Intent,
    Mismatch,
    Node,
    Plausibility,
    PoolView,
    Reading,
    Seconds,
    SpotCheck,
)
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health.consensus import samples, spot_checks, votes
from nodegate.core.health.consensus.disputes import (
    FORK_DEPTH,
    MAX_PROPAGATION,
    RECHECK_DELAY,
    Disputes,
    Progress,
)
from nodegate.core.health.consensus.doubts import Doubts
from nodegate.core.health.consensus.history import History
from nodegate.core.health.consensus.schedule import (
    IDLE_ROUND_INTERVAL,
    MAX_ROUND_NODES,
    MIN_ROUND_INTERVAL,
    ROUND_INTERVAL,
    Candidate,
    Schedule,
    conflicting_heads,
    metered_interval,
)

MAX_DISPUTED_HEIGHTS = 3
"""The most heights that one comparison round queries again because nodes' hashes differed there."""

SLOW_ROUND_DURATION = Seconds(2.0)
"""Seconds that one comparison of a pool's nodes takes if they are 300 ms away. Ejecting a node takes a last comparison
when its grace period ends. To avoid delaying that one, no routine comparison starts this shortly before it."""

MAX_SPOT_INTERVAL = Seconds(12.0)
"""The cap, in seconds, on the interval between spot checks of a pool's data. Below it, the interval is the chain's
block time."""


def candidates_of(
    nodes: Sequence[Node], facts: ReconcileFacts, with_clients: Container[str] = ()
) -> list[Candidate]:
    """Return the healthy nodes whose data can be compared, each with its latest probe result.

    Drained nodes are left out, so an operator can overrule a wrong majority by draining it. Trusted nodes are left out
    while they have stalled and the pool follows its third parties. Nodes that were ejected for wrong data are included,
    so that they can recover: the health in `facts` comes from probes alone.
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

    A round has three steps, between which the daemon queries the nodes: `next_round`, `spot_check` and `after`. These
    invariants hold after each round:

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
    spot: SpotCheck | None = None
    """The blocks that the latest spot check has used."""
    indexed: tuple[samples.IndexedBlock, ...] = ()
    """The latest blocks for which a spot check found the same logs or receipt on all nodes, newest first. A node that
    later lacks this data has lost it, and is not merely slow to index."""
    has_stray_blooms: bool = False
    """True if the chain's logs blooms are unreliable: no node has returned logs for a block whose bloom shows some."""
    has_just_ejected: bool = False
    round_at: float = -inf
    spot_at: float = -inf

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
        is_idle: bool = False,
    ) -> Round | None:
        """Plan the comparison round to run now, or return None if none is due."""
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
            # When a node is due for ejection, a round of comparing the nodes' data starts at once. The deadline stays
            # urgent slightly beyond that round's start, which allows a second round if a reorg spoils the first.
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
                candidates, view.trust, now, has_spot_check=self.is_spot_check_due(view, now)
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
        heights = {head, low, *again, *self.history.heights, *self._spot_heights(low)}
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

    def _spot_heights(self, low: int) -> set[int]:
        """Return the heights of earlier spot checks' blocks that may be reused. The round queries them to confirm that
        no reorg has replaced them."""
        if self.spot is None:
            return set()
        earlier = []
        if self._rechecks_data:
            earlier = [self.spot.activity, self.spot.state, *self._indexed_to_recheck]
        elif any(samples.activity_of(self.spot.activity)):
            earlier = [self.spot.activity]
        elif self.indexed:
            earlier = [self.indexed[-1].sample]
        return {each.block.height for each in earlier if low - each.block.height <= samples.MAX_SAMPLE_DEPTH}

    @property
    def _rechecks_data(self) -> bool:
        pending = (*self.disputes.pending, *self.doubts.pending)
        return any(check not in {Check.FORK, Check.FINALITY} for _, check in pending)

    @property
    def _indexed_to_recheck(self) -> list[BlockSample]:
        """The blocks of earlier, passed spot checks to query again while nodes differ on logs or receipts; otherwise
        empty. A node that now lacks even their data has lost its index, and is not merely slow to index new blocks."""
        pending = {check for _, check in (*self.disputes.pending, *self.doubts.pending)}
        return [each.sample for each in self.indexed] if pending & {Check.LOGS, Check.RECEIPT} else []

    def _electorate(self, planned: Round) -> votes.Electorate:
        return votes.Electorate(
            [each.node.id for each in planned.members], self.disputes.ejected, planned.view.trust
        )

    def ejects_by_blocks(self, planned: Round, reports: Mapping[str, BlockReport]) -> bool:
        """Whether the block hashes of this comparison round suffice to eject a node. The daemon then ejects it at once,
        and skips the round's spot check of logs, receipts and balances.

        Always False if the previous round has ejected a node. Otherwise an owner could avoid all spot checks by forking
        one node after another.
        """
        blocks = {block for report in reports.values() for block in report.hashes.items()}
        all_agree = len(blocks) == len(dict(blocks))
        if all_agree or self.has_just_ejected:
            return False
        return self.after(planned, (), reports, None, {}).has_just_ejected

    def is_spot_check_due(self, view: PoolView, now: Instant) -> bool:
        interval = min(view.step or 0.0, MAX_SPOT_INTERVAL)
        return self._rechecks_data or now - self.spot_at >= interval

    def spot_check(
        self, planned: Round, reports: Mapping[str, BlockReport]
    ) -> tuple[SpotCheck, list[Candidate]] | None:
        """Choose the blocks for a round's spot check, and the nodes that have reported them.

        Return None if no spot check is due, or if the nodes agree on no recent block.
        """
        if not self.is_spot_check_due(planned.view, planned.at):
            return None
        agreed = votes.agreed_hashes(reports, self._electorate(planned))
        canonical = samples.canonical_samples(reports, agreed, planned.low, planned.view.trust)
        # Balances are normally compared at the height that all nodes have reached. If the nodes agree on no block
        # there, as during a reorg, a slightly older one is used. Without one, the spot check is skipped.
        if not canonical or planned.low - canonical[0].block.height > samples.MAX_STATE_DEPTH:
            return None
        heads = {name: report.head for name, report in reports.items() if report.head is not None}
        spot = SpotCheck(activity=max(canonical, key=samples.activity_of), state=canonical[0], heads=heads)
        if self.spot is not None and self._rechecks_data:
            spot = self._recheck(self.spot, spot, agreed)
        members = [each for each in planned.members if each.node.id in reports]
        return spot, [each for each in members if _has_blocks(reports[each.node.id].hashes, spot)]

    def _recheck(self, last: SpotCheck, new: SpotCheck, agreed: Mapping[int, str]) -> SpotCheck:
        """Return the planned spot check `new`, changed to reuse the blocks on whose data the nodes differed in `last`.

        Asking for the same block again reveals whether a node was merely slow to index it. A block on which the nodes
        agreed is not reused: it may be empty, and then cannot reveal missing data.
        """
        disputed = {
            check
            for (_, check), dispute in self.disputes.pending.items()
            if dispute.height == last.block_for(check).height
        }
        if samples.activity_of(last.activity) >= samples.activity_of(new.activity):
            disputed.update(check for _, check in self.doubts.pending)
        if disputed & {Check.LOGS, Check.RECEIPT} and samples.has_block(agreed, last.activity):
            new = replace(new, activity=last.activity)
        if Check.STATE in disputed and samples.has_block(agreed, last.state):
            new = replace(new, state=last.state)
        ancestors = (
            each
            for each in self._indexed_to_recheck
            if each.block.height <= new.newest.height and samples.has_block(agreed, each)
        )
        return replace(new, indexed=next(ancestors, None), is_recheck=True)

    def after(
        self,
        planned: Round,
        nodes: Sequence[Node],
        reports: Mapping[str, BlockReport],
        spot: SpotCheck | None,
        responses: Mapping[str, Mapping[Check, Evidence]],
        object_results: Sequence[votes.Result] = (),
    ) -> PoolState:
        """Evaluate the nodes' responses in one comparison round, and return the pool's new state.

        - `nodes`: all of the pool's nodes, including those outside the round.
        - `reports`: the blocks that each node has returned, by node id.
        - `responses`: each node's responses to the spot check, by node id.
        - `object_results`: the results of IOTA Rebased's spot check, from `object_state.compare`.
        """
        trust = planned.view.trust
        reports = votes.with_forgeries(reports, trust)
        agreed = votes.agreed_hashes(reports, self._electorate(planned))
        results = list(votes.compare_blocks(reports, agreed, planned.unit, trust))
        forked = {each.node_id for each in results if each.mismatch is not None}
        sound = {name: report for name, report in reports.items() if name not in forked}
        compared_ids = self.compared | {each.node_id for each in results}
        heads = {name: max((planned.low, *report.hashes)) for name, report in reports.items()}
        results += votes.compare_finality(sound, heads, planned.unit, trust)
        compared: list[votes.Result] = []
        if spot is not None:
            responses = samples.without_unlisted_receipts(spot.activity, reports, responses)
            indexed = next((each for each in self.indexed if each.sample == spot.indexed), None)
            lost = indexed.lost_by(responses) if indexed else set()
            compared += spot_checks.compare(spot, responses, self.disputes.ejected, lost, trust)
        results += (*compared, *object_results)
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
        if spot is not None:
            state = replace(state, spot=spot, spot_at=planned.at)
            voters = {name: each for name, each in responses.items() if trust.has_vote(name)}
            if trust.confirms(voters):
                state = state._with_spot_check(
                    spot,
                    voters,
                    [each for each in compared if each.node_id in voters],
                    len(nodes) > MAX_ROUND_NODES,
                )
        return state._with_blocks(
            planned, agreed, {name: sound[name] for name in sound.keys() - state.disputes.ejected}
        )

    def _with_spot_check(
        self,
        spot: SpotCheck,
        responses: Mapping[str, Mapping[Check, Evidence]],
        results: Sequence[votes.Result],
        is_partial: bool,
    ) -> PoolState:
        """Return the state updated with what a spot check has revealed about the chain.

        If the nodes agree on a block's logs or receipt, the block is remembered, to detect later that a node has lost
        this data. If no node returns logs although the block's bloom indicates some, the chain's blooms are marked as
        unreliable.

        - `is_partial`: whether the pool is too large for a round to cover all its nodes.
        """
        ejected = self.disputes.ejected
        differs = any(each.mismatch for each in results if each.node_id not in ejected)
        if results and not differs and any(samples.activity_of(spot.activity)):
            passed = [(each.node_id, each.check) for each in results if not each.mismatch]
            counts = {(name, check): len(responses[name][check].items or ()) for name, check in passed}
            block = samples.IndexedBlock(sample=spot.activity, counts=counts)
            return replace(self, indexed=samples.with_indexed(self.indexed, block, is_partial=is_partial))
        logs = [each[Check.LOGS] for each in responses.values() if Check.LOGS in each]
        is_settled = all(check is not Check.LOGS for _, check in self.disputes.pending)
        if is_settled and len(logs) > 1 and all(each.plausibility is Plausibility.MISSING for each in logs):
            return replace(self, has_stray_blooms=True)
        return self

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


def _has_blocks(hashes: Mapping[int, str], spot: SpotCheck) -> bool:
    return samples.has_block(hashes, spot.activity) and samples.has_block(hashes, spot.state)
