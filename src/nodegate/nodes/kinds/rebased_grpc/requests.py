"""What a gRPC call to an IOTA Rebased node asks for: which items, and how old they may be. Pure."""

from __future__ import annotations

from typing import cast

from nodegate.common.errors import Malformed
from nodegate.nodes.kinds.audits import Submission, audits_of
from nodegate.nodes.kinds.protobuf import child, children, fields, wrapped

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
SERVICE_INFO = f"{LEDGER}/GetServiceInfo"
EXECUTE = "/iota.grpc.v1.transaction_execution_service.TransactionExecutionService/ExecuteTransactions"

_CHECKPOINT_FIELDS = {"GetCheckpoint": 2, "StreamCheckpoints": 1}
"""For each gRPC method that reads checkpoints, the number of the request field that names the first one."""

_ID_FIELDS = {"GetTransactions": (1,), "GetObjects": (1, 1)}
"""For each gRPC method that looks up several items, the protobuf field numbers that lead to the id within one requested
item."""

_VERSION_FIELD = 2
"""The protobuf field number of the version in a reference to an object. A request without a version reads the current
one, which every node has."""

_BCS_FIELD = 2
_SUBMISSION = cast(Submission, audits_of("rebased").submission)


def may_read_before(path: str, message: bytes, checkpoint: int) -> bool:
    """Whether a gRPC request may need data from before `checkpoint`. True whenever the request does not rule that
    out."""
    method = path.rpartition("/")[2]
    try:
        if method in _CHECKPOINT_FIELDS:
            first = fields(message).get(_CHECKPOINT_FIELDS[method])
            return not isinstance(first, int) or first < checkpoint
        if method == "GetObjects":
            return any(_VERSION_FIELD in fields(child(each, 1)) for each in _requests(message))
    except Malformed:
        return True
    return method == "GetTransactions"


def subjects_of(path: str, message: bytes, at_most: int | None = None) -> list[bytes]:
    """The ids of the transactions or objects that a request names, in the order of its results. Empty if it names none or
    more than `at_most`, or cannot be read."""
    method = path.rpartition("/")[2]
    if path != EXECUTE and method not in _ID_FIELDS:
        return []
    try:
        items = children(message, 1) if path == EXECUTE else _requests(message)
        if at_most is not None and len(items) > at_most:
            return []
        if path == EXECUTE:
            transactions = (wrapped(each, 1, _BCS_FIELD) for each in items)
            return [_SUBMISSION.digest_of(each) for each in transactions]
        return [wrapped(each, *_ID_FIELDS[method]) for each in items]
    except Malformed:
        return []


def _requests(message: bytes) -> list[bytes]:
    """Return the individual items of a `GetTransactions` or `GetObjects` request, whose list is nested in a wrapper
    message."""
    return children(child(message, 1), 1)
