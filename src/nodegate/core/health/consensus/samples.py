"""Chooses the blocks of a spot check, and remembers which data the nodes have returned for earlier ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.common.model import BlockReport, BlockSample, Check, Evidence
from nodegate.common.model.trust import Trust
from nodegate.core.health.consensus.disputes import Key

MAX_SAMPLE_DEPTH = 1000
"""While blocks have no logs or transactions, the last one that had any is checked, until it is this far below the head."""

MAX_STATE_DEPTH = 16
"""Balances are compared at most this far below the head, where even pruned nodes have them."""

MAX_INDEXED_AGE = 32
"""Blocks after which an `IndexedBlock` is followed even by one without logs, or by one that fewer nodes have returned."""

MAX_INDEXED_BLOCKS = 3
"""Several are kept, because a reorg may remove the newest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexedBlock:
    """A block whose spot check has passed, and the number of logs and receipts that each node has returned.

    A node that returns fewer later has lost its index. Its peers' numbers would not show that: they may include system
    logs."""

    sample: BlockSample
    counts: Mapping[Key, int]

    @property
    def nodes_with_logs(self) -> set[str]:
        return {name for (name, check), count in self.counts.items() if check is Check.LOGS and count}

    def lost_by(self, responses: Mapping[str, Mapping[Check, Evidence]]) -> set[Key]:
        """The nodes and checks whose `responses` to a recheck lack data of this block."""
        return {
            (name, check)
            for name, by_check in responses.items()
            for check, evidence in by_check.items()
            if evidence.indexed is not None and len(evidence.indexed) < self.counts.get((name, check), 0)
        }


def with_indexed(
    blocks: Sequence[IndexedBlock], new: IndexedBlock, *, is_partial: bool = False
) -> tuple[IndexedBlock, ...]:
    """`blocks`, which are newest first, with the `new` one unless that shows less. `is_partial`: it is from some nodes of a
    large pool, so the others' absence is no loss."""
    height = new.sample.block.height
    if blocks:
        lacks_nodes = not is_partial and not blocks[0].nodes_with_logs <= new.nodes_with_logs
        is_weaker = not new.nodes_with_logs or lacks_nodes
        if is_weaker and 0 <= height - blocks[0].sample.block.height < MAX_INDEXED_AGE:
            return tuple(blocks)
    older = [each for each in blocks if each.sample.block.height < height]
    return (new, *older)[:MAX_INDEXED_BLOCKS]


def canonical_samples(
    reports: Mapping[str, BlockReport], agreed: Mapping[int, str], low: int, trust: Trust
) -> list[BlockSample]:
    """The recent blocks of the agreed chain up to the height `low`, newest first."""
    found: dict[int, dict[str, BlockSample]] = {}
    for name, report in reports.items():
        for height, sample in report.samples.items():
            if 0 <= low - height <= MAX_SAMPLE_DEPTH and has_block(agreed, sample):
                found.setdefault(height, {})[name] = sample
    return [_confirmed(found[height], trust) for height in sorted(found, reverse=True)]


def _confirmed(copies: Mapping[str, BlockSample], trust: Trust) -> BlockSample:
    """What the nodes' copies of one block prove. A bloom counts against nodes, so it needs the hash or the vote."""
    # Clients differ in whether a block lists system transactions, and then in whether these have receipts.
    transactions = {name: each.transaction for name, each in copies.items()}
    is_disputed = len({each for name, each in transactions.items() if trust.is_trusted(name)}) > 1
    transaction = None if is_disputed else trust.elect(transactions)
    sample = max(copies.values(), key=lambda each: each.is_proven)
    if sample.is_proven:
        return replace(sample, transaction=transaction)
    bloom = trust.elect({name: each.bloom for name, each in copies.items()})
    account = trust.elect({name: each.account for name, each in copies.items()})
    return replace(sample, bloom=bloom, account=account or sample.account, transaction=transaction)


def without_unlisted_receipts(
    sample: BlockSample, reports: Mapping[str, BlockReport], responses: Mapping[str, Mapping[Check, Evidence]]
) -> dict[str, Mapping[Check, Evidence]]:
    """A node whose block lists other transactions may lack this one's receipt: it could be a system transaction."""
    checked = dict(responses)
    for name, by_check in responses.items():
        own = reports[name].samples.get(sample.block.height, sample)
        is_missing = Check.RECEIPT in by_check and not by_check[Check.RECEIPT].items
        if is_missing and own.transaction != sample.transaction:
            checked[name] = {check: each for check, each in by_check.items() if check is not Check.RECEIPT}
    return checked


def activity_of(sample: BlockSample) -> tuple[bool, bool]:
    """Sort key: a block with logs shows most about a node, then one with a transaction."""
    return bool(sample.bloom), sample.transaction is not None


def has_block(hashes: Mapping[int, str], sample: BlockSample) -> bool:
    return hashes.get(sample.block.height) == sample.block.hash
