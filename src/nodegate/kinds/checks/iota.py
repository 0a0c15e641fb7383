"""Checks of IOTA nodes: checkpoint digests and milestone hashes. Both are final as soon as a node has them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from nodegate.kinds.adapter import Conversation
from nodegate.kinds.checks.documents import dig, document_of
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.kinds.jsonrpc import HEADERS, Call, parse_single, single
from nodegate.model import BlockRef, BlockReport, Node, Question


def final_blocks(found: Iterable[tuple[Any, Any]]) -> BlockReport:
    """Build a node's block report from (height, hash) pairs, skipping invalid ones. The highest block is reported as
    finalized."""
    pairs = ((optional_quantity(height), optional_hash(each)) for height, each in found)
    hashes = {height: each for height, each in pairs if height is not None and each is not None}
    if not hashes:
        return BlockReport(hashes={})
    latest = BlockRef(height=max(hashes), hash=hashes[max(hashes)])
    return BlockReport(hashes=hashes, safe=latest, finalized=latest)


def checkpoints_report(found: Iterable[tuple[Any, Any]]) -> BlockReport:
    """Build a node's block report from (checkpoint number, digest) pairs. It is marked as conclusive: checkpoints never
    fork, so a mismatch between nodes needs no second comparison."""
    return replace(final_blocks(found), is_conclusive=True)


def checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    calls = [Call(method="iota_getCheckpoint", params=(str(height),)) for height in heights]
    responses = yield tuple(map(single, calls))
    results = (reply.result for reply in map(parse_single, calls, responses))
    return checkpoints_report((dig(each, "sequenceNumber"), dig(each, "digest")) for each in results)


def graphql_checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    fields = " ".join(f"c{each}:checkpoint(id:{{sequenceNumber:{each}}}){{digest}}" for each in heights)
    (response,) = yield (Question(headers=HEADERS, body=json.dumps({"query": f"{{{fields}}}"}).encode()),)
    document = document_of(response)
    return checkpoints_report((height, dig(document, "data", f"c{height}", "digest")) for height in heights)
