"""Reads checkpoints' digests over gRPC, for fork detection and audits."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from nodegate.chains.rebased.checkpoints import checkpoints_report
from nodegate.chains.rebased_grpc.requests import LEDGER
from nodegate.errors import Malformed
from nodegate.kinds import protobuf
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.protobuf import GRPC_HEADERS, GRPC_PREFIX_BYTES
from nodegate.model import BlockReport, Node, Question


def read_checkpoints(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    del node
    responses = yield tuple(map(digest_request, heights))
    bodies = (each.body for each in responses)
    messages = (each[GRPC_PREFIX_BYTES:][: int.from_bytes(each[1:GRPC_PREFIX_BYTES])] for each in bodies)
    return checkpoints_report(zip(heights, map(digest_in, messages), strict=True))


def digest_request(height: int) -> Question:
    mask = protobuf.field(4, protobuf.field(1, b"checkpoint.summary.digest"))
    body = protobuf.framed(protobuf.number(2, height) + mask)
    return Question(
        path=f"{LEDGER}/GetCheckpoint", headers=GRPC_HEADERS, body=body, http2=True, parallel=True
    )


def digest_in(message: bytes) -> str | None:
    """The checkpoint's digest in the first message of a response to `digest_request`."""
    with suppress(Malformed):
        if digest := protobuf.wrapped(message, 1, 2, 1):
            return f"0x{digest.hex()}"
    return None
