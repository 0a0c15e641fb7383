"""What a pool's nodes agree on: the blocks of their common chain, and which nodes return correct data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum

NO_BLOCK = "empty"
"""The placeholder for a block hash at a slot that the beacon chain has skipped."""


LOG_WINDOW_BLOCKS = 100
"""The number of blocks that a probe for old logs searches if its block has no logs, as is usual on a quiet chain."""

ARCHIVE_FEATURE = "archive"
"""The feature of a node that has the state of every block."""


class Check(StrEnum):
    """The comparisons between nodes. Each value is also the name of a health rule."""

    FORK = "fork"
    FINALITY = "finality"
    LOGS = "logs"
    RECEIPT = "receipt"
    STATE = "state"


WRONG_DATA_RULES = frozenset(str(check) for check in Check)
"""The names of the health rules that fail a node whose data differs from its pool's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockRef:
    """A block, beacon block, checkpoint or milestone: its height (beacon: slot), and its hash, root or digest."""

    height: int
    hash: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Mismatch:
    """A failed check of one node. `decided` is True if the node is known to be wrong, and False if no majority shows
    which node is."""

    check: Check
    text: str
    decided: bool = True


class BlockParameter(StrEnum):
    """What an EVM node does with the block parameter of a state read."""

    HONOURED = "honoured"  # also assumed while nothing shows otherwise
    RECENT_ONLY = "ignored for old blocks"  # it returns the latest state in place of pruned state
    IGNORED = "ignored"  # it always returns the latest state


@dataclass(frozen=True, slots=True, kw_only=True)
class Consensus:
    """The result of comparing a pool's nodes; empty until the first comparison, and for kinds without block hashes.

    `head`, `safe` and `finalized` are the latest blocks that a majority agrees on. On a chain without a `finalized`
    tag, `finalized` is the pool's `finality_depth` below the head. `safe` and `finalized` never go back while
    `identity` stays the same.

    `identity` names the chain's finalized history, in 16 hex digits, and is None while that is unknown. It
    survives restarts, and changes when the chain is reset or a finalized block is replaced.

    `verified` are the ids of the nodes whose data may be cached: they are on the majority's chain, and no check of
    theirs is failing. `mismatches` are the confirmed failures, by node id.

    `doubts` describe differences that eject no node, by node id. They raise an alert. `outvoted` has such a difference
    for each node that calls should avoid. `gaps` has the kinds of history (`lanes.HISTORY_FEATURES`) of which a node
    has returned wrong data.

    EVM only: `first_logs` has the block from which each node has logs, 0 if no gap was found. A node is absent there
    and in `block_parameter` until it has been probed.

    IOTA Rebased only: `state_indexes` says whether a node lists objects that are older than its indexes, which one that
    was restored from a snapshot may not. A node is absent until it has been compared with one whose indexes are
    older."""

    head: BlockRef | None = None
    safe: BlockRef | None = None
    finalized: BlockRef | None = None
    identity: str | None = None
    verified: frozenset[str] = frozenset()
    mismatches: Mapping[str, tuple[Mismatch, ...]] = field(default_factory=dict)
    doubts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    outvoted: Mapping[str, str] = field(default_factory=dict)
    gaps: Mapping[str, frozenset[str]] = field(default_factory=dict)
    first_logs: Mapping[str, int] = field(default_factory=dict)
    block_parameter: Mapping[str, BlockParameter] = field(default_factory=dict)
    state_indexes: Mapping[str, bool] = field(default_factory=dict)

    def has_state_index(self, node_id: str, probed: bool | None) -> bool | None:
        """Whether a node's indexes of current state are complete; None if unknown. `probed` is the result of the node's
        own probe. The indexes are incomplete if either that probe or the comparison with other nodes says so."""
        return False if probed is False else self.state_indexes.get(node_id, probed)

    def ignores_block(self, node_id: str) -> bool:
        """True if the node returns the latest state for some earlier blocks, and so is no archive node."""
        return self.block_parameter.get(node_id) in {BlockParameter.RECENT_ONLY, BlockParameter.IGNORED}


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockSample:
    """What a spot check needs from an EVM block: its logs bloom (None: it has no usable one), one of
    its transactions, and an account whose balance it changes. `is_proven`: the header matches its hash."""

    block: BlockRef
    bloom: int | None = None
    transaction: str | None = None
    account: str
    is_proven: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockReport:
    """A node's blocks: the `hashes` by height of the requested ones that it has, and of its `safe` and `finalized`
    ones. The spot check that follows reuses the `head`."""

    hashes: Mapping[int, str]
    head: BlockRef | None = None
    safe: BlockRef | None = None
    finalized: BlockRef | None = None
    samples: Mapping[int, BlockSample] = field(default_factory=dict)
    is_conclusive: bool = False
    """Whether the blocks are final, and each was read by its height. A different hash then needs no recheck."""
    forged: frozenset[int] = frozenset()
    """The heights at which other nodes' blocks prove that this node has altered a header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpotCheck:
    """The blocks whose data is compared between nodes: the logs and a receipt of `activity`, and a balance at `state`.

    A recheck adds `indexed`, an earlier block whose data the nodes have already returned. If that data is missing, slow
    indexing cannot be the cause. `heads` are the heads that this round has just read, by node id."""

    activity: BlockSample
    state: BlockSample
    indexed: BlockSample | None = None
    is_recheck: bool = False
    heads: Mapping[str, BlockRef] = field(default_factory=dict)

    @property
    def newest(self) -> BlockRef:
        """The higher of the `activity` and `state` blocks, which descends from the others."""
        return max(self.activity.block, self.state.block, key=lambda block: block.height)

    def block_for(self, check: Check) -> BlockRef:
        return (self.state if check is Check.STATE else self.activity).block


class Plausibility(IntEnum):
    """How well a response fits the block's own data. A more plausible response wins against any majority."""

    MISSING = 0  # the header shows that there is data, and the response has none
    INCOMPLETE = 1  # the header or a receipt shows that there is more data, or the response is malformed
    CONSISTENT = 2
    EXACT = 3  # the logs explain every bit of the block's bloom


@dataclass(frozen=True, slots=True, kw_only=True)
class LatestState:
    """A node's `head`, and the digest of an account's balance at that block."""

    head: BlockRef
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """A node's response in a spot check. Equal data has an equal `digest`, which is None if the response was too large
    to read. `summary` describes it for operators.

    Logs and receipts: `items` has a digest of each, and `indexed` the same for `SpotCheck.indexed`. `in_bloom` says
    whether the block's bloom covers the logs; None without a usable bloom. State: `latest` is the same balance at the
    node's head, None if that moved meanwhile. A receipt also has a digest of each of the compared `fields` that it
    has."""

    digest: str | None
    summary: str
    plausibility: Plausibility = Plausibility.CONSISTENT
    items: frozenset[str] | None = None
    indexed: frozenset[str] | None = None
    in_bloom: bool | None = None
    latest: LatestState | None = None
    fields: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogWitness:
    """A block for which a node has returned a log of `address`."""

    block: BlockRef
    address: str


class LogAbsence(StrEnum):
    """Why a probe for old logs has found none."""

    MISSING = "missing"  # the block has logs, which the node does not return
    UNPROVEN = "unproven"  # the block may have none, or the node returns an error instead of a wrong result
    FAILED = "failed"  # no response, or a temporary error


@dataclass(frozen=True, slots=True, kw_only=True)
class Balances:
    """One `account` on one node: its balance at the `first` block, at a `recent` one, and the `latest` before and after
    these reads. None: the node has returned an error."""

    account: str
    first: int | None
    recent: int | None
    latest: frozenset[int]
