"""Checks of beacon nodes: block roots by slot, and the justified and finalized blocks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from nodegate.chains.beacon.history import HEADERS
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig, document_of, get
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.model import NO_BLOCK, BlockRef, BlockReport, Node

FINALITY: Final = "/eth/v1/beacon/states/head/finality_checkpoints"

MAX_SKIPPED_DEPTH: Final = 32
"""The distance from the head, in slots, within which status 404 means an empty slot. Older blocks may be missing
because of a checkpoint sync."""


def blocks(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    """Request the headers of the slots `heights`, the head, and the finalized and justified blocks."""
    del node
    checkpoints, *tagged = yield (get(FINALITY), get(f"{HEADERS}head"), get(f"{HEADERS}finalized"))
    head, finalized = (_block(document_of(response)) for response in tagged)
    known = {block.height for block in (head, finalized) if block is not None}
    slots = [slot for slot in heights if slot not in known]
    root = optional_hash(dig(document_of(checkpoints), "data", "current_justified", "root"))
    responses = yield tuple(get(f"{HEADERS}{name}") for name in (*slots, root) if name is not None)
    safe = None if root is None else _block(document_of(responses[-1]))
    hashes = {}
    for slot, response in zip(slots, responses, strict=False):
        block = _block(document_of(response))
        if block is not None and block.height == slot:
            hashes[slot] = block.hash
        elif (
            head is not None
            and 0 < head.height - slot <= MAX_SKIPPED_DEPTH
            and (block or response.status == 404)
        ):
            hashes[slot] = NO_BLOCK  # some clients return the block before an empty slot
    hashes |= {block.height: block.hash for block in (head, safe, finalized) if block is not None}
    return BlockReport(hashes=hashes, safe=safe, finalized=finalized)


def _block(document: Any) -> BlockRef | None:
    slot = optional_quantity(dig(document, "data", "header", "message", "slot"))
    root = optional_hash(dig(document, "data", "root"))
    if slot is None or root is None:
        return None
    return BlockRef(height=slot, hash=root)
