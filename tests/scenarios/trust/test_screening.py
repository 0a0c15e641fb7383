"""Only the responses of its API pass from a third party, and it gets no credentials, through a real HAProxy and relay."""

from __future__ import annotations

import asyncio
import gzip
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

import pytest

from nodegate.kinds import adapter_of
from nodegate.model import ChangeKind
from nodegate.model.call_stats import CallOutcome
from nodegate.model.lanes import backend_name
from support import TEST_TIMEOUT
from support.dataplane.dataplane_support import (
    WEBSOCKET,
    LateBody,
    Node,
    Request,
    Response,
    Rig,
    drained,
    http,
    server,
)
from support.dataplane.policy_rig import BEHIND, PolicyRig, rule
from support.dataplane.rpc_nodes import ADDRESS, NONCE, encoded, responding, rpc

pytestmark = pytest.mark.scenario

JSON = "Content-Type: application/json\r\n"
HTML = "Content-Type: text/html\r\n"
PAGE = b"<script></script>"
FALSE = b'{"jsonrpc":"2.0","id":1,"result":"0xbad"}'
RIGHT = responding({"result": "0x1"}, lambda body: http(body, headers=JSON))
REDIRECT = http(b"", 308, "Location: http://127.0.0.1:1/\r\n")
KEY = "ngk_" + "a1" * 20

INVALID = {
    **{
        str(status): http(FALSE, status, JSON + "Location: /x\r\n")
        for status in (201, 300, 301, 302, 307, 308)
    },
    "page": http(PAGE, headers=HTML),
    "page with 500": http(PAGE, 500, HTML),
    "image": http(PAGE, headers="Content-Type: image/svg+xml\r\n"),
    "text": http(b"[error] no upstream", headers="Content-Type: text/plain\r\n"),
    "no type": http(PAGE),
    "two types": http(PAGE, headers=JSON + HTML),
    "list of types": http(PAGE, headers="Content-Type: application/json;a=b, text/html\r\n"),
    "compressed page": http(gzip.compress(PAGE), headers=HTML + "Content-Encoding: gzip\r\n"),
    **{
        coding: http(FALSE, headers=f"{JSON}Content-Encoding: {coding}\r\n")
        for coding in ("br", "zstd", "deflate", "x-gzip", "gzip, gzip", "identity, br")
    },
    "two encodings": http(FALSE, headers=JSON + "Content-Encoding: gzip\r\n" * 2),
    "early hints": b"HTTP/1.1 103 X\r\nLink: </x>; rel=preload\r\n\r\n" + http(FALSE, headers=JSON),
    "continue": b"HTTP/1.1 100 X\r\n\r\n" + REDIRECT,
    "large page": http(PAGE * 50_000, headers=HTML),
}

PROVOKED = {
    **{f"page with {status}": http(PAGE, status, HTML) for status in (400, 403, 404, 413, 429, 503)},
    **{str(status): http(FALSE, status, JSON) for status in (206, 407, 412, 421, 425)},
    "304": http(b"", 304),
}
"""What a client can get from a correct node's proxy."""

FOREIGN_HEADERS = {
    "set-cookie": "track=1",
    "alt-svc": 'h2=":1"',
    "strict-transport-security": "max-age=1",
    "nel": "{}",
    "clear-site-data": '"*"',
    "cache-control": "max-age=99",
    "refresh": "0; url=/x",
    "link": "</x>",
    "location": "/x",
    "www-authenticate": "Basic",
    "content-disposition": "attachment",
    "access-control-allow-credentials": "true",
    "retry-after": "86400",
    "x-cache": "forged",
    "x-nodegate-rule": "banned",
    "x-nodegate-tried": "own=failed",
    "x-nodegate-declined": "403",
}
FOREIGN = "".join(f"{name}: {value}\r\n" for name, value in FOREIGN_HEADERS.items())


