"""A pool's recent blocks: derives new blocks and reorgs from the heads that any of its nodes report. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice

from nodegate.common.errors import Malformed
from nodegate.common.model.blooms import parse_bloom
from nodegate.nodes.kinds.fields import optional_quantity, quantity
from nodegate.relay.jsonrpc import hash_prefix, to_bytes

MAX_BLOCKS = 256
"""The number of recent blocks to remember. After a longer reorg or gap, tracking starts again from the new blocks."""

MAX_HASHES = 800
"""The most hashes (the block's and its transactions') that the relay announces to HAProxy for one block."""

MAX_HEADER_BYTES = 65_536
"""The size limit for a block header as JSON; Ethereum's have 2 kB. A larger header loses the fields that exceed half of
the limit."""

_BODY_FIELDS = frozenset({"transactions", "uncles", "withdrawals", "size", "totalDifficulty"})
"""Fields of a block that are not in its header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """The parts of an EVM block that subscriptions need."""

    hash: str
    parent: str
    number: int
    header: bytes
    """The header's JSON, as `newHeads` subscribers get it."""
    hashes: str = ""
    """The concatenated prefixes (`hash_prefix`) of the block's hash and of its known transactions' hashes."""
    transactions: int | None = None
    """The number of transactions in the block; None if unknown."""
    bloom: int | None = None
    """The block's logs bloom; None if unknown."""
    timestamp: int = 0
    """The block's Unix time; 0 if unknown."""
    used_gas: bool = False
    """False if the block's `gasUsed` is zero, which shows from the header alone that it has no transactions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """The blocks that a new head adds to the chain, and removes from it."""

    removed: tuple[Block, ...] = ()
    """The blocks that a reorg has removed, newest first."""
    added: tuple[Block, ...] = ()
    """The new blocks, oldest first."""
    has_gap: bool = False
    """True if the added blocks could not be linked to the known ones, so that blocks may be missing between them."""


NO_CHANGE = Change()


def parse_block(document: object) -> Block:
    """Parse a block or header from a node. Raises Malformed."""
    if not isinstance(document, dict):
        raise Malformed("a block is not an object")
    transactions = document.get("transactions")
    hashes = [document.get("hash")]
    transaction_count = None
    if isinstance(transactions, list):
        hashes += transactions[: MAX_HASHES - 1]
        transaction_count = len(transactions)
    header = {name: value for name, value in document.items() if name not in _BODY_FIELDS}
    if len(encoded := to_bytes(header)) > MAX_HEADER_BYTES:
        header = {
            name: value for name, value in header.items() if len(to_bytes(value)) <= MAX_HEADER_BYTES // 2
        }
        if len(encoded := to_bytes(header)) > MAX_HEADER_BYTES:
            raise Malformed(f"a block's header is larger than {MAX_HEADER_BYTES} bytes")
    try:
        return Block(
            hash=str(header["hash"]),
            parent=str(header["parentHash"]),
            number=quantity(header["number"], "a block's number"),
            header=encoded,
            hashes="".join(hash_prefix(each) for each in hashes if isinstance(each, str)),
            transactions=transaction_count,
            bloom=parse_bloom(document.get("logsBloom")),
            timestamp=optional_quantity(document.get("timestamp")) or 0,
            used_gas=optional_quantity(document.get("gasUsed")) != 0,
        )
    except (KeyError, TypeError, ValueError) as error:
        raise Malformed(f"a block has no usable hash, parentHash or number: {error}") from error


class Chain:
    """A pool's recent blocks up to its head. They are linked by hash, because some chains skip heights.

    Pass every head that nodes report to `offer`, in any order. Each addition and each removal of a block appears in
    exactly one `Change`."""

    def __init__(self) -> None:
        # The canonical blocks by hash, oldest first.
        self._blocks: dict[str, Block] = {}
        self._fetched: dict[str, Block] = {}
        self._unconfirmed = ""

    @property
    def head(self) -> Block | None:
        """The newest block, None before the first one."""
        return next(reversed(self._blocks.values()), None)

    def timestamps(self, count: int) -> list[int]:
        """Return the timestamps of the newest `count` blocks, newest first."""
        return [block.timestamp for block in islice(reversed(self._blocks.values()), count)]

    def __contains__(self, block: Block) -> bool:
        return block.hash in self._blocks

    def get(self, block_hash: str) -> Block | None:
        return self._blocks.get(block_hash)

    def hashes(self) -> list[str]:
        """Return the hashes of the known blocks, oldest first."""
        return list(self._blocks)

    def is_jump(self, head: Block) -> bool:
        """Return whether a head cannot be linked to the known blocks: it is older than all of them, or too far ahead.

        The caller must confirm such a head before it calls `offer`. While only a few blocks are known, even a healthy
        node may lag behind all of them."""
        if self.head is None:
            return False
        oldest = next(iter(self._blocks.values()))
        return not oldest.number <= head.number <= self.head.number + MAX_BLOCKS

    def has_parent_of(self, block: Block) -> bool:
        return block.parent in self._blocks

    def first_from(self, number: int) -> Block | None:
        """The oldest known block with at least this number."""
        return next((block for block in self._blocks.values() if block.number >= number), None)

    def ancestor(self, block_hash: str) -> Block | None:
        """Look up a block that was fetched to link a new head to the known blocks; None if it was not. These blocks are
        forgotten when the chain changes."""
        return self._fetched.get(block_hash)

    def add_ancestor(self, block: Block) -> None:
        """Store a fetched block, which `offer` needs to link a new head to the known blocks."""
        self._fetched[block.hash] = block

    def offer(self, head: Block) -> Change | str:
        """Apply a node's head. Returns the change, or the hash of an ancestor that has to be fetched first.

        A competing head that is neither higher nor a jump is accepted only when offered twice in a row: nodes
        disagree briefly, and clients should not see the chain flap."""
        top = self.head
        if top is None:
            self._blocks[head.hash] = head
            return NO_CHANGE
        if head in self:
            self._unconfirmed = ""
            return NO_CHANGE
        if head.number <= top.number and self._unconfirmed != head.hash and not self.is_jump(head):
            self._unconfirmed = head.hash
            return NO_CHANGE
        added = [head]
        while (parent := added[-1].parent) not in self._blocks:
            if len(added) == MAX_BLOCKS or added[-1].number <= next(iter(self._blocks.values())).number:
                # The new head cannot be linked to the known blocks, so the change may have a gap.
                break
            if parent not in self._fetched:
                return parent
            added.append(self._fetched[parent])
        return self._replace(tuple(reversed(added)))

    def _replace(self, added: tuple[Block, ...]) -> Change:
        """Replace all blocks after the new blocks' parent with the new blocks. If the parent is unknown, replace
        all."""
        oldest = next(iter(self._blocks.values()))
        has_gap = not self.has_parent_of(added[0]) and added[0].parent != oldest.parent
        removed = []
        while self._blocks and next(reversed(self._blocks)) != added[0].parent:
            _, block = self._blocks.popitem()
            # Blocks from before a gap are forgotten, but not reported as removed: they may still be canonical.
            if not has_gap or block.number >= added[0].number:
                removed.append(block)
        self._blocks.update({block.hash: block for block in added})
        for old in list(self._blocks)[:-MAX_BLOCKS]:
            del self._blocks[old]
        self._fetched = {}
        self._unconfirmed = ""
        return Change(removed=tuple(removed), added=added, has_gap=has_gap)
