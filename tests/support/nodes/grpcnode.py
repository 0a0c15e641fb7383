"""A full node of IOTA Rebased as gRPC clients see it: a real gRPC server with the part of the ledger service that reports the
node's state."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import blake2b
from types import TracebackType
from typing import Any, Final, Self

import pytest

grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
json_format = pytest.importorskip("google.protobuf.json_format", reason="needs protobuf: see scripts/setup")

SERVICE: Final = "iota.grpc.v1.ledger_service.LedgerService"
EXECUTION: Final = "iota.grpc.v1.transaction_execution_service.TransactionExecutionService"
CHAIN: Final = bytes.fromhex("6364aad5") + b"\7" * 28

_MESSAGES: Final[dict[str, dict[str, tuple[int, str]]]] = {
    "Digest": {"digest": (1, "BYTES")},
    "Timestamp": {"seconds": (1, "INT64"), "nanos": (2, "INT32")},
    "Info": {
        "chain_id": (1, "Digest"),
        "epoch": (3, "UINT64"),
        "executed_checkpoint_height": (4, "UINT64"),
        "executed_checkpoint_timestamp": (5, "Timestamp"),
        "lowest_available_checkpoint": (6, "UINT64"),
        "lowest_available_checkpoint_objects": (7, "UINT64"),
        "server": (8, "STRING"),
    },
    "Mask": {"paths": (1, "STRING")},
    "Request": {"read_mask": (1, "Mask")},
    "StreamRequest": {
        "start_sequence_number": (1, "UINT64"),
        "end_sequence_number": (2, "UINT64"),
        "read_mask": (3, "Mask"),
        "events_filter": (5, "BYTES"),
        "filter_checkpoints": (6, "BOOL"),
    },
    "CheckpointRequest": {
        "sequence_number": (2, "UINT64"),
        "digest": (3, "Digest"),
        "read_mask": (4, "Mask"),
    },
    "Numbered": {"sequence_number": (1, "UINT64")},
    "Items": {"items": (1, "BYTES")},
    "CheckpointData": {
        "checkpoint": (1, "Numbered"),
        "executed_transactions": (2, "Items"),
        "events": (3, "Items"),
        "progress": (4, "Numbered"),
        "end_marker": (5, "Numbered"),
    },
    "Bcs": {"data": (1, "BYTES")},
    "Hashed": {"digest": (1, "Digest"), "bcs": (2, "Bcs")},
    "Reference": {"object_id": (1, "Digest"), "version": (2, "UINT64")},
    "Object": {"reference": (1, "Reference"), "bcs": (2, "Bcs")},
    "Objects": {"objects": (1, "Object")},
    "Executed": {
        "transaction": (1, "Hashed"),
        "signatures": (2, "BYTES"),
        "effects": (3, "Hashed"),
        "checkpoint": (5, "UINT64"),
        "timestamp": (6, "Timestamp"),
        "output_objects": (8, "Objects"),
    },
    "Status": {"code": (1, "INT32")},
    "Result": {"executed_transaction": (1, "Executed"), "error": (2, "Status")},
    "Results": {"transaction_results": (1, "Result")},
    "ExecuteItem": {"transaction": (1, "Hashed")},
    "ExecuteRequest": {"transactions": (1, "ExecuteItem")},
    "TransactionRequest": {"digest": (1, "Digest")},
    "TransactionRequests": {"requests": (1, "TransactionRequest")},
    "LookupRequest": {"requests": (1, "TransactionRequests"), "read_mask": (2, "Mask")},
    "Summarised": {"summary": (2, "Hashed")},
    "SummaryData": {"checkpoint": (1, "Summarised")},
}
"""Fields with their numbers and types, as the node's own definition has them. Bytes stand for messages that no test reads."""


def _classes() -> dict[str, Any]:
    """The messages as classes."""
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    def field(name: str, number: int, kind: str) -> dict[str, Any]:
        own = {"type": "TYPE_MESSAGE", "typeName": f".test.{kind}"}
        is_list = (
            name in {"paths", "objects", "transactions", "transaction_results"}
            or kind == "TransactionRequest"
        )
        label = "LABEL_REPEATED" if is_list else "LABEL_OPTIONAL"
        return {
            "name": name,
            "number": number,
            "label": label,
            **(own if kind in _MESSAGES else {"type": f"TYPE_{kind}"}),
        }

    messages = [
        {"name": name, "field": [field(each, *about) for each, about in fields.items()]}
        for name, fields in _MESSAGES.items()
    ]
    file = {"name": "test.proto", "package": "test", "syntax": "proto2", "messageType": messages}
    pool = descriptor_pool.DescriptorPool()
    pool.Add(json_format.ParseDict(file, descriptor_pb2.FileDescriptorProto()))
    found = {name: pool.FindMessageTypeByName(f"test.{name}") for name in _MESSAGES}
    return {name: message_factory.GetMessageClass(each) for name, each in found.items()}