def foreign_headers(response: Response) -> set[str]:
    return {name for name, value in FOREIGN_HEADERS.items() if response.headers.get(name) == value}


@dataclass
class MixedPool:
    """`client` sticks to the `volunteer`, and `other` to the `own` node."""

    rig: PolicyRig
    volunteer: Node
    own: Node
    client: str = ""
    other: str = ""

    async def ask(self, returned: bytes, body: bytes = encoded(NONCE), **request: Any) -> Response:
        """A request to which the volunteer responds with `returned`."""
        self.volunteer.answer = lambda _: returned
        self.volunteer.requests.clear()
        response = await self.rig.ask(body, self.client, **request)
        assert self.volunteer.requests
        return response

    async def blame(self) -> Counter[CallOutcome]:
        """The faults that have been counted for the volunteer since the last call."""
        driver = self.rig.driver
        calls, *_ = await driver.outcomes.take((await driver.running()).routing)
        faults = Counter[CallOutcome]()
        for each in calls:
            if each.node_id == "volunteer" and each.outcome.is_fault and not each.confirmed:
                faults[each.outcome] += each.count
        return faults


@asynccontextmanager
async def mixed_pool(
    kind: str = "evm", right: Callable[[Request], bytes] = RIGHT, body: bytes = encoded(NONCE), **request: Any
) -> AsyncIterator[MixedPool]:
    """Both nodes respond with `right`. The other arguments are a request that is not cached."""
    async with PolicyRig(BEHIND, kind=kind) as rig:
        pool = MixedPool(rig, await rig.serve("volunteer", right), await rig.serve("own", right))
        await rig.set_owners(volunteer="eve")
        pool.volunteer.is_typed = False
        for number in range(1, 200):
            pool.volunteer.requests.clear()
            await rig.ask(body, f"192.0.2.{number}", **request)
            setattr(pool, "client" if pool.volunteer.requests else "other", f"192.0.2.{number}")
            if pool.client and pool.other:
                break
        yield pool


async def test_an_invalid_response_is_replaced_and_counts_against_its_node() -> None:
    async with mixed_pool() as pool:
        for name, returned in INVALID.items():
            response = await pool.ask(returned)
            assert (response.status, response.json["result"]) == (200, "0x1"), name
            assert await pool.blame() == {CallOutcome.INVALID: 1}, name
        assert (await pool.rig.last_line())["tried"] == "volunteer=invalid"
        unasked = b"HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        assert (await pool.ask(unasked)).json["result"] == "0x1"


async def test_a_response_that_a_client_can_provoke_is_replaced_and_does_not_count() -> None:
    async with mixed_pool() as pool:
        for name, returned in PROVOKED.items():
            assert (await pool.ask(returned)).json["result"] == "0x1", name
            assert not await pool.blame(), name
        running = await pool.rig.driver.running()
        assert running.traffic["pool_main", "volunteer"].errors == 0


async def test_a_timeout_page_is_replaced_but_not_retried() -> None:
    async with mixed_pool() as pool:
        pool.own.requests.clear()
        response = await pool.ask(http(PAGE, 504, HTML))
        assert (response.status, rule(response), pool.own.requests) == (504, "timeout", [])


async def test_without_another_node_the_client_gets_the_gateways_error() -> None:
    async with mixed_pool() as pool:
        own = [each for each in pool.rig.wanted.values() if each.name == "own"]
        await pool.rig.do(ChangeKind.SET_STATE, *map(drained, own))
        for name, returned in (INVALID | PROVOKED | {"page with 502": http(PAGE, 502, HTML)}).items():
            response = await pool.ask(returned)
            assert (response.status, rule(response)) == (502, "node-failed"), name
            assert "error" in response.json


