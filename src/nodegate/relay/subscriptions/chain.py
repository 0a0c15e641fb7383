"""The newest blocks of a pool: what is new when a node tells its head, also when it is another node than before. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.errors import Malformed
from nodegate.relay.jsonrpc import to_bytes

KEPT = 256
"""Blocks that are remembered. A reorganisation or a gap that is longer begins a new chain."""

DIGITS = 12
"""Those of a hash that tell it from others."""

MAX_HASHES = 800
"""Hashes that are kept of a block: HAProxy is given no more."""

MAX_HEADER_BYTES = 65_536
"""Of a header as JSON; Ethereum's have 2 kB. A field of more than half of this is left out."""

_BODY = frozenset({"transactions", "uncles", "withdrawals", "size", "totalDifficulty"})
"""Members of a block that its header does not have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """A block by its hash and its parent's; `header` is what subscribers of `newHeads` get, as JSON. `hashes` has the first `DIGITS` of
    the block's and its transactions' hashes, as far as these are known."""

    hash: str
    parent: str
    number: int
    header: bytes
    hashes: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """What happened to the chain: blocks that are no longer in it, newest first, and new ones, oldest first."""

    removed: tuple[Block, ...] = ()
    added: tuple[Block, ...] = ()


NOTHING = Change()


def read_block(document: object) -> Block:
    """A block or header as nodes tell it. Raises Malformed."""
    if not isinstance(document, dict):
        raise Malformed("a block is not an object")
    transactions = document.get("transactions")
    named = [document.get("hash"), *(transactions if isinstance(transactions, list) else ())][:MAX_HASHES]
    header = {name: value for name, value in document.items() if name not in _BODY}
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
            number=int(header["number"], 16),
            header=encoded,
            hashes="".join(each[2 : 2 + DIGITS] for each in named if isinstance(each, str)),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise Malformed(f"a block has no usable hash, parentHash or number: {error}") from error


class Chain:
    """Blocks that follow each other, up to the head. Offer it each head that a node tells, in any order: every block
    that comes to the chain is in exactly one change, and so is every one that leaves it."""

    def __init__(self) -> None:
        self._blocks: dict[str, Block] = {}  # by hash, oldest first
        self._fetched: dict[str, Block] = {}
        self._doubted = ""

    @property
    def head(self) -> Block | None:
        """The newest block, None before the first one."""
        return next(reversed(self._blocks.values()), None)

    def __contains__(self, block: Block) -> bool:
        return block.hash in self._blocks

    def is_leap(self, head: Block) -> bool:
        """Whether no chain leads from the known blocks to this head: it is older than all of them, or too many lie between.
        Offer such a head only when it is certain: a healthy node may be behind a chain that has just begun."""
        if self.head is None:
            return False
        oldest = next(iter(self._blocks.values()))
        return not oldest.number <= head.number <= self.head.number + KEPT

    def add_ancestor(self, block: Block) -> None:
        """Give the block that `offer` has asked for."""
        self._fetched[block.hash] = block

    def offer(self, head: Block) -> Change | str:
        """What changes when a node has this head. A text is the hash of a block that has to be known first.

        A head that is no higher, not in the chain and no leap is believed when it is offered twice in a row: nodes
        differ for a moment, and clients should not see the chain go to and fro."""
        top = self.head
        if top is None:
            self._blocks[head.hash] = head
            return NOTHING
        if head in self:
            self._doubted = ""
            return NOTHING
        if head.number <= top.number and self._doubted != head.hash and not self.is_leap(head):
            self._doubted = head.hash
            return NOTHING
        added = [head]
        while (parent := added[-1].parent) not in self._blocks:
            if len(added) == KEPT or added[-1].number <= next(iter(self._blocks.values())).number:
                break  # it is not known what lies between
            if parent not in self._fetched:
                return parent
            added.append(self._fetched[parent])
        return self._replace(tuple(reversed(added)))

    def _replace(self, added: tuple[Block, ...]) -> Change:
        """Let `added` follow the parent of the first one, or begin anew where that is not known."""
        removed = []
        while self._blocks and next(reversed(self._blocks)) != added[0].parent:
            _, block = self._blocks.popitem()
            if block.number >= added[0].number:  # else it is older than a gap
                removed.append(block)
        self._blocks.update({block.hash: block for block in added})
        for old in list(self._blocks)[:-KEPT]:
            del self._blocks[old]
        self._fetched, self._doubted = {}, ""
        return Change(removed=tuple(removed), added=added)
