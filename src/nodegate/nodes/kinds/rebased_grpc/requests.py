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
"""The request's field for the number of its first checkpoint."""

_ID_FIELDS = {"GetTransactions": (1,), "GetObjects": (1, 1)}
"""The path to the id in each item of a lookup."""

_VERSION_FIELD = 2
"""In a reference to an object. Without it, the call reads the current version, which every node has."""

_BCS_FIELD = 2
_SUBMISSION = cast(Submission, audits_of("rebased").submission)


def may_read_before(path: str, message: bytes, checkpoint: int) -> bool:
    """True unless the request shows that it needs nothing from before this checkpoint."""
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
    """The items of a lookup. A message of its own wraps their list."""
    return children(child(message, 1), 1)
