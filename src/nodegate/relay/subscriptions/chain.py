"""A pool's recent blocks: derives new blocks and reorgs from the heads that any of its nodes report. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice

from nodegate.common.errors import Malformed
from nodegate.common.model.blooms import parse_bloom
from nodegate.nodes.kinds.fields import optional_quantity, quantity
from nodegate.relay.jsonrpc import hash_prefix, to_bytes

MAX_BLOCKS = 256
"""Blocks to remember. A longer reorg or gap starts a new chain."""

MAX_HASHES = 800
"""Per block: HAProxy is given no more."""

MAX_HEADER_BYTES = 65_536
"""As JSON; Ethereum's headers have 2 kB. From a larger one, fields of more than half this size are dropped."""

_BODY_FIELDS = frozenset({"transactions", "uncles", "withdrawals", "size", "totalDifficulty"})
"""Fields of a block that are not in its header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """`header` is the JSON that `newHeads` subscribers get. `hashes` concatenates the `hash_prefix` of the
    block's hash and of its known transactions' hashes. `transactions` is their number, and like `bloom` None if unknown.
    An unknown `timestamp` is 0. A header alone shows by `used_gas` whether there are any transactions."""

    hash: str
    parent: str
    number: int
    header: bytes
    hashes: str = ""
    transactions: int | None = None
    bloom: int | None = None
    timestamp: int = 0
    used_gas: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """Blocks that a reorg removed, newest first, and added blocks, oldest first. `has_gap`: the added blocks could not
    be linked to the known ones, so others may lie between them."""

    removed: tuple[Block, ...] = ()
    added: tuple[Block, ...] = ()
    has_gap: bool = False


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
    """Blocks up to the head, linked by their hashes: some chains skip heights. Offer it every head that nodes report, in any order: each addition and each
    removal of a block appears in exactly one `Change`."""

    def __init__(self) -> None:
        self._blocks: dict[str, Block] = {}  # by hash, oldest first
        self._fetched: dict[str, Block] = {}
        self._unconfirmed = ""

    @property
    def head(self) -> Block | None:
        """The newest block, None before the first one."""
        return next(reversed(self._blocks.values()), None)

    def timestamps(self, count: int) -> list[int]:
        """Those of the newest blocks."""
        return [block.timestamp for block in islice(reversed(self._blocks.values()), count)]

    def __contains__(self, block: Block) -> bool:
        return block.hash in self._blocks

    def get(self, block_hash: str) -> Block | None:
        return self._blocks.get(block_hash)

    def hashes(self) -> list[str]:
        """Oldest first."""
        return list(self._blocks)

    def is_jump(self, head: Block) -> bool:
        """True if this head cannot be linked to the known blocks: it is older than all of them, or too far ahead.
        Offer such a head only once it is confirmed: a healthy node may lag behind a chain that has just started."""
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
        """A block that was supplied since the last change."""
        return self._fetched.get(block_hash)

    def add_ancestor(self, block: Block) -> None:
        """Supply the block that `offer` requested."""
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
                break  # the gap cannot be filled
            if parent not in self._fetched:
                return parent
            added.append(self._fetched[parent])
        return self._replace(tuple(reversed(added)))

    def _replace(self, added: tuple[Block, ...]) -> Change:
        """Append `added` after its parent, or start a new chain if the parent is unknown."""
        oldest = next(iter(self._blocks.values()))
        has_gap = not self.has_parent_of(added[0]) and added[0].parent != oldest.parent
        removed = []
        while self._blocks and next(reversed(self._blocks)) != added[0].parent:
            _, block = self._blocks.popitem()
            if not has_gap or block.number >= added[0].number:  # else it is older than the gap
                removed.append(block)
        self._blocks.update({block.hash: block for block in added})
        for old in list(self._blocks)[:-MAX_BLOCKS]:
            del self._blocks[old]
        self._fetched = {}
        self._unconfirmed = ""
        return Change(removed=tuple(removed), added=added, has_gap=has_gap)
