"""Chunked bodies, trailers, long URLs and odd ids under a policy, in each supported HAProxy."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator

import pytest

from nodegate.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.policy.values import MAX_INSPECTED_BODY_BYTES
from support import TEST_TIMEOUT
from support.dataplane.dataplane_support import Response, http
from support.dataplane.haproxies import VERSIONS, haproxy
from support.dataplane.policy_rig import PolicyRig, rule

pytestmark = pytest.mark.scenario

DUTIES = "/eth/v1/validator/duties/attester/1"
TRAILER = b"content-encoding: gzip\r\n"


@pytest.fixture(params=sorted(VERSIONS))
async def beacon(request: pytest.FixtureRequest) -> AsyncIterator[PolicyRig]:
    program = haproxy(request.param)
    settings = {"haproxy": str(program)} if program else {}
    async with PolicyRig(kind="beacon", gateway=settings) as rig:
        yield rig


async def post_chunked(
    rig: PolicyRig, body: bytes, trailers: bytes = b"", content_type: str = "application/json"
) -> Response:
    head = f"POST {DUTIES} HTTP/1.1\r\nhost: x\r\ncontent-type: {content_type}\r\ntransfer-encoding: chunked\r\n\r\n"
    parts = (body[start : start + 4096] for start in range(0, len(body), 4096))
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts)
    async with rig.client() as client, asyncio.timeout(TEST_TIMEOUT):
        client.writer.write(head.encode() + chunks + b"0\r\n" + trailers + b"\r\n")
        return await client.response()


async def test_trailers_reach_no_node(beacon: PolicyRig) -> None:
    # The node reads no chunks, so that it cannot take a second request on a connection.
    node = await beacon.serve(answer=lambda _: http(headers="Connection: close\r\n"))
    for body in (b"", b"[]", b" " * 9000):
        for trailers in (TRAILER, b"a:\r\n"):
            refused = await post_chunked(beacon, body, trailers)
            assert (refused.status, rule(refused)) == (400, "trailers")
    assert (await post_chunked(beacon, b" " * 100_000, content_type="application/grpc")).status == 400
    assert node.requests == []

    assert (await post_chunked(beacon, b" " * 100_000, TRAILER)).status == 200
    (relayed,) = node.requests
    assert (len(relayed.body), "transfer-encoding" in relayed.headers) == (100_000, False)
    for body in (b"", b"[]", b" " * 9000):
        assert (await post_chunked(beacon, body)).status == 200


async def test_a_chunked_body_may_exceed_what_the_guard_inspects_up_to_a_limit() -> None:
    async with PolicyRig("[body]\nmax_bytes = 100_000_000", kind="beacon") as rig:
        node = await rig.serve()
        refused = await post_chunked(rig, b" " * (MAX_UNSIZED_BODY_BYTES + 1))
        assert (refused.status, rule(refused), refused.json["code"]) == (411, "length-required", 411)
        assert (await post_chunked(rig, b" " * 2 * MAX_INSPECTED_BODY_BYTES)).status == 200
        assert [len(request.body) for request in node.requests] == [2 * MAX_INSPECTED_BODY_BYTES]


async def test_max_bytes_holds_for_a_chunked_body_that_the_guard_does_not_read() -> None:
    async with PolicyRig("[body]\nmax_bytes = 200000\n", kind="beacon") as rig:
        node = await rig.serve()
        refused = await post_chunked(rig, b" " * 200_001)
        assert (refused.status, rule(refused), node.requests) == (413, "body-size", [])


async def test_a_validator_client_names_200_keys_and_errors_have_code_and_message(beacon: PolicyRig) -> None:
    async def lookup(keys: int) -> Response:
        query = "&".join(f"id=0x{number:096x}" for number in range(keys))
        return await beacon.ask(b"", method="GET", path=f"/eth/v1/beacon/states/head/validators?{query}")

    errors = [await lookup(1)]
    node = await beacon.serve()
    assert (await lookup(200)).status == 200
    assert node.requests[0].path.count("id=") == 200
    errors += [await lookup(660), await beacon.ask(b"", method="GET", path="/nothing")]
    assert [rule(each) for each in errors] == ["no-node", "url-size", "path-unknown"]
    assert errors[1].status == 414
    for each in errors:
        assert each.headers["content-type"] == "application/json"
        assert each.json == {"code": each.status, "message": each.json["error"], "error": each.json["error"]}


async def test_an_id_with_the_byte_0x7f_is_returned_unchanged() -> None:
    async with PolicyRig(kind="evm") as rig:

        async def returned_id(method: str) -> object:
            call = {"jsonrpc": "2.0", "id": "a\x7f\x7f", "method": method}
            return (await rig.ask(json.dumps(call, ensure_ascii=False).encode())).json["id"]

        without_node = await returned_id("eth_chainId")
        await rig.serve(answer=lambda _: http(b'{"jsonrpc":"2.0","id":"a\x7f\x7f","result":"0x1"}'))
        refused, served, cached = [await returned_id(name) for name in ("admin_peers", *["eth_chainId"] * 2)]
        assert without_node == refused == served == cached == "a\x7f\x7f"
