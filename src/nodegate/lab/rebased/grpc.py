"""The gRPC API of a simulated IOTA Rebased node: ledger state, checkpoint streams and transaction execution. Pure.

Services, methods and field numbers match the real node's definitions. Checkpoints and transactions contain only
their numbers, digests and times.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator, Mapping
from typing import Final, NamedTuple

from nodegate.base.text.base58 import base58
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import child, children, field, fields, number, repeated, wrapped
from nodegate.lab.rebased.calls import State
from nodegate.lab.rebased.history import checkpoint_of
from nodegate.lab.rebased.ledger import LOCAL_DELAY, Sent
from nodegate.lab.rebased.node import VERSION, RebasedNode
from nodegate.lab.rebased.transaction import from_base58
from nodegate.model import Instant

SERVER: Final = f"iota-node/{VERSION}-lab"
PACKAGE: Final = "/iota.grpc.v1."
MAX_TRANSACTIONS: Final = 20
_PROGRESS_INTERVAL_MS: Final = 2000
_MIN_PROGRESS_INTERVAL_MS: Final = 500
_MAX_WAIT_MS: Final = 60_000
_MAX_SENT: Final = 10_000
_UNBOUNDED: Final = 2**64
_DIGEST_BYTES: Final = 32
_CATCH_UP_CHECKPOINTS: Final = 50
"""Checkpoints sent per poll while a stream catches up."""
_OBJECT_FIELDS: Final = frozenset(
    {b"*", b"input_objects", b"output_objects", b"balance_changes", b"object_changes"}
)
"""The fields of a transaction for which a node needs its objects."""


class Status(NamedTuple):
    code: int
    message: str = ""
    is_bare: bool = False
    """True for a trailers-only response, which lacks the node's metadata."""


OK: Final = Status(0)
INVALID_ARGUMENT = 3
NOT_FOUND = 5
UNIMPLEMENTED = 12
INTERNAL = 13
UNAVAILABLE = 14
FAILED_PRECONDITION = 9


Call = Generator[tuple[bytes, ...], Instant, Status]
"""An in-flight call: yields the messages that are ready, is resumed with the current time, and returns a status.
Raises Malformed for an invalid request message."""


class RebasedGrpcNode(RebasedNode):
    """A simulated IOTA Rebased node that serves gRPC. It shares its ledger with the lab's JSON-RPC nodes."""

    kind = "rebased-grpc"

    def begin(self, path: str, message: bytes, now: Instant) -> tuple[str, Call]:
        """Start the gRPC method at `path`. Returns its name (`unknown` if unsupported) and its reply generator."""
        method = METHODS.get(path.removeprefix(PACKAGE))
        if method is None:
            return "unknown", _unimplemented()
        return path.rpartition("/")[2], method(self, message, now)

    def metadata(self, now: Instant) -> Mapping[str, str]:
        state = self.state(now)
        return {
            "x-iota-chain": "testnet",
            "x-iota-epoch": str(self.ledger.epoch_of(state.height)),
            "x-iota-checkpoint-height": str(state.height),
            "x-iota-timestamp-ms": state.timestamp(state.height),
            "x-iota-lowest-available-checkpoint": str(state.lowest),
            "x-iota-lowest-available-checkpoint-objects": str(state.first_object),
            "x-iota-server": SERVER,
        }


def _unimplemented() -> Call:
    yield from ()
    return Status(UNIMPLEMENTED)


