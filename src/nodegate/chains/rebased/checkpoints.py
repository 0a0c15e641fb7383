"""Reads checkpoints' digests for fork detection. A checkpoint is final as soon as a node has it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig, final_blocks
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.model import BlockReport, Node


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
