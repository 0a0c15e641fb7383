"""How old the data may be that a gRPC call to an IOTA Rebased node asks for. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.common.errors import Malformed
from nodegate.nodes.kinds.protobuf import fields, repeated

_CHECKPOINT_FIELDS = {"GetCheckpoint": 2, "StreamCheckpoints": 1}
"""The request's field for the number of its first checkpoint."""

_VERSION_FIELD = 2
"""In a reference to an object. Without it, the call reads the current version, which every node has."""


def may_read_before(path: str, message: bytes, checkpoint: int) -> bool:
    """True unless the request shows that it needs nothing from before this checkpoint."""
    method = path.rpartition("/")[2]
    try:
        if method in _CHECKPOINT_FIELDS:
            first = fields(message).get(_CHECKPOINT_FIELDS[method])
            return not isinstance(first, int) or first < checkpoint
        if method == "GetObjects":
            requests = _children(_children([message]))  # a message of its own wraps the list
            references = _children(requests)
            return any(_VERSION_FIELD in fields(each) for each in references)
    except Malformed:
        return True
    return method == "GetTransactions"


def _children(messages: Iterable[bytes]) -> list[bytes]:
    """The messages in the first field of each of these."""
    return [child for each in messages for child in repeated(each, 1) if isinstance(child, bytes)]
