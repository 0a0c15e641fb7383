"""Kinds `rebased-graphql` and `rebased-grpc`: how their probes read responses, and what their policies allow."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.rebased_graphql import RebasedGraphql
from nodegate.chains.rebased_grpc import RebasedGrpc
from nodegate.errors import Malformed
from nodegate.kinds import protobuf
from nodegate.kinds.policies import load_policy
from nodegate.model import Answer, Failure, FailureKind, Instant, Node, Reading, Seconds
from nodegate.nodes.probe.once import probe_once
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.settings.sections import ProbeSettings
from support import free_port
from support.nodes.grpcnode import CHAIN, SERVICE, GrpcNode

DATA = {
    "chainIdentifier": "6364aad5",
    "checkpoint": {
        "sequenceNumber": 90210345,
        "timestamp": "2026-05-28T20:26:40.250Z",
        "epoch": {"epochId": 612},
    },
    "checkpoints": {"nodes": [{"sequenceNumber": 80000000}]},
}
GRAPHQL = Node(id="n", url="http://192.0.2.1:8000", kind="rebased-graphql")


def graphql(document: Any, status: int = 200) -> Reading:
    answer = Answer(status=status, body=json.dumps(document).encode(), duration=Seconds(0.01))
    return RebasedGraphql().read(GRAPHQL, (answer,))


def test_the_range_of_checkpoints_is_read_from_a_graphql_service() -> None:
    assert graphql({"data": DATA}) == Reading(
        height=90210345, head_time=Instant(1780000000.25), chain="6364aad5", pruned=79999999, epoch=612
    )


@pytest.mark.parametrize(
    ("document", "words"),
    [
        ({"data": None, "errors": [{"message": "Request timed out"}]}, 'error "Request timed out"'),
        ({"data": {**DATA, "checkpoint": None}}, "checkpoint is null, not an object"),
        ({"data": {**DATA, "checkpoint": {"sequenceNumber": "9"}}}, "sequenceNumber is the string"),
        (
            {"data": {"checkpoint": {"sequenceNumber": 9, "timestamp": "soon"}}},
            'timestamp is "soon", not a time',
        ),
        ([], "the response is a list"),
    ],
)
def test_other_graphql_responses_are_rejected_with_a_reason(document: Any, words: str) -> None:
    with pytest.raises(Malformed, match=words):
        graphql(document)


class WallClock:
    def now(self) -> Instant:
        return Instant(time.time())


async def probed(url: str) -> Reading | Failure:
    node = Node(id="n", url=url, kind="rebased-grpc")
    observation = await probe_once(RebasedGrpc(), node, ProbeSettings(timeout=30.0), WallClock())
    return observation.outcome


async def test_a_grpc_server_is_probed_over_http_2() -> None:
    with GrpcNode("n", lowest=700) as node:
        reading = await probed(node.url)
        node.closed = True
        failure = await probed(node.url)
    assert isinstance(reading, Reading)
    assert reading.height is not None
    assert reading.head_time is not None
    assert abs(reading.head_time - reading.height / 5) < 2
    assert (reading.chain, reading.pruned) == (CHAIN[:4].hex(), 699)
    assert reading.epoch == 612
    assert (reading.app, reading.version) == ("iota-node", "1.15.1")
    assert isinstance(failure, Failure)
    assert failure.text == 'gRPC status "14": "the node is starting: 5 %"'


@pytest.mark.parametrize(
    ("lowest", "objects", "starts"),
    [(69, 164, (69, 164)), (0, 164, (0, 164)), (69, 0, (69, 69)), (0, 0, (0, 0))],
)
async def test_a_grpc_node_reports_where_its_checkpoints_and_objects_begin(
    lowest: int, objects: int, starts: tuple[int, int]
) -> None:
    with GrpcNode("n", lowest=lowest) as node:
        node.lowest_objects = objects
        reading = await probed(node.url)
    assert (reading.first_block, reading.first_object) == starts


async def test_a_server_without_http_2_is_reported_as_such() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1000)
        writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        malformed = await probed(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    refused = await probed(f"http://127.0.0.1:{free_port()}")
    assert isinstance(malformed, Failure)
    assert (malformed.kind, malformed.text) == (FailureKind.MALFORMED, "the response is HTTP/1, not HTTP/2")
    assert isinstance(refused, Failure)
    assert refused.kind is FailureKind.REFUSED


@given(st.binary(max_size=60))
def test_any_bytes_are_a_grpc_response_or_malformed(message: bytes) -> None:
    body = b"\0" + len(message).to_bytes(4) + message
    node = Node(id="n", url="http://192.0.2.1:50051", kind="rebased-grpc")
    for each in (body, message):
        try:
            reading = RebasedGrpc().read(node, (Answer(status=200, body=each, duration=Seconds(0.01)),))
        except Malformed:
            continue
        assert reading.height is not None


@given(st.dictionaries(st.integers(1, 1000), st.binary(max_size=200), max_size=5))
def test_fields_are_read_as_they_were_written(values: dict[int, bytes]) -> None:
    message = b"".join(protobuf.field(number, value) for number, value in values.items())
    assert protobuf.fields(message) == values


@pytest.mark.parametrize(
    ("kind", "http", "path", "method"),
    [
        ("rebased-graphql", "POST", "/", "query"),
        ("rebased-graphql", "POST", "/graphql", "graphql"),
        ("rebased-graphql", "POST", "/graphql/2025.2", "version"),
        ("rebased-graphql", "GET", "/graphql", None),
        ("rebased-graphql", "POST", "/graphql/2025.2/subscriptions", "version-subscriptions"),
        ("rebased-grpc", "POST", f"/{SERVICE}/GetServiceInfo", "info"),
        ("rebased-grpc", "POST", f"/{SERVICE}/GetObjects", "ledger"),
        ("rebased-grpc", "POST", "/iota.grpc.v1.state_service.StateService/ListSmartAccountsByKey", "state"),
        ("rebased-grpc", "POST", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", None),
        ("rebased-grpc", "GET", f"/{SERVICE}/GetObjects", None),
    ],
)
def test_the_shipped_policies_let_through_what_the_services_have(
    kind: str, http: str, path: str, method: str | None
) -> None:
    body = b"\0\0\0\0\2\xff\xfe"
    verdict = validate_request(
        load_policy(kind).policy, GuardRequest(method=http, target=path.encode(), body=body)
    )
    assert (verdict.facts and verdict.facts.method) == method


@pytest.mark.parametrize(
    ("number", "encoded"),
    [(0, b"\x08\x00"), (127, b"\x08\x7f"), (128, b"\x08\x80\x01"), (300, b"\x08\xac\x02")],
)
def test_numbers_take_seven_bits_of_each_byte(number: int, encoded: bytes) -> None:
    assert protobuf.number(1, number) == encoded
    assert protobuf.fields(encoded) == {1: number}
    assert protobuf.repeated(encoded * 2 + protobuf.number(2, 7), 1) == (number, number)
    with pytest.raises(Malformed, match="ends in the middle"):
        protobuf.fields(encoded[:-1])


@pytest.mark.parametrize(
    "message", [b"\x0a\x02a", b"\x09" + bytes(7), b"\x0d" + bytes(3), b"\x0b", b"\x08" + b"\xff" * 10]
)
def test_a_field_that_is_cut_or_of_an_unknown_kind_is_malformed(message: bytes) -> None:
    with pytest.raises(Malformed):
        protobuf.fields(message)
    assert protobuf.fields(b"\x09" + bytes(8) + b"\x0d" + bytes(4)) == {1: bytes(4)}


@pytest.mark.parametrize(
    ("digest", "chain"), [(b"\x63\x64\xaa\xd5\x01", "6364aad5"), (b"\x63\x64\xaa", None)]
)
def test_a_network_is_known_by_the_beginning_of_its_first_digest(digest: bytes, chain: str | None) -> None:
    info = protobuf.field(1, protobuf.field(1, digest)) + protobuf.number(4, 7)
    info += protobuf.field(5, protobuf.number(1, 1_780_000_000)) + protobuf.number(6, 3)
    body = b"\0" + len(info).to_bytes(4) + info
    node = Node(id="n", url="http://192.0.2.1:50051", kind="rebased-grpc")
    reading = RebasedGrpc().read(node, (Answer(status=200, body=body, duration=Seconds(0.01)),))
    assert (reading.chain, reading.height, reading.pruned, reading.app) == (chain, 7, 2, None)
