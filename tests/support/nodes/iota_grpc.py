"""Requests for the gRPC API of IOTA Rebased, and a blocking client. Field numbers are those of the node's definitions."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import pytest

from nodegate.kinds.protobuf import child, children, field, fields, number
from nodegate.lab.rebased.transaction import from_base58, length_prefixed

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService/"
EXECUTE = "/iota.grpc.v1.transaction_execution_service.TransactionExecutionService/ExecuteTransactions"
OK, NOT_FOUND, FAILED_PRECONDITION, INTERNAL = 0, 5, 9, 13
HEADER, TRANSACTIONS, PROGRESS, END_MARKER = 1, 2, 4, 5
"""The fields of a checkpoint's messages."""

Request = tuple[str, bytes]
"""A path and a message."""


class Response(NamedTuple):
    code: int
    text: str
    metadata: dict[str, str]
    messages: list[bytes]

    @property
    def parts(self) -> list[tuple[int, int]]:
        """The field and the checkpoint of each header and end marker."""
        found = (item for each in self.messages for item in fields(each).items())
        return [(part, fields(value)[1]) for part, value in found if part in (HEADER, END_MARKER)]

    @property
    def results(self) -> list[bytes]:
        """The items of a list. Each has a value in field 1, or a status in field 2."""
        return [item for each in self.messages for item in children(each, 1)]

    @property
    def codes(self) -> list[int]:
        """The status of each item of a list."""
        return [fields(child(each, 2)).get(1, OK) for each in self.results]


def _mask(position: int, paths: Sequence[str]) -> bytes:
    return field(position, b"".join(field(1, each.encode()) for each in paths)) if paths else b""


def get_checkpoint(wanted: int, *mask: str) -> Request:
    return LEDGER + "GetCheckpoint", number(2, wanted) + _mask(4, mask)


def stream_checkpoints(first: int, last: int, *mask: str) -> Request:
    return LEDGER + "StreamCheckpoints", number(1, first) + number(2, last) + _mask(3, mask)


def get_transactions(digests: Sequence[str], *mask: str) -> Request:
    requests = b"".join(field(1, field(1, field(1, from_base58(each)))) for each in digests)
    return LEDGER + "GetTransactions", field(1, requests) + _mask(2, mask)


def get_object(object_id: str, version: int) -> Request:
    reference = field(1, field(1, bytes.fromhex(object_id[2:]))) + number(2, version)
    return LEDGER + "GetObjects", field(1, field(1, field(1, reference)))


def execute(transaction: str, signatures: Sequence[str], *, waits: bool = False) -> Request:
    """The first two arguments are those of `iota_executeTransactionBlock`."""
    signed = b"".join(
        field(1, field(1, field(1, length_prefixed(base64.b64decode(each))))) for each in signatures
    )
    item = field(1, field(2, field(1, base64.b64decode(transaction)))) + field(2, signed)
    return EXECUTE, field(1, item) + (number(3, 30_000) if waits else b"")


def call(url: str, request: Request, *, client: str = "", timeout: float = 120) -> Response:
    """`client` is the address that a gateway takes for the caller's, if it trusts the loopback as a proxy."""
    grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
    path, message = request
    messages: list[bytes] = []
    with grpc.insecure_channel(url.removeprefix("http://"), [("grpc.enable_http_proxy", 0)]) as channel:
        metadata = [("x-forwarded-for", client)] if client else []
        stream = channel.unary_stream(path)(message, timeout=timeout, metadata=metadata)
        with suppress(grpc.RpcError):  # the status is read below
            messages += stream
        own = {name: value for name, value in stream.initial_metadata() or () if name.startswith("x-")}
        return Response(stream.code().value[0], stream.details() or "", own, messages)
