"""What a gRPC call to an IOTA Rebased node asks for: which items and fields, and how old they may be. Pure."""

from __future__ import annotations

from typing import NamedTuple, cast

from nodegate.errors import Malformed
from nodegate.kinds.audits import Submission, audits_of
from nodegate.kinds.protobuf import child, children, fields, wrapped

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

_MASK_FIELD = 2
"""The protobuf field number of the read mask in a request for transactions or an epoch."""

_TRANSACTION_FIELDS = {
    b"transaction": 1, b"signatures": 2, b"effects": 3, b"events": 4, b"checkpoint": 5, b"timestamp": 6,
    b"input_objects": 7, b"output_objects": 8, b"balance_changes": 9, b"object_changes": 10,
}  # fmt: skip
_EPOCH_FIELDS = {
    b"first_checkpoint": 4, b"last_checkpoint": 5, b"start": 6, b"end": 7, b"reference_gas_price": 8,
    b"protocol_config": 9, b"epoch_close_proof": 10,
}  # fmt: skip
_MASKS = {
    "GetTransactions": (_TRANSACTION_FIELDS, b"transaction signatures checkpoint timestamp"),
    "GetEpoch": (_EPOCH_FIELDS, b"first_checkpoint last_checkpoint start end reference_gas_price protocol_config"),
}  # fmt: skip
"""For each gRPC method whose items may lack fields without an error: their numbers by name, and the default mask."""

_OPTIONAL = frozenset({b"events", b"last_checkpoint", b"end", b"epoch_close_proof"})
"""The fields that a complete item may lack: a transaction need not emit events, and an epoch need not have ended."""

_BCS_FIELD = 2
_SUBMISSION = cast(Submission, audits_of("rebased").submission)


class Wanted(NamedTuple):
    """The numbers of the fields that a lookup requests of each item."""

    required: frozenset[int] = frozenset()
    optional: frozenset[int] = frozenset()
    has_statuses: bool = True
    """Whether each item is wrapped in a result, which has either the item or an error."""


def wanted_by(path: str, message: bytes | None) -> Wanted | None:
    """The fields that a request's read mask selects; None if the response has no items to examine. Without the
    `message`, only whole items count."""
    method = path.rpartition("/")[2]
    if message is None or method not in _MASKS:
        return Wanted() if method in _ID_FIELDS or path == EXECUTE else None
    numbers, default = _MASKS[method]
    try:
        given = fields(message)
        paths = children(child(message, _MASK_FIELD), 1) if _MASK_FIELD in given else default.split()
    except Malformed:
        return None
    # Without a number, the call asks for the node's own current epoch.
    if method == "GetEpoch" and 1 not in given:
        return None
    names = numbers.keys() & (numbers if b"*" in paths else {each.partition(b".")[0] for each in paths})
    return Wanted(
        required=frozenset(numbers[name] for name in names - _OPTIONAL),
        optional=frozenset(numbers[name] for name in names & _OPTIONAL),
        has_statuses=method in _ID_FIELDS,
    )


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
    return method in _MASKS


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
