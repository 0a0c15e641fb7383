"""A pool's recent blocks: derives new blocks and reorgs from the heads that any of its nodes report. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice

from nodegate.chains.evm.blooms import parse_bloom
from nodegate.errors import Malformed
from nodegate.kinds.fields import optional_quantity, quantity
from nodegate.relay.jsonrpc import hash_prefix, to_bytes

MAX_BLOCKS = 256
"""The number of recent blocks to remember. After a longer reorg or gap, tracking starts again from the new blocks."""

MAX_HASHES = 800
"""The most hashes of one new block (its own and its transactions') that the relay reports to HAProxy, so that lookups
of them go to nodes that have the block."""

MAX_HEADER_BYTES = 65_536
"""The size limit for a block header as JSON; Ethereum's have 2 kB. If a header is larger, any field over 32 KiB is
removed. If it is still too large, the block is rejected."""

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
    """Short prefixes of the block's hash and of its transactions' hashes, concatenated. HAProxy uses them to recognise
    lookups that need this block."""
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
    """A pool's recent canonical blocks. They are linked by parent hash, because some chains skip heights.

    It takes the heads that nodes report, in any order, and reports each added or removed block exactly once."""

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

        Adopting such a head discards all known blocks, so the caller must first confirm it with other nodes. It may
        just be from a lagging node, especially while few blocks are known."""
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
        """Return a block that has been fetched as an ancestor of a new head, but is not part of the chain yet; None if
        there is none with this hash."""
        return self._fetched.get(block_hash)

    def add_ancestor(self, block: Block) -> None:
        """Keep a fetched ancestor of a new head until the head can be linked to the known blocks."""
        self._fetched[block.hash] = block

    def offer(self, head: Block) -> Change | str:
        """Apply a head that a node has reported, and return the added and removed blocks. If one of its ancestors is
        missing, return that hash instead; the caller fetches the block, and calls again.

        A competing block at a height that the known blocks already cover must be reported twice in a row. Nodes often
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
                # No known ancestor of the new head is within reach. Stop searching, and accept the head although blocks
                # before it may be missing.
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
            # If the new blocks could not be linked to the known ones, known blocks at lower heights may still be
            # canonical. They are forgotten, but not reported to subscribers as removed.
            if not has_gap or block.number >= added[0].number:
                removed.append(block)
        self._blocks.update({block.hash: block for block in added})
        for old in list(self._blocks)[:-MAX_BLOCKS]:
            del self._blocks[old]
        self._fetched = {}
        self._unconfirmed = ""
        return Change(removed=tuple(removed), added=added, has_gap=has_gap)