MESSAGES: Final = _classes()


class GrpcNode:
    """One node on the loopback; use it as a context manager. `behind` checkpoints are missing; with `closed` it refuses
    every call. `pem` are certificate and key for TLS."""

    kind = "rebased-grpc"
    lowest_objects = 0

    def __init__(self, name: str, *, behind: int = 0, lowest: int = 0, pem: bytes | None = None) -> None:
        self.id = name
        self.behind = behind
        self.lowest = lowest
        self.closed = False
        self.calls: list[str] = []
        self.url = ""
        self._pem = pem
        self._server = grpc.server(ThreadPoolExecutor(8))

    def __enter__(self) -> Self:
        handlers = self._handlers()
        self._server.add_generic_rpc_handlers(
            tuple(grpc.method_handlers_generic_handler(each, handlers) for each in (SERVICE, EXECUTION))
        )
        if self._pem is None:
            self.url = f"http://127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        else:
            credentials = grpc.ssl_server_credentials([(self._pem, self._pem)])
            self.url = f"https://127.0.0.1:{self._server.add_secure_port('127.0.0.1:0', credentials)}"
        self._server.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()

    def _handlers(self) -> dict[str, Any]:
        return {
            "GetServiceInfo": grpc.unary_unary_rpc_method_handler(self._info),
            "ExecuteTransactions": grpc.unary_unary_rpc_method_handler(self._execute),
            "StreamCheckpoints": grpc.unary_stream_rpc_method_handler(self._stream),
        }

    def kill(self) -> None:
        self._server.stop(grace=0).wait()

    @property
    def height(self) -> int:
        return int(time.time() * 5) - self.behind

    def _info(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        if self.closed:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the node is starting: 5 %")
        asked = MESSAGES["Request"].FromString(request).read_mask.paths
        now = time.time()
        known = {
            "epoch": 612,
            "chain_id": MESSAGES["Digest"](digest=CHAIN),
            "executed_checkpoint_height": self.height,
            "executed_checkpoint_timestamp": MESSAGES["Timestamp"](seconds=int(now)),
            "lowest_available_checkpoint": self.lowest,
            "lowest_available_checkpoint_objects": self.lowest_objects,
            "server": "iota-node/1.15.1-0a1b2c",
        }
        answer: bytes = MESSAGES["Info"](**{name: known[name] for name in asked}).SerializeToString()
        return answer

    def _execute(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.calls.append("execute")
        return request

    def _stream(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        self.calls.append("stream")
        yield from (b"one", b"two", b"three")


class ExecutingNode(GrpcNode):
    """Executes and looks up transactions as `iota-grpc-server` does, at a fixed height. `known` has those that it
    finds, by digest. `alter` may change the result of an execution. With `hangs`, lookups get no response."""

    hangs = False

    def __init__(self, name: str, *, behind: int = 0, lowest: int = 0) -> None:
        super().__init__(name, behind=behind, lowest=lowest)
        self.known: dict[bytes, Any] = {}
        self.alter: Callable[[Any], object] = lambda executed: None

    @property
    def height(self) -> int:
        return 100_000 - self.behind

    def _handlers(self) -> dict[str, Any]:
        return super()._handlers() | {
            "GetTransactions": grpc.unary_stream_rpc_method_handler(self._transactions),
            "GetCheckpoint": grpc.unary_stream_rpc_method_handler(self._checkpoint),
        }

    def _begin(self, context: grpc.ServicerContext) -> None:
        context.send_initial_metadata([("x-iota-checkpoint-height", str(self.height))])

    def _info(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self._begin(context)
        return super()._info(request, context)

    def _checkpoint(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        self._begin(context)
        yield MESSAGES["SummaryData"](
            checkpoint={"summary": {"digest": {"digest": CHAIN}}}
        ).SerializeToString()

    def _execute(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.calls.append("execute")
        self._begin(context)
        results = []
        for item in MESSAGES["ExecuteRequest"].FromString(request).transactions:
            result = executed(item.transaction.bcs.data)
            self.known[result.transaction.digest.digest] = executed(item.transaction.bcs.data)
            self.alter(result)
            results.append({"executed_transaction": result})
        return MESSAGES["Results"](transaction_results=results).SerializeToString()

    def _transactions(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        self.calls.append("lookup")
        while self.hangs and context.is_active():
            time.sleep(0.02)
        self._begin(context)
        asked = MESSAGES["LookupRequest"].FromString(request).requests.requests
        found = (self.known.get(each.digest.digest) for each in asked)
        results = [
            {"error": {"code": 5}} if each is None else {"executed_transaction": each} for each in found
        ]
        yield MESSAGES["Results"](transaction_results=results).SerializeToString()


def executed(data: bytes) -> Any:
    """The true outcome of a transaction."""
    digest = blake2b(b"TransactionData::" + data, digest_size=32).digest()
    coin = {"reference": {"object_id": {"digest": digest[::-1]}, "version": 7}, "bcs": {"data": b"5 IOTA"}}
    return MESSAGES["Executed"](
        transaction={"digest": {"digest": digest}},
        signatures=b"",
        effects={"bcs": {"data": b"success of " + digest}},
        checkpoint=99_000,
        timestamp={"seconds": 1},
        output_objects={"objects": [coin]},
    )


class StreamingNode(GrpcNode):
    """Streams checkpoints as `iota-grpc-server` does. Each has two messages with `size` bytes of content, and every third matches
    a filter. With `stalls`, it stops within a checkpoint, and with `is_shutting_down` it ends streams without an error."""

    size = 100
    stalls = False
    is_stalled = False
    is_shutting_down = False

    def _stream(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        asked = MESSAGES["StreamRequest"].FromString(request)
        self.calls.append("stream")
        number = asked.start_sequence_number if asked.HasField("start_sequence_number") else self.height
        last = asked.end_sequence_number if asked.HasField("end_sequence_number") else 2**64
        if number < self.lowest:
            context.abort(grpc.StatusCode.NOT_FOUND, "below the lowest available checkpoint")
        context.send_initial_metadata([("x-iota-checkpoint-height", str(self.height))])
        while number <= last and context.is_active():
            if number > self.height:
                if self.is_shutting_down:
                    return
                time.sleep(0.02)
                continue
            for place, message in enumerate(checkpoint_messages(number, asked, self.size)):
                while place == 2 and self.stalls and context.is_active():
                    self.is_stalled = True
                    time.sleep(0.02)
                yield message.SerializeToString()
            number += 1


class PruningNode(ExecutingNode):
    """Serves checkpoints as `iota-node` 1.38.2 does once it has pruned their objects: it sends the header, and then
    fails if the mask has transactions or events. A stream that skips checkpoints by a filter fails before the header."""

    def __init__(self, name: str, *, lowest: int = 0, lowest_objects: int = 0) -> None:
        super().__init__(name, lowest=lowest)
        self.lowest_objects = lowest_objects

    def _begin(self, context: grpc.ServicerContext) -> None:
        version = ("x-iota-sdk-grpc-client-version-min", "1.0.0")
        context.send_initial_metadata([("x-iota-checkpoint-height", str(self.height)), version])

    def _checkpoint(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        """A checkpoint's digest is its number."""
        asked = MESSAGES["CheckpointRequest"].FromString(request)
        number = asked.sequence_number or int.from_bytes(asked.digest.digest)
        as_stream = MESSAGES["StreamRequest"](
            start_sequence_number=number, end_sequence_number=number, read_mask=asked.read_mask
        )
        return self._stream(as_stream.SerializeToString(), context)

    def _stream(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        asked = MESSAGES["StreamRequest"].FromString(request)
        if asked.start_sequence_number < self.lowest:
            context.abort(grpc.StatusCode.NOT_FOUND, "below the lowest available checkpoint")
        self._begin(context)
        needs_objects = any(each.startswith(("transactions", "events")) for each in asked.read_mask.paths)
        for number in range(asked.start_sequence_number, asked.end_sequence_number + 1):
            messages = checkpoint_messages(number, asked, 10)
            if needs_objects and self.lacks_objects(number):
                yield from (each.SerializeToString() for each in messages[: not asked.filter_checkpoints])
                context.abort(grpc.StatusCode.INTERNAL, "transaction stream error: missing input object key")
            yield from (each.SerializeToString() for each in messages[:: 1 if needs_objects else 3])

    def lacks_objects(self, number: int) -> bool:
        return number < self.lowest_objects


def checkpoint_messages(number: int, asked: Any, size: int) -> list[Any]:
    data = MESSAGES["CheckpointData"]
    numbered = {"sequence_number": number}
    if asked.filter_checkpoints and number % 3:
        return [data(progress=numbered)] if number % 6 == 1 else []
    content = {"items": (b"%d %b " % (number, asked.events_filter)).ljust(size)}
    return [
        data(checkpoint=numbered),
        data(executed_transactions=content),
        data(events=content),
        data(end_marker=numbered),
    ]
