"""The gRPC API of a simulated IOTA Rebased node: ledger state, checkpoint streams and transaction execution. Pure.

Services, methods and field numbers match the real node's definitions. Checkpoints contain only a sequence number.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator, Mapping
from typing import Final, NamedTuple

from nodegate.common.errors import Malformed
from nodegate.common.model import Instant
from nodegate.nodes.kinds.protobuf import field, fields, number, repeated
from nodegate.tools.lab.rebased.node import RebasedNode

SERVER: Final = "iota-node/1.35.2-lab"
PACKAGE: Final = "/iota.grpc.v1."
MAX_TRANSACTIONS: Final = 20
_PROGRESS_INTERVAL_MS: Final = 2000
_MIN_PROGRESS_INTERVAL_MS: Final = 500
_MAX_WAIT_MS: Final = 60_000
_MAX_SENT: Final = 10_000
_UNBOUNDED: Final = 2**64
_CATCH_UP_CHECKPOINTS: Final = 50
"""Checkpoints sent per poll while a stream catches up."""


class Status(NamedTuple):
    code: int
    message: str = ""


OK: Final = Status(0)
INVALID_ARGUMENT = 3
DEADLINE_EXCEEDED = 4
NOT_FOUND = 5
UNIMPLEMENTED = 12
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
        method = METHODS.get(path.removeprefix(PACKAGE), _unimplemented)
        if method is _unimplemented:
            name = "unknown"
        else:
            name = path.rpartition("/")[2]
        return name, method(self, message, now)

    def metadata(self, now: Instant) -> Mapping[str, str]:
        height = self.height(now)
        return {
            "x-iota-chain": "testnet",
            "x-iota-epoch": str(self.ledger.epoch_of(height)),
            "x-iota-checkpoint-height": str(height),
            "x-iota-timestamp-ms": str(self.time_of(height, now) * 1000),
            "x-iota-lowest-available-checkpoint": str(self.lowest(now)),
        }


def _unimplemented(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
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
    lowest = node.lowest(now)
    digest = bytes.fromhex(node.network) + bytes(28)
    info = (
        field(1, field(1, digest))
        + field(2, b"testnet")
        + number(3, node.ledger.epoch_of(height))
        + number(4, height)
        + field(5, number(1, node.time_of(height, now)))
        + number(6, lowest)
        + number(7, max(lowest, node.first_state(now)))
        + field(8, SERVER.encode())
    )
    yield (info,)
    return OK


def _checkpoint(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    wanted = _integer(fields(message).get(2, node.height(now)))
    if not node.lowest(now) <= wanted <= node.height(now):
        return Status(NOT_FOUND, f"checkpoint {wanted} not found")
    # Include the checkpoint's summary, which holds its digest, only if the request has a read mask (protobuf field 4).
    summary = b""
    if 4 in fields(message):
        summary = field(2, field(1, field(1, bytes.fromhex(node.hash_of(wanted, now)[2:]))))
    yield _checkpoint_messages(wanted, summary)
    return OK


def _transactions(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """GetTransactions: looks up transactions by digest.

    Besides those that clients have sent, each checkpoint has a made-up transaction. Its digest is the checkpoint's
    number, encoded in 32 bytes."""
    digests = [_submessage(_submessage(each, 1), 1) for each in repeated(_submessage(message, 1), 1)]

    def result(digest: bytes) -> bytes:
        checkpoint, executor = node.ledger.sent.get(digest, (int.from_bytes(digest), ""))
        if executor == node.name and checkpoint > node.height(now):
            return field(1, _executed(digest))
        return _result(node, checkpoint, _executed(digest) + number(5, checkpoint % 2**64), now)

    yield (b"".join(field(1, result(each)) for each in digests),)
    return OK


def _objects(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """GetObjects. Every object has one version per checkpoint, and the version is the checkpoint's number."""
    versions = (
        fields(_submessage(each, 1)).get(2, node.height(now)) for each in repeated(_submessage(message, 1), 1)
    )
    results = (_result(node, each, field(1, number(2, each)), now) for each in map(_integer, versions))
    yield (b"".join(field(1, each) for each in results),)
    return OK


