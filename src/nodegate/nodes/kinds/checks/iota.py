"""Checks of IOTA nodes: checkpoint digests and milestone hashes. Both are final as soon as a node has them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from nodegate.common.errors import Malformed
from nodegate.common.model import BlockRef, BlockReport, Node, Question
from nodegate.nodes.kinds import protobuf
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.checks.documents import dig, document_of
from nodegate.nodes.kinds.fields import optional_hash, optional_quantity
from nodegate.nodes.kinds.jsonrpc import HEADERS, Call, parse_single, single
from nodegate.nodes.kinds.protobuf import GRPC_HEADERS, GRPC_PREFIX_BYTES

_GET_CHECKPOINT: Final = "/iota.grpc.v1.ledger_service.LedgerService/GetCheckpoint"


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
    responses = yield tuple(map(grpc_digest_request, heights))
    bodies = (each.body for each in responses)
    messages = (each[GRPC_PREFIX_BYTES:][: int.from_bytes(each[1:GRPC_PREFIX_BYTES])] for each in bodies)
    return _checkpoints_report(zip(heights, map(grpc_digest, messages), strict=True))


def grpc_digest_request(height: int) -> Question:
    mask = protobuf.field(4, protobuf.field(1, b"checkpoint.summary.digest"))
    body = protobuf.framed(protobuf.number(2, height) + mask)
    return Question(path=_GET_CHECKPOINT, headers=GRPC_HEADERS, body=body, http2=True, parallel=True)


def grpc_digest(message: bytes) -> str | None:
    """The checkpoint's digest in the first message of a response to `grpc_digest_request`."""
    with suppress(Malformed):
        if digest := protobuf.wrapped(message, 1, 2, 1):
            return f"0x{digest.hex()}"
    return None