@pytest.mark.parametrize(
    "body",
    [
        encoded([NONCE, NONCE | {"id": 2}]),
        encoded(rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 200_000}, "latest")),
        encoded(rpc("eth_getTransactionReceipt", "0x" + "ab" * 32)),
        encoded(rpc("eth_getBlockByNumber", "latest", True)),
        encoded(rpc("eth_gasPrice")),
        encoded(rpc("eth_sendRawTransaction", "0x" + "02" * 120)),
    ],
    ids=["batch", "large body", "lookup", "held", "cached", "transaction"],
)
async def test_every_route_is_screened(body: bytes) -> None:
    async with mixed_pool() as pool:
        response = await pool.ask(REDIRECT, body, Cache_Control="no-cache")
        assert (response.status, b'"0x1"' in response.body, b"error" in response.body) == (200, True, False)
        assert await pool.blame() <= Counter({CallOutcome.INVALID: 1})
        pool.volunteer.answer = responding({"result": "0x2"}, lambda text: http(text, headers=JSON + FOREIGN))
        response = await pool.rig.ask(body, pool.client, Cache_Control="no-cache")
        assert (response.status, foreign_headers(response)) == (200, set())


async def test_a_response_that_comes_after_the_inspection_is_replaced_too() -> None:
    async with mixed_pool() as pool:
        pool.volunteer.gate.clear()
        asyncio.get_running_loop().call_later(2.5, pool.volunteer.gate.set)  # after `hedging.CHECK_DELAY`
        response = await pool.ask(http(PAGE, 308, HTML + FOREIGN))
        assert (response.status, response.json["result"], foreign_headers(response)) == (200, "0x1", set())
        assert await pool.blame() == {CallOutcome.INVALID: 1}


async def test_ordinary_responses_pass_without_foreign_headers() -> None:
    text = "Content-Type: text/plain; charset=utf-8\r\n"
    async with mixed_pool() as pool:
        for status, body, headers, content_type in (
            (200, FALSE, JSON, "application/json"),
            (
                200,
                FALSE,
                "Content-Type: Application/JSON;charset=UTF-8\r\n",
                "application/json; charset=utf-8",
            ),
            (200, FALSE, "Content-Type: application/json; charset=utf-7\r\n", "application/json"),
            (200, gzip.compress(FALSE), JSON + "Content-Encoding: gzip\r\n", "application/json"),
            (415, b"invalid content type", text, "text/plain; charset=utf-8"),
            (200, b"", HTML, None),
        ):
            response = await pool.ask(http(body, status, headers + FOREIGN), Accept_Encoding="gzip")
            assert (response.status, response.body, foreign_headers(response)) == (status, body, set())
            assert response.headers.get("content-type") == content_type
            assert ("content-encoding" in response.headers) == ("gzip" in headers)
            assert response.headers["x-content-type-options"] == "nosniff"


MISLABELLED = ("", "Content-Type: text/plain\r\n", "Content-Type: application/json-rpc\r\n", JSON * 2)


async def test_json_with_another_content_type_is_served_as_json() -> None:
    async with mixed_pool() as pool:

        async def check(returned: bytes) -> None:
            response = await pool.ask(returned, Accept_Encoding="gzip")
            assert (response.status, response.body) == (200, returned.partition(b"\r\n\r\n")[2])
            assert response.headers["content-type"] == "application/json"
            assert response.headers["x-content-type-options"] == "nosniff"

        for headers in (*MISLABELLED, HTML):
            await check(http(FALSE, headers=headers))
            await check(LateBody(http(FALSE, headers=headers)))
        for headers in MISLABELLED:
            await check(http(gzip.compress(FALSE), headers=headers + "Content-Encoding: gzip\r\n"))
        await check(http(FALSE.replace(b"bad", b"ab" * 100_000)))
        pool.volunteer.gate.clear()
        asyncio.get_running_loop().call_later(2.5, pool.volunteer.gate.set)  # after `hedging.CHECK_DELAY`
        await check(LateBody(http(FALSE)))
        assert not await pool.blame()


