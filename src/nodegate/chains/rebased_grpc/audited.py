"""Converts gRPC messages to JSON, so that audits can compare two nodes' responses, and builds the audits' gRPC
requests. Pure.

The rules in `facts.toml` refer to the JSON field names defined here. Long values are replaced by their hashes.
"""

from __future__ import annotations

import zlib
from hashlib import sha256
from typing import Any

from nodegate.chains.rebased_grpc.checkpoints import digest_in, digest_request
from nodegate.chains.rebased_grpc.requests import EXECUTE, LEDGER, subjects_of
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import (
    GRPC_PREFIX_BYTES,
    child,
    children,
    field,
    fields,
    framed,
    number,
    wrapped,
)

LOOKUP = "GetTransactions"

_MASK = (
    b"transaction",
    b"effects",
    b"events",
    b"checkpoint",
    b"timestamp",
    b"input_objects",
    b"output_objects",
)
_MASK_WITHOUT_OBJECTS = _MASK[:-2]
_MAX_MESSAGE_BYTES = 2**24
_MIN_INFLATED_BYTES = 2**17
_MAX_INFLATION = 20
"""A compressed request may expand to this many times its size, plus `_MIN_INFLATED_BYTES`. That limits the work that a
small request can cause. Real transactions compress poorly, since they consist mostly of ids and signatures."""
_GZIP = 16 + zlib.MAX_WBITS

# The protobuf field numbers of the gRPC message `ExecutedTransaction`.
_TRANSACTION = 1
_EFFECTS = 3
_EVENTS = 4
_CHECKPOINT = 5
_TIMESTAMP = 6
_INPUTS = 7
_OUTPUTS = 8

_EVENT_FIELDS = {"bcs": 1, "package": 2, "module": 3, "sender": 4, "type": 5, "contents": 6}


def executed_digests(path: str, request: bytes) -> list[str]:
    """The digests of the transactions that a request executes, computed from their bytes."""
    if path != EXECUTE:
        return []
    try:
        message = _message(request, _MIN_INFLATED_BYTES + _MAX_INFLATION * len(request))
    except Malformed:
        return []
    return [_hex(each) for each in subjects_of(path, message)]


def executions(response: bytes, digests: list[str]) -> list[dict[str, Any] | None]:
    """Convert a gRPC response to one JSON object for each transaction in `digests`, or None where the node reports an
    error for it. Raises Malformed."""
    results = children(_message(response), 1)
    if len(results) != len(digests):
        raise Malformed("the response has another number of results")
    return [_transaction(*pair) for pair in zip(results, digests, strict=True)]


def request_of(method: str, params: list[Any]) -> tuple[str, bytes]:
    """Build the gRPC path and body with which an audit looks up a transaction or a checkpoint on a second node."""
    if method != LOOKUP:
        request = digest_request(int(params[0]))
        return request.path, request.body
    digest = field(1, bytes.fromhex(params[0].removeprefix("0x")))
    mask = b"".join(field(1, name) for name in (_MASK if params[1:] == [True] else _MASK_WITHOUT_OBJECTS))
    message = field(1, field(1, field(1, digest))) + field(2, mask) + number(3, _MAX_MESSAGE_BYTES)
    return f"{LEDGER}/{method}", framed(message)


def result_of(method: str, params: list[Any], response: bytes) -> dict[str, Any] | None:
    """Convert the gRPC response to an audit's lookup of a transaction or a checkpoint to JSON; None after any error."""
    try:
        if method != LOOKUP:
            return _present(digest=digest_in(_message(response))) or None
        (result,) = executions(response, params[:1])
    except Malformed:
        return None
    # Do not compare the events' digest if the node has returned no events, because it may have pruned them.
    if result is not None and "events" not in result:
        result.pop("eventsDigest", None)
    return result


def _message(body: bytes, max_bytes: int = _MAX_MESSAGE_BYTES) -> bytes:
    """Return the first gRPC message in an HTTP body, decompressed. Nodes and clients ignore any further ones. Raises
    Malformed."""
    length = int.from_bytes(body[1:GRPC_PREFIX_BYTES])
    message = body[GRPC_PREFIX_BYTES : GRPC_PREFIX_BYTES + length]
    if len(body) < GRPC_PREFIX_BYTES + length:
        raise Malformed("the message is incomplete")
    if not body[0]:
        return message
    inflater = zlib.decompressobj(_GZIP)
    try:
        message = inflater.decompress(message, min(max_bytes, _MAX_MESSAGE_BYTES))
    except zlib.error as error:
        raise Malformed("the message is not compressed with gzip") from error
    if not inflater.eof or inflater.unused_data:
        raise Malformed("the message is too long")
    return message


def _transaction(result: bytes, digest: str) -> dict[str, Any] | None:
    """Convert one transaction's result from protobuf to the JSON that audits compare; None if it is an error.

    A result that omits its digest gets `digest`, because even an empty result claims that the transaction was executed.
    """
    if not children(result, 1):
        return None
    executed = child(result, 1)
    return _present(
        digest=_hex(wrapped(executed, _TRANSACTION, 1)) or digest,
        transaction=_hash(wrapped(executed, _TRANSACTION, 2)),
        effectsDigest=_hex(wrapped(executed, _EFFECTS, 1)),
        effects=_hash(wrapped(executed, _EFFECTS, 2)),
        eventsDigest=_hex(wrapped(executed, _EVENTS, 1)),
        events=[_event(each) for each in children(child(executed, _EVENTS, 2), 1)],
        checkpoint=_integer(executed, _CHECKPOINT),
        time=_integer(child(executed, _TIMESTAMP), 1),
        inputs=_objects(child(executed, _INPUTS)),
        outputs=_objects(child(executed, _OUTPUTS)),
    )


def _event(event: bytes) -> dict[str, Any]:
    values = fields(event)
    return _present(**{name: _hash(values.get(each, b"")) for name, each in _EVENT_FIELDS.items()})


def _objects(objects: bytes) -> list[dict[str, Any]]:
    """Convert a transaction's input or output objects from protobuf to JSON. Objects without an id are dropped, because
    an audit needs the id to pair them with the other node's objects."""
    found = (
        _present(
            id=_hex(wrapped(each, 1, 1)),
            version=_integer(child(each, 1), 2),
            digest=_hex(wrapped(each, 1, 3)),
            bcs=_hash(wrapped(each, 2)),
        )
        for each in children(objects, 1)
    )
    return [each for each in found if "id" in each]


def _present(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value not in (None, "", [])}


def _integer(message: bytes, field_number: int) -> int | None:
    value = fields(message).get(field_number)
    return value if isinstance(value, int) else None


def _hex(data: bytes) -> str:
    return f"0x{data.hex()}" if data else ""


def _hash(data: int | bytes) -> str:
    return _hex(sha256(data).digest()) if data and isinstance(data, bytes) else ""
