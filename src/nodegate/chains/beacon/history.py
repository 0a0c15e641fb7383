"""Finds the slot from which a beacon node has all blocks. A node that was synced from a checkpoint lacks earlier ones.

No route reports this slot, and a missing block looks like an empty slot. So a binary search finds a block with none in
the slot before it. If the node also lacks that block's parent, its history begins there. Otherwise the search continues
below that block.

Every probe checks the result again, because nodes backfill, prune, and resync. A search that does not fit into one
probe continues in the next.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from typing import Final, NamedTuple

from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig, document_of
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.model import Node, Question, Scalar

HEADERS: Final = "/eth/v1/beacon/headers/"

FIRST_BLOCK: Final = "first_block"
"""The node option that declares the oldest block, so that no search is needed."""

RECENT_SLOTS: Final = 64
"""The number of newest slots that every node has. A checkpoint sync starts from a finalized block, which is at least
two epochs old."""

TRANSIENT_STATUSES: Final = frozenset({0, 429, 502, 503, 504})
"""The statuses of temporary failures, which do not show whether a node has a block. 0 means no response."""


class _Header(NamedTuple):
    slot: int
    parent: str | None


class _Interrupted(Exception):
    """A request has failed, so the search has to continue in the next probe."""


@dataclass(slots=True, kw_only=True)
class _Search:
    """The state of the binary search for a node's oldest block, which is kept between probes.

    - `first_slot`: the slot from which the node is known to have all blocks.
    - `oldest_slot`: the lowest slot for which the node has returned a block; initially 0.
    - `missing_slot`: a slot below that for which it has returned none; initially 0.
    """

    first_slot: int
    oldest_slot: int = 0
    missing_slot: int = 0

    def restart_below(self, header: _Header) -> None:
        self.found(header)
        self.missing_slot = 0

    def found(self, header: _Header) -> None:
        self.oldest_slot = header.slot
        self.first_slot = header.slot


def probe_history(node: Node, head: int) -> Conversation[tuple[int | None, Mapping[str, Scalar]]]:
    """Find the slot from which a node has all blocks, given its `head`. Return that slot, and the search's changed
    state as node options.

    The slot is 0 for a complete history, too high while the search lasts, and None if the node serves no headers.
    """
    if type(declared := node.options.get(FIRST_BLOCK)) is int:
        return declared, {}
    recent = head - RECENT_SLOTS
    if recent <= 0:
        return 0, {}
    names = (field.name for field in fields(_Search))
    known = {name: value for name in names if type(value := node.options.get(name)) is int}
    search = _Search(**{"first_slot": head, **known})
    is_finished = search.oldest_slot - search.missing_slot == 1
    # A finished search is not verified again on a paid provider, which charges for each request.
    if node.paid_plan is None or not is_finished:
        with suppress(_Interrupted):
            if not (yield from _continue(search)):
                return None, {}
    learned = asdict(search)
    if learned == known:
        learned = {}
    return min(search.first_slot, recent), learned


def is_settled(options: Mapping[str, Scalar]) -> bool:
    """Whether a node's options, learned ones included, say where the node's blocks begin."""
    oldest, missing = (options.get(name) for name in ("oldest_slot", "missing_slot"))
    is_found = isinstance(missing, int) and oldest == missing + 1
    return is_found or FIRST_BLOCK in options or options.get("first_slot") == 0


def _continue(search: _Search) -> Conversation[bool]:
    """Advance the search for a node's oldest block, or verify its earlier result, updating `search` in place. Returns
    False if the node serves no headers. Raises _Interrupted if a request fails."""
    oldest = None
    if search.oldest_slot:
        oldest = yield from _header_at(search.oldest_slot)
    if oldest is None:
        oldest = (yield from _header_at(1)) or (yield from _header("head"))
        if oldest is None:
            return False
        search.restart_below(oldest)
    while oldest.slot > 1:
        if oldest.slot - search.missing_slot > 1:
            middle = (search.missing_slot + oldest.slot) // 2
            if header := (yield from _header_at(middle)):
                oldest = header
                search.found(oldest)
            else:
                search.missing_slot = middle
            continue
        parent = None
        if oldest.parent is not None:
            parent = yield from _header(oldest.parent)
        if parent is None or parent.slot >= oldest.slot:
            search.found(oldest)
            return True
        if parent.slot == 0:
            break
        oldest = parent
        search.restart_below(oldest)
    search.first_slot = 0
    return True


def _header_at(slot: int) -> Conversation[_Header | None]:
    """The header of the block in `slot`, or None. Some clients return an earlier block for an empty slot, which also
    gives None."""
    header = yield from _header(str(slot))
    if header is not None and header.slot == slot:
        return header
    return None


def _header(block: str) -> Conversation[_Header | None]:
    """The header of a block given by name, slot or root; None if the node does not return it. Raises _Interrupted."""
    request = Question(
        method="GET", path=HEADERS + block, headers={"Accept": "application/json"}, optional=True
    )
    (response,) = yield (request,)
    if response.status in TRANSIENT_STATUSES:
        raise _Interrupted
    message = dig(document_of(response), "data", "header", "message")
    if (slot := optional_quantity(dig(message, "slot"))) is None:
        return None
    return _Header(slot, optional_hash(message.get("parent_root")))