def _result(node: RebasedGrpcNode, checkpoint: int, item: bytes, now: Instant) -> bytes:
    """Encode `item`, which belongs to `checkpoint`, as a successful gRPC result, or return an error in its place.

    The error is NOT_FOUND if the node lacks the checkpoint, and FAILED_PRECONDITION if only its objects are pruned."""
    if not node.lowest(now) <= checkpoint <= node.height(now):
        return _error(NOT_FOUND, b"not found")
    if checkpoint < node.first_state(now):
        return _error(FAILED_PRECONDITION, b"the objects are pruned")
    return field(1, item)


def _error(code: int, text: bytes) -> bytes:
    return field(2, number(1, code) + field(2, text))


def _executed(digest: bytes) -> bytes:
    return field(1, field(1, field(1, digest)))


def _submessage(message: int | bytes, field_number: int) -> bytes:
    found = None
    if isinstance(message, bytes):
        found = fields(message).get(field_number)
    if not isinstance(found, bytes):
        raise Malformed("a message was expected")
    return found


def _checkpoint_messages(checkpoint: int, summary: bytes = b"") -> tuple[bytes, bytes]:
    return field(1, number(1, checkpoint) + summary), field(5, number(1, checkpoint))


def _stream(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """Stream checkpoints from the requested one (default: the newest), with progress messages while idle."""
    request = fields(message)
    next_checkpoint = _integer(request.get(1, node.height(now)))
    last_sent = now
    last = _integer(request.get(2, _UNBOUNDED))
    interval = max(_MIN_PROGRESS_INTERVAL_MS, _integer(request.get(7, _PROGRESS_INTERVAL_MS))) / 1000
    if next_checkpoint < node.lowest(now):
        return Status(NOT_FOUND, f"checkpoint {next_checkpoint} not found")
    while next_checkpoint <= last:
        until = min(node.height(now) + 1, last + 1, next_checkpoint + _CATCH_UP_CHECKPOINTS)
        messages = tuple(
            message for each in range(next_checkpoint, until) for message in _checkpoint_messages(each)
        )
        next_checkpoint = max(next_checkpoint, until)
        if not messages and now - last_sent >= interval:
            messages = (field(4, number(1, node.height(now))),)
        if messages:
            last_sent = now
        now = yield messages
    return OK


def _execute(node: RebasedGrpcNode, message: bytes, now: Instant) -> Call:
    """ExecuteTransactions. Returns each transaction's digest, immediately or, on request, with the next checkpoint."""
    wait = min(_MAX_WAIT_MS, _integer(fields(message).get(3, 0))) / 1000
    transactions = [each for each in repeated(message, 1) if isinstance(each, bytes)]
    if not 1 <= len(transactions) <= MAX_TRANSACTIONS:
        return Status(INVALID_ARGUMENT, f"from 1 to {MAX_TRANSACTIONS} transactions")
    results = [_run(node, each, now) for each in transactions]
    began = now
    height = node.height(now)
    while wait and node.height(now) == height and now - began < wait:
        now = yield ()
    yield (b"".join(field(1, each) for each in results),)
    return OK


def _run(node: RebasedGrpcNode, item: bytes, now: Instant) -> bytes:
    """Accept any bytes as a transaction for the next checkpoint, and return the result message."""
    try:
        data = _submessage(_submessage(_submessage(item, 1), 2), 1)
    except Malformed:
        return _error(INVALID_ARGUMENT, b"transaction BCS is required")
    digest = hashlib.blake2b(b"TransactionData::" + data, digest_size=32).digest()
    sent = node.ledger.sent
    sent.setdefault(digest, (node.chain.height(now) + 1, node.name))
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
