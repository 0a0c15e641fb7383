"""Finds how far back a node has blocks, state and transactions, using the reads in a kind file's table
`[probe.keeps]`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from nodegate.base.text.phrases import phrase_regex
from nodegate.base.text.placeholders import dig
from nodegate.kinds.adapter import Conversation, OptionValidator
from nodegate.kinds.files.reader import request_of, result_of
from nodegate.kinds.files.schema import KeepsRead, ProbeTable
from nodegate.kinds.sampling import Finding, Search
from nodegate.model import Node, Reading, Scalar
from nodegate.model.lanes import OLD_BLOCKS, OLD_RECEIPTS, OLD_STATE
from nodegate.model.reach import Reach

SEARCHES: Final[Mapping[str, Search]] = {
    "blocks": Search(first_option="first_block", kept_option="kept_blocks", precision=1024, max_misses=8),
    "state": Search(first_option="first_state", kept_option="kept_state", precision=256, max_misses=8),
    "transactions": Search(
        first_option="first_indexed", kept_option="kept_indexed", precision=64, max_misses=40
    ),
}
"""The settings of the searches for a node's oldest blocks, state and transactions, by key of a kind file's table
`[probe.keeps]`."""

OPTIONS: Final[Mapping[str, OptionValidator]] = {
    name: validator for search in SEARCHES.values() for name, validator in search.options.items()
}


def probe_keeps(probe: ProbeTable, node: Node, reading: Reading) -> Conversation[dict[str, Scalar]]:
    """Take the next steps of the searches for a node's oldest blocks, state and transactions. Return their progress as
    node options, for the next probe."""
    learned: dict[str, Scalar] = {}
    for key, read in probe.keeps.reads.items():
        # Search for transactions only in the blocks that the node has. State is not limited like this, because a node
        # may have a block's state without the block.
        oldest = reading.first_block if key == "transactions" else None
        sample = partial(_sample, read, probe.jsonrpc)
        learned |= yield from SEARCHES[key].advance(
            node, reading.height or 0, sample, oldest=max(1, probe.first_height, oldest or 0)
        )
    return learned


def with_keeps(reading: Reading, probe: ProbeTable, options: Mapping[str, Scalar]) -> Reading:
    """Return a node's probe result `reading`, extended with how far back the node has blocks, state and transactions.
    The limits come from its `options`, where the operator or earlier searches have put them."""
    head = reading.height or 0
    reaches = {
        key: search.reach(options, head) or Reach(is_final=False)
        for key, search in SEARCHES.items()
        if key in probe.keeps.reads or options.keys() & search.options.keys()
    }
    if (blocks := reaches.get("blocks")) and blocks.is_known:
        # The search has only bracketed the node's oldest block. Use the lower bound, because calls for blocks before
        # `first_block` go to other nodes.
        first = 1 if blocks.lost is None else max(1, head - blocks.lost + 1)
        reading = replace(reading, first_block=first, pruned=first - 1)
    # Only the operator's word is a reason to refuse calls. `earliest` is a claim, and a sampled depth is outdated at
    # once on a node that has stopped pruning. State may outlive its block.
    soft_limits = (OLD_STATE,) if blocks and blocks.is_stated else (OLD_STATE, OLD_BLOCKS, OLD_RECEIPTS)
    index = reaches.get("transactions")
    # `first_indexed` keeps searches for the heights before it away from the node, which would silently omit matches.
    first_indexed = (index.first(head) or None) if index else None
    return replace(
        reading,
        state=reaches.get("state"),
        transactions=index,
        first_indexed=first_indexed,
        soft_limits=soft_limits if reading.pruned else (),
    )


def _sample(read: KeepsRead, version: str, height: int) -> Conversation[Finding]:
    """Test whether a node has a block's data, with the alternative read `otherwise` if `read` proves nothing."""
    value = None
    for step in filter(None, (read, read.then)):
        (response,) = yield (replace(request_of(step, version, height, value), optional=True),)
        if any(re.search(phrase_regex(each).encode(), response.body, re.IGNORECASE) for each in read.pruned):
            return Finding.LACKS
        if response.status in {0, HTTPStatus.TOO_MANY_REQUESTS}:
            return Finding.FAILED
        value = dig(result_of(step, response).value, step.path)
        if value is None:
            break
    if value is not None and (read.equals is None or read.equals == value):
        return Finding.HAS
    return (yield from _sample(read.otherwise, version, height)) if read.otherwise else Finding.NOTHING
