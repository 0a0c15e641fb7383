"""Checks of IOTA nodes: checkpoint digests and milestone hashes. Both are final as soon as a node has them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from nodegate.common.errors import Malformed
from nodegate.common.model import Answer, BlockRef, BlockReport, Node, Question
from nodegate.nodes.kinds import protobuf
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.checks.documents import dig, document_of
from nodegate.nodes.kinds.fields import optional_hash, optional_quantity
from nodegate.nodes.kinds.jsonrpc import HEADERS, Call, parse_single, single
from nodegate.nodes.kinds.protobuf import GRPC_PREFIX_BYTES

_GET_CHECKPOINT: Final = "/iota.grpc.v1.ledger_service.LedgerService/GetCheckpoint"
_GRPC_HEADERS: Final = {"content-type": "application/grpc", "te": "trailers"}


def final_blocks(found: Iterable[tuple[Any, Any]]) -> BlockReport:
    """The report with the valid pairs of height and hash."""
    pairs = ((optional_quantity(height), optional_hash(each)) for height, each in found)
    hashes = {height: each for height, each in pairs if height is not None and each is not None}
    if not hashes:
        return BlockReport(hashes={})
    latest = BlockRef(height=max(hashes), hash=hashes[max(hashes)])
    return BlockReport(hashes=hashes, safe=latest, finalized=latest)


def _checkpoints_report(found: Iterable[tuple[Any, Any]]) -> BlockReport:
    return replace(final_blocks(found), is_conclusive=True)


def checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    calls = [Call(method="iota_getCheckpoint", params=(str(height),)) for height in heights]
    responses = yield tuple(map(single, calls))
    results = (reply.result for reply in map(parse_single, calls, responses))
    return _checkpoints_report((dig(each, "sequenceNumber"), dig(each, "digest")) for each in results)


def graphql_checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    fields = " ".join(f"c{each}:checkpoint(id:{{sequenceNumber:{each}}}){{digest}}" for each in heights)
    (response,) = yield (Question(headers=HEADERS, body=json.dumps({"query": f"{{{fields}}}"}).encode()),)
    document = document_of(response)
    return _checkpoints_report((height, dig(document, "data", f"c{height}", "digest")) for height in heights)


def grpc_checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    mask = protobuf.field(4, protobuf.field(1, b"checkpoint.summary.digest"))
    messages = (protobuf.number(2, height) + mask for height in heights)
    bodies = (len(message).to_bytes(GRPC_PREFIX_BYTES) + message for message in messages)
    responses = yield tuple(
        Question(path=_GET_CHECKPOINT, headers=_GRPC_HEADERS, body=body, http2=True, parallel=True)
        for body in bodies
    )
    return _checkpoints_report(zip(heights, map(_grpc_digest, responses), strict=True))


def _grpc_digest(response: Answer) -> str | None:
    """The bytes at `checkpoint.summary.digest.digest` in the stream's first message."""
    length = int.from_bytes(response.body[1:GRPC_PREFIX_BYTES])
    value: int | bytes | None = response.body[GRPC_PREFIX_BYTES : GRPC_PREFIX_BYTES + length]
    try:
        for number in (1, 2, 1, 1):
            if not isinstance(value, bytes):
                return None
            value = protobuf.fields(value).get(number)
    except Malformed:
        return None
    if not isinstance(value, bytes):
        return None
    return f"0x{value.hex()}"