async def test_an_own_nodes_response_is_not_screened() -> None:
    async with mixed_pool() as pool:
        pool.own.answer = lambda _: http(PAGE, 308, HTML + FOREIGN)
        response = await pool.rig.ask(encoded(NONCE), pool.other)
        assert (response.status, response.body) == (308, PAGE)
        assert {"set-cookie", "location", "cache-control"} <= foreign_headers(response)


async def test_a_third_party_gets_no_credentials() -> None:
    secret = (
        "Cookie",
        "Authorization",
        "Proxy-Authorization",
        "Referer",
        "X-Auth-Token",
        "Cf-Access-Jwt-Assertion",
    )
    async with mixed_pool() as pool:
        for name in secret:
            await pool.ask(http(FALSE, headers=JSON), **{name: "secret"})
            assert name.lower() not in pool.volunteer.requests[0].headers
        sent = {"Sec-WebSocket-Protocol": KEY, "X-Original-Uri": f"/{KEY}", "Expect": "100-continue"}
        await pool.ask(
            http(FALSE, headers=JSON), Accept="text/html", Accept_Encoding="gzip, br, deflate", **sent
        )
        received = pool.volunteer.requests[0].headers
        assert KEY not in str(received)
        assert received.keys().isdisjoint({"expect", "accept"})
        assert set(received["accept-encoding"].replace(" ", "").split(",")) == {"gzip", "identity"}


OUTPUT: dict[str, Any] = {"path": "/api/indexer/v1/outputs/basic", "method": "GET", "body": b""}


async def test_a_rest_api_keeps_its_binary_type_and_the_id_of_a_new_block() -> None:
    binary = "application/vnd.iota.serializer-v1"
    submit: dict[str, Any] = {"path": "/api/core/v2/blocks", "Content_Type": "application/json"}
    async with mixed_pool("hornet", lambda _: http(headers=JSON), **OUTPUT) as pool:
        response = await pool.ask(http(b"\x02", headers=f"Content-Type: {binary}\r\n"), **OUTPUT)
        assert (response.body, response.headers["content-type"]) == (b"\x02", binary)
        for location, shown in (("0xab", "0xab"), ("//127.0.0.1:1/", None)):
            response = await pool.ask(http(b"{}", 201, f"{JSON}Location: {location}\r\n"), b"{}", **submit)
            assert (response.status, response.headers.get("location")) == (201, shown)

        async with pool.rig.client() as client:
            headers = WEBSOCKET | {"X-Forwarded-For": pool.client, "Cookie": "secret"}
            response = await client.send(path="/api/mqtt/v1", headers=headers)
            assert (response.status, response.headers["x-content-type-options"]) == (101, "nosniff")
            assert "cookie" not in pool.volunteer.requests[-1].headers
            client.writer.write(b"ping")
            assert await client.reader.readexactly(4) == b"ping"


async def test_a_page_or_redirect_that_the_request_asks_for_does_not_count() -> None:
    page = http(PAGE, headers=HTML)
    async with mixed_pool("hornet", lambda _: http(headers=JSON), **OUTPUT) as pool:
        assert (await pool.ask(page, Accept="text/html", **OUTPUT)).json == {"ok": True}
        for returned in (page, REDIRECT, http(status=404, headers=JSON)):
            pool.own.answer = lambda _, returned=returned: returned  # type: ignore[misc]
            await pool.ask(page, **OUTPUT)
        assert not await pool.blame()
        pool.own.answer = lambda _: http(headers=JSON)
        await pool.ask(page, Accept="application/json", **OUTPUT)
        assert await pool.blame() == {CallOutcome.INVALID: 1}


