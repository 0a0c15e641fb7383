"""What a pool's nodes agree on: the blocks of their common chain, and which nodes return correct data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum

NO_BLOCK = "empty"
"""The placeholder for a block hash at a slot that the beacon chain has skipped."""


LOG_WINDOW_BLOCKS = 100
"""The number of consecutive blocks that a probe searches to find out whether a node keeps old logs. One block is not
enough on a quiet chain, where most blocks have no logs."""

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
    """A difference between a node's data and that of other nodes in its pool. `decided` is True if this node is known
    to be wrong, and False if there is no majority to show which node is wrong."""

    check: Check
    text: str
    decided: bool = True


class BlockParameter(StrEnum):
    """What an EVM node does with the block parameter of a state read."""

    HONOURED = "honoured"  # also assumed while nothing shows otherwise
    RECENT_ONLY = "ignored for old blocks"
    """For a block whose state it has pruned, the node returns the latest state."""
    IGNORED = "ignored"  # the node returns the latest state for every block


@dataclass(frozen=True, slots=True, kw_only=True)
class Consensus:
    """The result of comparing the blocks and data of a pool's nodes. It is empty until the first comparison, and for
    kinds without block hashes."""

    head: BlockRef | None = None
    """The latest block that a majority of the nodes agrees on."""
    safe: BlockRef | None = None
    """The latest safe block that a majority agrees on. It never moves back while `identity` stays the same."""
    finalized: BlockRef | None = None
    """The latest finalized block that a majority agrees on. It never moves back while `identity` stays the same. On a
    chain without a `finalized` tag, it is the block that is the pool's `finality_depth` below the head."""
    identity: str | None = None
    """An id of the chain's finalized history, in 16 hex digits; None while unknown. It survives restarts, and changes
    when the chain is reset or a finalized block is replaced."""
    verified: frozenset[str] = frozenset()
    """The ids of the nodes whose data may be cached: they are on the majority's chain, and fail no comparison."""
    mismatches: Mapping[str, tuple[Mismatch, ...]] = field(default_factory=dict)
    """The confirmed differences between each node's data and its pool's, by node id."""
    doubts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Descriptions of data differences that raise an alert but eject no node, by node id."""
    outvoted: Mapping[str, str] = field(default_factory=dict)
    """The nodes that calls should avoid because their data is doubtful, although they are not ejected. Maps each node's
    id to a description of the difference."""
    gaps: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The types of old data (values of `lanes.HISTORY_FEATURES`) for which each node has returned wrong results, by
    node id."""
    first_logs: Mapping[str, int] = field(default_factory=dict)
    """EVM only: the block from which each node has logs, by node id; 0 if no logs were found missing. A node is absent
    until it has been probed."""
    block_parameter: Mapping[str, BlockParameter] = field(default_factory=dict)
    """EVM only: whether each node reads state at the requested block, by node id. A node is absent until it has been
    probed."""
    state_indexes: Mapping[str, bool] = field(default_factory=dict)
    """IOTA Rebased only: whether each node's object listings include objects that are older than its indexes, by node
    id. A node that was restored from a snapshot may omit them. A node is absent until it has been compared with a node
    that has older indexes."""

    def has_state_index(self, node_id: str, probed: bool | None) -> bool | None:
        """Whether a node's indexes of current state, such as the objects of each owner, are complete; None if unknown.

        `probed` is what the node's own probe found. The result is False if either that probe or the comparison with
        other nodes found the indexes incomplete."""
        return False if probed is False else self.state_indexes.get(node_id, probed)

    def ignores_block(self, node_id: str) -> bool:
        """True if the node returns the latest state for some earlier blocks, and so is no archive node."""
        return self.block_parameter.get(node_id) in {BlockParameter.RECENT_ONLY, BlockParameter.IGNORED}


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockSample:
    """The parts of an EVM block that are needed to compare its logs, receipts and state between nodes."""

    block: BlockRef
    bloom: int | None = None
    """The block's logs bloom; None if it has no usable one."""
    transaction: str | None = None
    """The hash of one of the block's transactions."""
    account: str
    """An account whose balance the block changes."""
    is_proven: bool = False
    """Whether the block's header was verified against the block's hash."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockReport:
    """The blocks that one node has reported, for comparison with the other nodes of its pool."""

    hashes: Mapping[int, str]
    """Block hashes by height: for each requested block that the node has, and for its safe and finalized blocks."""
    head: BlockRef | None = None
    """The node's latest block. The comparison of logs, receipts and state reuses it instead of reading it again."""
    safe: BlockRef | None = None
    finalized: BlockRef | None = None
    samples: Mapping[int, BlockSample] = field(default_factory=dict)
    is_conclusive: bool = False
    """Whether the reported blocks are final and were each requested by height. A hash that differs from other nodes' is
    then proof of a fork, without a second check."""
    forged: frozenset[int] = frozenset()
    """The heights at which other nodes' blocks prove that this node has altered a header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpotCheck:
    """The blocks at which one round of checks compares the data of a pool's nodes."""

    activity: BlockSample
    """The block whose logs are compared, along with one of its receipts."""
    state: BlockSample
    """The block at which an account's balance is compared."""
    indexed: BlockSample | None = None
    """In a recheck, an earlier block whose data the nodes have already returned. If a node now lacks that data, slow
    indexing cannot be the cause."""
    is_recheck: bool = False
    heads: Mapping[str, BlockRef] = field(default_factory=dict)
    """Each node's latest block as just read in this round, by node id."""

    @property
    def newest(self) -> BlockRef:
        """The highest block that this check reads. All other checked blocks are its ancestors."""
        return max(self.activity.block, self.state.block, key=lambda block: block.height)

    def block_for(self, check: Check) -> BlockRef:
        return (self.state if check is Check.STATE else self.activity).block


