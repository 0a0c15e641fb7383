"""Recognises results that a node's pruning may explain, so that an audit does not mistake them for lies. Pure."""

from __future__ import annotations

import re
from typing import Any

from nodegate.base.text.placeholders import dig
from nodegate.trust.audits.items import Items
from nodegate.trust.audits.messages import BLOCKS, Coverage

PRUNING_MARGIN = 32
"""The number of further blocks that a node may have pruned since it was probed."""

UNPRUNED_BLOCKS = 100
"""The number of newest blocks whose state a node is assumed to keep, unless the probes show otherwise."""


def has_pruned_state(items: Items, node: Coverage) -> bool:
    """Whether the audited call reads state at a block that the node is known to have pruned. If so, even a plausible
    result from that node may be wrong."""
    return items.rule.reads_state and items.height is not None and items.height <= (node.pruned or 0)


def is_recent(items: Items, node: Coverage) -> bool:
    """Whether the call names a block so close to the node's head that its state is assumed to be unpruned."""
    return (items.height or 0) > max(0, (node.height or node.last_final) - UNPRUNED_BLOCKS)


def looks_pruned(items: Items, result: Any) -> bool:
    """Whether the result is a value that some nodes return instead of an error when they have pruned the state."""
    pattern = items.comparison.differences.pruned_state
    if not items.rule.reads_state or pattern is None or not isinstance(result, str):
        return False
    return re.fullmatch(pattern, result) is not None


def may_be_pruned(items: Items, result: Any, node: Coverage) -> bool:
    """Whether the result looks like pruned state, and the node is not known to have the requested block's state."""
    if not looks_pruned(items, result) or node.pruned == 0:
        return False
    return node.pruned is None or (items.height or 0) <= node.pruned + PRUNING_MARGIN


def is_before_history(height: int, node: Coverage) -> bool:
    """Whether a block is far older than the node's oldest one. The margin is a tenth of the node's history, because
    nodes prune in batches."""
    first = node.starts.get(BLOCKS, 0)
    kept = max(0, (node.height or node.last_final) - first)
    return height < first - max(PRUNING_MARGIN, kept // 10)


def is_last_page(items: Items, result: Any) -> bool:
    """Whether the result is the last page of a paginated list of blocks. Audits distrust that page because of a bug in
    pruned IOTA nodes, which may return its checkpoints with the contents of other checkpoints."""
    field = items.comparison.differences.more_pages
    return field is not None and items.rule.may_be_shifted and dig(result, field) is not True


def may_be_shifted(items: Items, result: Any, node: Coverage) -> bool:
    """Whether a page of blocks may be wrong because of a known bug: on the last page of a list, an IOTA node pairs
    pruned checkpoints with the contents of other checkpoints.

    A last page is assumed to be affected unless all its blocks are near the node's head, because the node may have
    pruned many more blocks since it was probed."""
    if not is_last_page(items, result):
        return False
    lowest = min((items.height_of(each) or 0 for each in items.of(result)), default=0)
    head = node.height or node.last_final
    return lowest <= max(head - PRUNING_MARGIN, (node.pruned or 0) + PRUNING_MARGIN)