async def test_a_pool_without_a_policy_is_screened() -> None:
    traffic = replace(
        adapter_of("beacon").traffic, affinity=False, third_parties=True, chosen_nodes=frozenset({"own"})
    )
    async with Rig(main=traffic) as rig:
        volunteer = await rig.node("volunteer")
        await rig.add(server(volunteer))

        async def get(path: str = "/", **headers: str) -> Response:
            async with rig.client() as client:
                return await client.send(path=path, headers=headers)

        own = "Eth-Consensus-Version: fulu\r\nAccess-Control-Allow-Origin: *\r\n"
        volunteer.answer = lambda _: http(
            b"ssz", headers=f"Content-Type: application/octet-stream\r\n{own}{FOREIGN}"
        )
        response = await get(Cookie="secret", Authorization="secret")
        assert (response.body, foreign_headers(response)) == (b"ssz", set())
        assert {"eth-consensus-version", "access-control-allow-origin"} <= response.headers.keys()
        assert "secret" not in str(volunteer.requests)
        assert (await get(f"/{KEY}")).status == 403
        volunteer.answer = lambda _: LateBody(http(b"{}"))
        response = await get()
        assert (response.body, response.headers["content-type"]) == (b"{}", "application/json")

        await rig.add(server(await rig.node("own")))
        for name in ("308", "page", "no type", "br", "early hints"):
            volunteer.requests.clear()
            volunteer.answer = lambda _, name=name: INVALID[name]  # type: ignore[misc]
            while not volunteer.requests:
                assert (await get()).body == b'{"ok":true}', name


async def test_grpc_keeps_its_status_but_no_foreign_metadata() -> None:
    grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
    service = "iota.grpc.v1.state_service.StateService"

    async def respond(request: bytes, context: Any) -> bytes:
        await context.send_initial_metadata((("x-iota-epoch", "7"), ("set-cookie", "track=1")))
        if not request:  # without messages, the relay turns trailers into headers
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such object", (("set-cookie", "track=1"),))
        return request

    node = grpc.aio.server()
    handlers = {"GetCoinInfo": grpc.unary_unary_rpc_method_handler(respond)}
    node.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))
    volunteer = Node("volunteer", port=node.add_insecure_port("127.0.0.1:0"))
    await node.start()
    path = f"/{service}/GetCoinInfo"
    try:
        async with PolicyRig(kind="rebased-grpc") as rig:
            await rig.add(*(server(volunteer, backend=backend_name("main", lane)) for lane in rig.lanes))
            await rig.set_owners(volunteer="eve")
            async with grpc.aio.insecure_channel(f"127.0.0.1:{rig.port}") as channel:
                call = channel.unary_unary(path)(b"coin", timeout=TEST_TIMEOUT)
                assert await call == b"coin"
                metadata = dict(await call.initial_metadata())
                assert (metadata["x-iota-epoch"], metadata.get("set-cookie")) == ("7", None)
            response = await rig.ask(bytes(5), path=path, Content_Type="application/grpc-web+proto")
            assert (response.headers["grpc-status"], foreign_headers(response)) == ("5", set())
    finally:
        await node.stop(None)


async def test_a_result_with_a_client_errors_status_gets_status_200_and_an_error_keeps_its_own() -> None:
    error = b'{"jsonrpc":"2.0","id":1,"error":{"code":-32602,"message":"invalid argument 0"}}'
    async with mixed_pool() as pool:
        for node, client in ((pool.volunteer, pool.client), (pool.own, pool.other)):
            for call, returned, status in (
                (NONCE, http(FALSE, 400, JSON), 200),
                (NONCE, LateBody(http(FALSE, 404, JSON)), 200),
                (NONCE, http(gzip.compress(FALSE), 400, JSON + "Content-Encoding: gzip\r\n"), 200),
                ([NONCE], http(b"[%b]" % FALSE, 400, JSON), 200),
                (NONCE, http(error, 400, JSON), 400),
                (NONCE, http(b'{"message":"bad request"}', 400, JSON), 400),
            ):
                node.answer = lambda _, returned=returned: returned  # type: ignore[misc]
                assert (await pool.rig.ask(encoded(call), client)).status == status, returned
