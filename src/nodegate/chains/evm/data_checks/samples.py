"""Chooses the blocks of a spot check, and remembers which data the nodes have returned for earlier ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.health.consensus.disputes import Key
from nodegate.model import BlockReport, BlockSample, Check, Evidence
from nodegate.model.trust import Trust

MAX_SAMPLE_DEPTH = 1000
"""The maximum depth in blocks of a spot check's block below the head. While new blocks are empty, the last one with
logs or transactions is reused up to this depth."""

MAX_STATE_DEPTH = 16
"""The maximum depth in blocks below the head at which balances are compared. Even pruned nodes have that state."""

MAX_INDEXED_AGE = 32
"""The age, in blocks, at which a reference block is replaced even by a worse one, such as a block without logs.

A reference block is one that has passed a spot check. The daemon asks for its logs and receipts again later, to notice
if a node has lost them.
"""

MAX_INDEXED_BLOCKS = 3
"""The number of blocks from passed spot checks that are remembered, to detect later that a node has lost their logs or
receipts. One is too few, because a reorg may remove it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexedBlock:
    """A block whose spot check has passed, with the number of logs and receipts that each node returned for it.

    A node that later returns fewer has lost its index. Each node is compared with its own earlier count, because other
    nodes' counts may include system logs.
    """

    sample: BlockSample
    counts: Mapping[Key, int]

    @property
    def nodes_with_logs(self) -> set[str]:
        return {name for (name, check), count in self.counts.items() if check is Check.LOGS and count}

    def lost_by(self, responses: Mapping[str, Mapping[Check, Evidence]]) -> set[Key]:
        """Return the (node id, check) pairs for which a node now returns fewer of this block's logs or receipts than
        before."""
        return {
            (name, check)
            for name, by_check in responses.items()
            for check, evidence in by_check.items()
            if evidence.indexed is not None and len(evidence.indexed) < self.counts.get((name, check), 0)
        }


def with_indexed(
    blocks: Sequence[IndexedBlock], new: IndexedBlock, *, is_partial: bool = False
) -> tuple[IndexedBlock, ...]:
    """Return the reference `blocks` with `new` added in front. These blocks have passed a spot check, and are queried
    again later to detect that a node has lost logs or receipts.

    While the newest reference is recent, `new` is not added if it is worse. It is worse if it has no logs, or if a node
    that returned logs for the newest reference has returned none for it.

    - `is_partial`: only some nodes of a large pool were checked, so an absent node does not make `new` worse.
    """
    height = new.sample.block.height
    if blocks:
        lacks_nodes = not is_partial and not blocks[0].nodes_with_logs <= new.nodes_with_logs
        is_weaker = not new.nodes_with_logs or lacks_nodes
        if is_weaker and 0 <= height - blocks[0].sample.block.height < MAX_INDEXED_AGE:
            return tuple(blocks)
    older = [each for each in blocks if each.sample.block.height < height]
    return (new, *older)[:MAX_INDEXED_BLOCKS]


def with_forged_heights(reports: Mapping[str, BlockReport], trust: Trust) -> Mapping[str, BlockReport]:
    """Return the nodes' block reports, with each third party's provably altered headers listed in `forged`.

    A header is provably altered if its logs bloom differs from that of another node's copy that matches the block hash.
    A header that merely fails to match its hash proves nothing, because some node software omits fields.
    """
    if not trust.owners:
        return reports
    blooms = {
        each.block: each.bloom
        for report in reports.values()
        for each in report.samples.values()
        if each.is_proven
    }
    marked = dict(reports)
    for name, report in reports.items():
        forged = frozenset(
            height
            for height, each in report.samples.items()
            if each.bloom and each.bloom != blooms.get(each.block, each.bloom)
        )
        if forged and not trust.is_trusted(name):
            marked[name] = replace(report, forged=forged)
    return marked


def canonical_samples(
    reports: Mapping[str, BlockReport], agreed: Mapping[int, str], low: int, trust: Trust
) -> list[BlockSample]:
    """Return the reported recent blocks that are on the majority's chain, up to the height `low`, newest first."""
    found: dict[int, dict[str, BlockSample]] = {}
    for name, report in reports.items():
        for height, sample in report.samples.items():
            if 0 <= low - height <= MAX_SAMPLE_DEPTH and has_blocks(agreed, sample):
                found.setdefault(height, {})[name] = sample
    return [_confirmed(found[height], trust) for height in sorted(found, reverse=True)]


def _confirmed(copies: Mapping[str, BlockSample], trust: Trust) -> BlockSample:
    """Merge the nodes' copies of one block into the reference against which a spot check tests their logs and receipts.

    A node can be ejected if its logs do not fit the block's logs bloom, so a forged bloom must not be used. The bloom
    is taken from a header that matches the block's hash, or else chosen by a vote of the nodes.
    """
    # Each node's copy of the block suggests a transaction whose receipt to check, and the majority decides. If trusted
    # nodes suggest different ones, no receipt is checked: one may be a system transaction that some nodes lack.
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
    """Return the nodes' responses to a spot check, without the null receipts that must not count as faults.

    A spot check asks every node for the receipt of one transaction of the block `sample`. That may be a system
    transaction, which some node implementations omit. So a null is ignored if the node's own copy of the block would
    have led to the choice of another transaction.
    """
    checked = dict(responses)
    for name, by_check in responses.items():
        own = reports[name].samples.get(sample.block.height, sample)
        is_missing = Check.RECEIPT in by_check and not by_check[Check.RECEIPT].items
        if is_missing and own.transaction != sample.transaction:
            checked[name] = {check: each for check, each in by_check.items() if check is not Check.RECEIPT}
    return checked


def activity_of(sample: BlockSample) -> tuple[bool, bool]:
    """The sort key for a block's usefulness in a spot check: logs rank highest, then a transaction."""
    return bool(sample.bloom), sample.transaction is not None


def has_blocks(hashes: Mapping[int, str], *samples: BlockSample) -> bool:
    return all(hashes.get(each.block.height) == each.block.hash for each in samples)
