"""The results of a gRPC lookup of several objects or transactions. Pure."""

from __future__ import annotations

from nodegate.common.errors import Malformed
from nodegate.nodes.kinds.protobuf import children, field, fields, without

MISSING = frozenset({5, 9})
"""The gRPC status codes for data that a node lacks: NOT_FOUND, and FAILED_PRECONDITION if a transaction's objects are gone."""

_RESULTS = 1
_ERROR = 2


def lacks(message: bytes) -> list[bool]:
    """For each item of a response, whether the node lacks it. Empty if the response cannot be read."""
    try:
        return list(map(_is_lacking, children(message, _RESULTS)))
    except Malformed:
        return []


def merged(first: bytes, second: bytes) -> bytes | None:
    """Combine two nodes' responses to the same lookup: return `first`, with the items that it lacks taken from
    `second`. Return None if they have different numbers of items, or cannot be parsed."""
    try:
        pairs = zip(children(first, _RESULTS), children(second, _RESULTS), strict=True)
        items = [other if _is_lacking(own) else own for own, other in pairs]
        return b"".join(field(_RESULTS, each) for each in items) + without(first, _RESULTS)
    except (Malformed, ValueError):
        return None


def _is_lacking(item: bytes) -> bool:
    """Whether one item of a lookup's response says that the node lacks the data. An empty item does too: a node returns
    that for an unknown transaction if the call asks only for its checkpoint and time."""
    parts = fields(item)
    status = parts.get(_ERROR)
    return parts == {1: b""} or (isinstance(status, bytes) and fields(status).get(1) in MISSING)
