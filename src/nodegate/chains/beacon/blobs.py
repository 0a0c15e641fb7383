"""Distinguishes a block without blobs from a node that lacks them, and finds how far back a node keeps blobs.

Some nodes return an empty list in both cases. Only the block shows the difference: it has a commitment for each blob.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Final

import msgspec

from nodegate.chains.beacon.history import TRANSIENT_STATUSES
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.sampling import Finding, Search
from nodegate.model import Answer, Node, Question, Scalar

SEARCH: Final = Search(first_option="first_blob", kept_option="kept_blobs", precision=8, max_misses=24)
"""The search for a node's oldest blobs. Its precision is low, because each sample downloads a block and a blob."""

BLOCK_PATHS: Final = ("/eth/v1/beacon/blinded_blocks/", "/eth/v2/beacon/blocks/")
"""The routes that return a block's blob commitments. The first has the smaller response, but not every node serves
it."""

_BLOB_PATHS: Final = ("/eth/v1/beacon/blob_sidecars/{}?indices=0", "/eth/v1/beacon/blobs/{}")
"""The routes that return a block's blobs. The first can return just one blob, but newer nodes may serve only the
second."""

BLOB_BYTES: Final = 131_072

_SPEC: Final = "/eth/v1/config/spec"

_FIRST_SLOT: Final = "deneb_slot"
"""Learned option: the first slot that can have blobs."""

_COMMITMENTS: Final = re.compile(rb'"blob_kzg_commitments"\s*:\s*\[([^\]]*)\]')
_LIST: Final = re.compile(rb'"data"\s*:\s*\[\s*(\S)')
_GZIP: Final = b"\x1f\x8b"


class _Blobs(msgspec.Struct):
    data: list[msgspec.Raw]


def commitments_in(block: bytes) -> list[bytes]:
    """The blob commitments in a block's JSON; empty before the Deneb fork."""
    listed = _COMMITMENTS.search(block)
    digits = re.findall(rb'"0x([0-9a-fA-F]{96})"', listed[1]) if listed else []
    return [bytes.fromhex(each.decode()) for each in digits]


def is_empty_list(body: bytes) -> bool:
    """Whether a successful response lists no blobs, in JSON or in SSZ."""
    start = _LIST.search(body)
    return not body or (start is not None and start[1] == b"]")


def count_blobs(start: bytes, length: int | None) -> int | None:
    """The number of blobs in a successful response that begins with `start` and has `length` bytes, in JSON or in SSZ.
    None if that takes the whole response, uncompressed.

    All blobs have one size, beside which a sidecar's other fields are small."""
    if _LIST.search(start) is None:
        return None if length is None or start.startswith(_GZIP) else length // BLOB_BYTES
    try:
        return len(msgspec.json.decode(start, type=_Blobs).data)
    except msgspec.DecodeError:
        return None if length is None else length // (2 * BLOB_BYTES)


def probe_blobs(node: Node, head: int, first_block: int) -> Conversation[dict[str, Scalar]]:
    """Take the next steps of the search for a node's oldest blobs, between the slots `first_block` and `head`. Return
    the search's progress as node options, for the next probe."""
    if not SEARCH.is_due(node.options, head):
        return {}
    first_slot = node.options.get(_FIRST_SLOT)
    if not isinstance(first_slot, int):
        first_slot = yield from _first_slot()
    learned = yield from SEARCH.advance(node, head, _sample, oldest=max(1, first_slot or 0, first_block))
    if first_slot is None:
        return learned
    return {**learned, _FIRST_SLOT: first_slot}


def _first_slot() -> Conversation[int | None]:
    """Ask the node for the slot of the Deneb fork, which introduced blobs. Return 0 if the node does not report it, and
    None after a temporary failure."""
    spec = yield from _get(_SPEC)
    if spec.status in TRANSIENT_STATUSES:
        return None
    return _constant(spec.body, b"DENEB_FORK_EPOCH") * _constant(spec.body, b"SLOTS_PER_EPOCH")


def _constant(spec: bytes, name: bytes) -> int:
    """A number in the chain's configuration; 0 if it is missing."""
    found = re.search(rb'"%b"\s*:\s*"([0-9]{1,20})"' % name, spec)
    return int(found[1]) if found else 0


def _sample(slot: int) -> Conversation[Finding]:
    for path in BLOCK_PATHS:
        block = yield from _get(f"{path}{slot}")
        if block.status in TRANSIENT_STATUSES:
            return Finding.FAILED
        if block.status == HTTPStatus.OK:
            break
    if not commitments_in(block.body):
        return Finding.NOTHING
    statuses = set()
    for path in _BLOB_PATHS:
        response = yield from _get(path.format(slot))
        if response.status == HTTPStatus.OK and _LIST.search(response.body):
            return Finding.LACKS if is_empty_list(response.body) else Finding.HAS
        statuses.add(response.status)
    if statuses & TRANSIENT_STATUSES:
        return Finding.FAILED
    return Finding.LACKS if statuses <= {HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND} else Finding.NOTHING


def _get(path: str) -> Conversation[Answer]:
    headers = {"Accept": "application/json"}
    (response,) = yield (Question(method="GET", path=path, headers=headers, partial=True, optional=True),)
    return response