class Plausibility(IntEnum):
    """How well a node's logs, receipt or balance fit the evidence in the block itself. When nodes disagree, a response
    with a higher value wins even against a majority."""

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
    """A summary of one node's logs, receipt or balance for a block, for comparison with other nodes' responses."""

    digest: str | None
    """A fingerprint that is equal for equal data; None if the response was too large to read."""
    summary: str
    """A description of the response for operators."""
    plausibility: Plausibility = Plausibility.CONSISTENT
    items: frozenset[str] | None = None
    """For logs and receipts: a digest of each log or receipt in the response."""
    indexed: frozenset[str] | None = None
    """In a recheck of logs or receipts: a digest of each one that the node returns for the earlier block
    `SpotCheck.indexed`."""
    in_bloom: bool | None = None
    """Whether the block's bloom covers the returned logs; None without a usable bloom."""
    latest: LatestState | None = None
    """For a balance: the same account's balance at the node's head; None if the head moved during the check."""
    fields: Mapping[str, str] = field(default_factory=dict)
    """For a receipt: a digest of each compared field that it contains, by field name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogWitness:
    """A block for which a node has returned a log of `address`."""

    block: BlockRef
    address: str


class LogAbsence(StrEnum):
    """Why a probe for old logs has found none."""

    MISSING = "missing"  # the block is known to have logs, but the node returns none
    UNPROVEN = "unproven"
    """The block may have no logs, or the node returns an error, which cannot be mistaken for a complete result."""
    FAILED = "failed"  # no response, or a temporary error


@dataclass(frozen=True, slots=True, kw_only=True)
class Balances:
    """One account's balances at several blocks, as one node returns them. They show whether the node honours the block
    parameter of state reads."""

    account: str
    first: int | None
    """The balance at block 1; None if the node returned an error."""
    recent: int | None
    """The balance at a recent block; None if the node returned an error."""
    latest: frozenset[int]
    """The balances at the latest block, read once before and once after the other two."""
