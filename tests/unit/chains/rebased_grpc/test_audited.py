"""An audit reads an execution as protobuf's own library does, so that a node cannot show it and the client different results."""

from __future__ import annotations

import gzip
from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.rebased_grpc import audited
from nodegate.chains.rebased_grpc.requests import EXECUTE
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import field, framed
from support.nodes.grpcnode import MESSAGES, executed


def read(*parts: bytes) -> object:
    return audited.executions(framed(field(1, b"".join(field(1, each) for each in parts))), ["0x01"])


def test_the_digest_comes_from_the_transactions_bytes_and_not_from_the_clients_claim() -> None:
    item = {"transaction": {"digest": {"digest": bytes(32)}, "bcs": {"data": b"tx"}}}
    request = framed(MESSAGES["ExecuteRequest"](transactions=[item]).SerializeToString())
    assert audited.executed_digests(EXECUTE, request) == [
        "0x" + executed(b"tx").transaction.digest.digest.hex()
    ]


def test_a_field_in_several_parts_is_merged() -> None:
    parts = (executed(b"tx").SerializeToString(), field(3, field(2, field(1, b"forged"))), field(3, b""))
    as_client_reads = MESSAGES["Executed"].FromString(b"".join(parts))
    assert as_client_reads.effects.bcs.data == b"forged"
    assert read(*parts) == read(as_client_reads.SerializeToString()) != read(parts[0])


def test_a_compressed_result_is_read_too() -> None:
    result = executed(b"tx").SerializeToString()
    body = b"\1" + framed(gzip.compress(field(1, field(1, result))))[1:]
    assert audited.executions(body, ["0x01"]) == read(result)


@given(st.binary())
def test_any_other_response_raises_only_malformed(message: bytes) -> None:
    with suppress(Malformed):
        read(message)
    with suppress(Malformed):
        audited.executions(message, ["0x01"])


def test_a_request_is_read_as_its_node_reads_it() -> None:
    message = MESSAGES["ExecuteRequest"](
        transactions=[{"transaction": {"bcs": {"data": b"tx"}}}]
    ).SerializeToString()
    (digest,) = audited.executed_digests(EXECUTE, framed(message))
    assert audited.executed_digests(EXECUTE, framed(message) + framed(message * 50)) == [digest]
    assert audited.executed_digests(EXECUTE, b"\1" + framed(gzip.compress(message))[1:]) == [digest]