def _health(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    height = node.height(now)
    threshold = _integer(fields(message).get(1, 5000))
    if (now - node.time_of(height, now)) * 1000 > threshold:
        return Status(UNAVAILABLE, "the newest checkpoint is too old")
    yield (number(1, height),)
    return OK


def _info(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    del message  # the field mask is ignored
    height = node.height(now)
    digest = bytes.fromhex(node.network) + bytes(28)
    info = (
        field(1, field(1, digest))
        + field(2, b"testnet")
        + number(3, node.ledger.epoch_of(height))
        + number(4, height)
        + field(5, number(1, node.time_of(height, now)))
        + number(6, node.lowest(now))
        + number(7, node.state(now).first_object)
        + field(8, SERVER.encode())
    )
    yield (info,)
    return OK


def _mask(message: bytes, field_number: int) -> set[bytes]:
    """The top-level fields that a request's read mask names; empty for the method's default."""
    return {path.partition(b".")[0] for path in children(child(message, field_number), 1)}


def _below_lowest(state: State, wanted: int) -> Status:
    text = f"Requested checkpoint {wanted} is below the lowest available checkpoint {state.lowest}"
    return Status(NOT_FOUND, text, is_bare=True)


def _checkpoint(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    state = node.state(now)
    wanted = _integer(fields(message).get(2, state.height))
    if wanted < state.lowest:
        return _below_lowest(state, wanted)
    if wanted > state.height:
        return Status(NOT_FOUND, f"Checkpoint {wanted} not found")
    messages, status = _checkpoints(state, range(wanted, wanted + 1), _mask(message, 4))
    yield messages
    return status


def _checkpoints(state: State, numbers: range, mask: set[bytes]) -> tuple[tuple[bytes, ...], Status]:
    """The messages of these checkpoints, up to the first failure.

    A node needs a checkpoint's objects for any of its transactions or events, and notices that only after the header."""
    messages: list[bytes] = []
    for each in numbers:
        summary = field(2, field(1, field(1, from_base58(state.digest_of(each))))) if mask else b""
        messages.append(field(1, number(1, each) + summary))
        if mask & {b"*", b"transactions", b"events"} and each < state.first_object:
            text = f"transaction stream error: missing input object key from tx {state.ledger.system_digest(each)}"
            return tuple(messages), Status(INTERNAL, text)
        if mask & {b"*", b"transactions"}:
            digests = map(from_base58, (state.ledger.system_digest(each), *state.ledger.included(each)))
            messages.append(field(2, b"".join(field(1, _executed(digest)) for digest in digests)))
        messages.append(field(5, number(1, each)))
    return tuple(messages), OK


def _transactions(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    digests = [_submessage(_submessage(each, 1), 1) for each in repeated(_submessage(message, 1), 1)]
    state = node.state(now)
    mask = _mask(message, 2) or {b"transaction", b"checkpoint", b"timestamp"}
    yield (b"".join(field(1, _transaction(state, each, mask)) for each in digests),)
    return OK


def _transaction(state: State, digest: bytes, mask: set[bytes]) -> bytes:
    """Look up a transaction, and return the result message.

    Besides the ledger's, each checkpoint has a made-up transaction. Its digest is the checkpoint's number."""
    if len(digest) != _DIGEST_BYTES:
        raise Malformed("invalid digest")
    if (sent := state.ledger.sent.get(digest)) is not None:
        checkpoint = sent.checkpoint if state.knows(sent) else None
    elif (checkpoint := int.from_bytes(digest)) > state.height:
        checkpoint = checkpoint_of(state, base58(digest))
    if checkpoint is None or (checkpoint < state.lowest and not state.caches_pruned):
        return _error(NOT_FOUND, f"Transaction {base58(digest)} not found")
    if checkpoint < state.first_object and mask & _OBJECT_FIELDS:
        return _error(
            FAILED_PRECONDITION, "object required by the requested fields is unavailable (possibly pruned)"
        )
    parts = {b"transaction": _executed(digest)}
    if state.has(checkpoint):
        parts |= {
            b"checkpoint": number(5, checkpoint),
            b"timestamp": field(6, number(1, state.time_of(checkpoint))),
        }
    return field(1, b"".join(part for name, part in parts.items() if mask & {b"*", name}))


def _objects(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """GetObjects. Every object has one version per checkpoint, and the version is the checkpoint's number."""
    state = node.state(now)

    def result(reference: bytes) -> bytes:
        version = _integer(fields(reference).get(2, state.height))
        if state.first_object <= version <= state.height:
            return field(1, field(1, number(2, version)))
        return _error(NOT_FOUND, f"Object 0x{wrapped(reference, 1).hex()} at version {version} not found")

    yield (b"".join(field(1, result(_submessage(each, 1))) for each in repeated(_submessage(message, 1), 1)),)
    return OK


def _error(code: int, text: str) -> bytes:
    return field(2, number(1, code) + field(2, text.encode()))


def _executed(digest: bytes) -> bytes:
    return field(1, field(1, field(1, digest)))


def _submessage(message: int | bytes, field_number: int) -> bytes:
    found = None
    if isinstance(message, bytes):
        found = fields(message).get(field_number)
    if not isinstance(found, bytes):
        raise Malformed("a message was expected")
    return found


def _stream(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """Stream checkpoints from the requested one (default: the newest), with progress messages while idle."""
    request = fields(message)
    mask = _mask(message, 3)
    next_checkpoint = _integer(request.get(1, node.height(now)))
    last_sent = now
    last = _integer(request.get(2, _UNBOUNDED))
    interval = max(_MIN_PROGRESS_INTERVAL_MS, _integer(request.get(7, _PROGRESS_INTERVAL_MS))) / 1000
    if next_checkpoint < node.lowest(now):
        return _below_lowest(node.state(now), next_checkpoint)
    while next_checkpoint <= last:
        until = min(node.height(now) + 1, last + 1, next_checkpoint + _CATCH_UP_CHECKPOINTS)
        messages, status = _checkpoints(node.state(now), range(next_checkpoint, until), mask)
        next_checkpoint = max(next_checkpoint, until)
        if not messages and now - last_sent >= interval:
            messages = (field(4, number(1, node.height(now))),)
        if messages:
            last_sent = now
        now = yield messages
        if status != OK:
            return status
    return OK


def _execute(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """ExecuteTransactions. Returns each transaction's digest, immediately or, on request, with the next checkpoint."""
    wait = min(_MAX_WAIT_MS, _integer(fields(message).get(3, 0))) / 1000
    transactions = [each for each in repeated(message, 1) if isinstance(each, bytes)]
    if not 1 <= len(transactions) <= MAX_TRANSACTIONS:
        return Status(INVALID_ARGUMENT, f"from 1 to {MAX_TRANSACTIONS} transactions")
    results = [_run(node, each, now, local_at=0.0 if wait else now + LOCAL_DELAY) for each in transactions]
    began = now
    height = node.height(now)
    while wait and node.height(now) == height and now - began < wait:
        now = yield ()
    yield (b"".join(field(1, each) for each in results),)
    return OK


def _run(node: RebasedGrpcNode, item: bytes, now: Instant, *, local_at: float) -> bytes:
    """Accept any bytes as a transaction for the next checkpoint, and return the result message."""
    try:
        data = _submessage(_submessage(_submessage(item, 1), 2), 1)
    except Malformed:
        return _error(INVALID_ARGUMENT, "transaction BCS is required")
    digest = hashlib.blake2b(b"TransactionData::" + data, digest_size=32).digest()
    sent = node.ledger.sent
    sent.setdefault(digest, Sent(node.chain.height(now) + 1, node.name, local_at))
    if len(sent) > _MAX_SENT:
        del sent[next(iter(sent))]
    return field(1, _executed(digest))


def _integer(value: int | bytes) -> int:
    if not isinstance(value, int):
        raise Malformed("a number was expected")
    return value


METHODS: Final[Mapping[str, Callable[[RebasedGrpcNode, bytes, Instant], Call]]] = {
    "ledger_service.LedgerService/GetHealth": _health,
    "ledger_service.LedgerService/GetServiceInfo": _info,
    "ledger_service.LedgerService/GetCheckpoint": _checkpoint,
    "ledger_service.LedgerService/GetObjects": _objects,
    "ledger_service.LedgerService/GetTransactions": _transactions,
    "ledger_service.LedgerService/StreamCheckpoints": _stream,
    "transaction_execution_service.TransactionExecutionService/ExecuteTransactions": _execute,
}
