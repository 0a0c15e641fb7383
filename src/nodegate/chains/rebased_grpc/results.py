"""Finds what the response to a gRPC lookup of objects, transactions or an epoch lacks, and merges responses. Pure."""

from __future__ import annotations

from enum import IntEnum

from nodegate.chains.rebased_grpc.requests import Wanted
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import child, children, field, fields, without

MISSING = frozenset({5, 9})
"""The gRPC status codes for data that a node lacks: NOT_FOUND, and FAILED_PRECONDITION if a transaction's objects are gone."""

_RESULTS = 1
_ERROR = 2
_CHECKPOINT = 5
"""The number of the field with a transaction's checkpoint, or with an epoch's last one. A node prunes it first."""


class Gap(IntEnum):
    """How much a node lacks of one requested item."""

    NONE = 0
    PARTIAL = 1
    """A requested field is missing, but nothing suggests that the item is pruned."""
    UNDATED = 2
    """A requested field is missing, and the item names no checkpoint. It is either partly pruned, or very new."""
    FAILED = 3
    """The node has failed to read the item, and may have it."""
    ABSENT = 4


def lacks(message: bytes, wanted: Wanted) -> list[Gap]:
    """For each item of a response, how much of it the node lacks. Empty if the response cannot be read."""
    try:
        return [_gap(item, wanted) for item in children(message, _RESULTS)]
    except Malformed:
        return []


def merged(first: bytes, second: bytes, wanted: Wanted) -> bytes | None:
    """Combine two nodes' responses to the same lookup: return `first`, with the items that are more complete in
    `second` taken from there. Return None if they have different numbers of items, or cannot be parsed."""
    try:
        pairs = zip(children(first, _RESULTS), children(second, _RESULTS), strict=True)
        items = [min(pair, key=lambda item: _gap(item, wanted)) for pair in pairs]
        return b"".join(field(_RESULTS, each) for each in items) + without(first, _RESULTS)
    except (Malformed, ValueError):
        return None


def _gap(item: bytes, wanted: Wanted) -> Gap:
    found = fields(item)
    if wanted.has_statuses:
        if _ERROR in found:
            return Gap.ABSENT if fields(child(item, _ERROR)).get(1) in MISSING else Gap.FAILED
        # A node returns an empty item for an unknown transaction if the call asks only for its checkpoint and time.
        if found == {1: b""}:
            return Gap.ABSENT
        found = fields(child(item, 1))
    if wanted.required - found.keys():
        return Gap.PARTIAL if _CHECKPOINT in found else Gap.UNDATED
    return Gap.PARTIAL if wanted.optional - found.keys() else Gap.NONE
