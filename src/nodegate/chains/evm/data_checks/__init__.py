"""Checks that the EVM nodes of a pool return correct data.

A spot check compares one block's logs, a receipt and a balance between nodes: the module `samples` chooses the blocks,
and `spot_checks` judges the responses. Separately, `capabilities` tests each node for how far back it has logs
(`log_retention`), and for whether it honours the block parameter of state reads (`block_parameter`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf

from nodegate.chains.evm import checks as reads
from nodegate.chains.evm.data_checks import samples, spot_checks
from nodegate.chains.evm.data_checks.capabilities import CapabilityProbes
from nodegate.health.consensus.pool import PoolState, Round
from nodegate.health.consensus.schedule import MAX_ROUND_NODES
from nodegate.health.consensus.votes import Result, agreed_hashes
from nodegate.kinds.data_checks import CheckedPool, Reports
from nodegate.model import BlockSample, Check, Evidence, Instant, Plausibility, Seconds, SpotCheck

MAX_SPOT_INTERVAL = Seconds(12.0)
"""The cap, in seconds, on the interval between spot checks of a pool's data. Below it, the interval is the chain's
block time."""


class EvmChecks(CapabilityProbes):
    """All checks of an EVM pool's data. This class compares logs, a receipt and a balance between nodes. Its base class
    tests each node's log retention and use of the block parameter."""

    spot: SpotCheck | None = None
    """The blocks that the latest spot check has used."""
    _spot_at = -inf
    _indexed: tuple[samples.IndexedBlock, ...] = ()
    """The most recent blocks whose logs or receipt were the same on all nodes in a spot check, newest first. They are
    queried again later: a node that then lacks this data has lost it, and is not merely slow to index."""
    _votes: Mapping[str, Mapping[Check, Evidence]] = {}
    """The responses to the latest spot check, by node id, from the nodes that may vote. Empty if too few nodes
    responded to draw conclusions about the chain."""

    def is_spot_check_due(self, pool: CheckedPool, now: Instant) -> bool:
        interval = min(pool.view.step or 0.0, MAX_SPOT_INTERVAL)
        return _rechecks_data(pool.state) or now - self._spot_at >= interval

    def heights(self, pool: CheckedPool, low: int) -> set[int]:
        """Return the heights of the blocks that earlier spot checks have used and the next one may reuse. Their hashes
        are fetched again, to confirm that no reorg has replaced them."""
        if self.spot is None:
            return set()
        earlier = []
        if _rechecks_data(pool.state):
            earlier = [self.spot.activity, self.spot.state, *self._indexed_to_recheck(pool.state)]
        elif any(samples.activity_of(self.spot.activity)):
            earlier = [self.spot.activity]
        elif self._indexed:
            earlier = [self._indexed[-1].sample]
        return {each.block.height for each in earlier if low - each.block.height <= samples.MAX_SAMPLE_DEPTH}

    async def read_blocks(self, pool: CheckedPool, planned: Round, *, is_sampled: bool) -> Reports:
        reports = await pool.link.ask_all(
            planned.members, lambda _, node: reads.blocks(node, planned.heights, with_transactions=is_sampled)
        )
        return samples.with_forged_heights(reports, planned.view.trust)

    async def compare(self, pool: CheckedPool, planned: Round, reports: Reports) -> list[Result]:
        self._votes = {}
        if (spot := self._choose(pool.state, planned, reports)) is None:
            return []
        trust = planned.view.trust
        able = {
            name
            for name, report in reports.items()
            if samples.has_blocks(report.hashes, spot.activity, spot.state)
        }
        members = [each for each in planned.members if each.node.id in able]
        found = await pool.link.ask_all(members, lambda each, node: reads.data(node, each.reading, spot))
        responses = samples.without_unlisted_receipts(spot.activity, reports, found)
        indexed = next((each for each in self._indexed if each.sample == spot.indexed), None)
        lost = indexed.lost_by(responses) if indexed else set()
        self.spot = spot
        self._spot_at = planned.at
        if trust.confirms(voters := {name: each for name, each in responses.items() if trust.has_vote(name)}):
            self._votes = voters
        return list(spot_checks.compare(spot, responses, pool.state.disputes.ejected, lost, trust))

    def learn(self, pool: CheckedPool, results: Sequence[Result]) -> None:
        """Keep what a spot check has revealed about the chain.

        If the nodes agree on a block's logs or receipt, the block is remembered, to detect later that a node has lost
        this data. If no node returns logs although the block's bloom indicates some, the chain's blooms are marked as
        unreliable.
        """
        results = [each for each in results if each.node_id in self._votes]
        ejected = pool.state.disputes.ejected
        differs = any(each.mismatch for each in results if each.node_id not in ejected)
        if self.spot and results and not differs and any(samples.activity_of(self.spot.activity)):
            passed = [(each.node_id, each.check) for each in results if not each.mismatch]
            counts = {(name, check): len(self._votes[name][check].items or ()) for name, check in passed}
            block = samples.IndexedBlock(sample=self.spot.activity, counts=counts)
            is_partial = len(pool.nodes) > MAX_ROUND_NODES
            self._indexed = samples.with_indexed(self._indexed, block, is_partial=is_partial)
            return
        logs = [each[Check.LOGS] for each in self._votes.values() if Check.LOGS in each]
        is_settled = all(check is not Check.LOGS for _, check in pool.state.disputes.pending)
        if is_settled and len(logs) > 1 and all(each.plausibility is Plausibility.MISSING for each in logs):
            self.has_stray_blooms = True

    def _choose(self, state: PoolState, planned: Round, reports: Reports) -> SpotCheck | None:
        """Choose the blocks whose logs, receipt and balance the nodes will be compared on. Return None if the nodes
        agree on no recent block."""
        agreed = agreed_hashes(reports, state.electorate(planned, planned.members))
        canonical = samples.canonical_samples(reports, agreed, planned.low, planned.view.trust)
        # Skip the spot check unless the nodes agree on a recent block. Balances are compared at that block, and pruned
        # nodes have no older state.
        if not canonical or planned.low - canonical[0].block.height > samples.MAX_STATE_DEPTH:
            return None
        heads = {name: report.head for name, report in reports.items() if report.head is not None}
        spot = SpotCheck(activity=max(canonical, key=samples.activity_of), state=canonical[0], heads=heads)
        if self.spot is not None and _rechecks_data(state):
            return self._recheck(state, self.spot, spot, agreed)
        return spot

    def _recheck(
        self, state: PoolState, last: SpotCheck, new: SpotCheck, agreed: Mapping[int, str]
    ) -> SpotCheck:
        """Return the planned spot check `new`, with its blocks replaced by those on which the nodes differed in the
        previous check, `last`.

        Asking for the same block again reveals whether a node was merely slow to index it. A block on which the nodes
        agreed is not reused: it may be empty, and then cannot reveal missing data.
        """
        disputed = {
            check
            for (_, check), dispute in state.disputes.pending.items()
            if dispute.height == last.block_for(check).height
        }
        if samples.activity_of(last.activity) >= samples.activity_of(new.activity):
            disputed.update(check for _, check in state.doubts.pending)
        if disputed & {Check.LOGS, Check.RECEIPT} and samples.has_blocks(agreed, last.activity):
            new = replace(new, activity=last.activity)
        if Check.STATE in disputed and samples.has_blocks(agreed, last.state):
            new = replace(new, state=last.state)
        ancestors = (
            each
            for each in self._indexed_to_recheck(state)
            if each.block.height <= new.newest.height and samples.has_blocks(agreed, each)
        )
        return replace(new, indexed=next(ancestors, None), is_recheck=True)

    def _indexed_to_recheck(self, state: PoolState) -> list[BlockSample]:
        """Return blocks whose logs and receipts all nodes have returned before, to be queried again; empty unless nodes
        currently differ on logs or receipts. A node that now lacks this older data has lost its index, and is not
        merely slow to index new blocks."""
        return (
            [each.sample for each in self._indexed]
            if state.pending_checks & {Check.LOGS, Check.RECEIPT}
            else []
        )


def _rechecks_data(state: PoolState) -> bool:
    return bool(state.pending_checks - {Check.FORK, Check.FINALITY})
