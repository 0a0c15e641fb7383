"""An API key in any header reaches no node, whichever way the request takes."""

from __future__ import annotations

import base64
from urllib.parse import quote

import aiohttp
import pytest

from nodegate.policy.values import key_hash
from support.clients.keys import outcome
from support.dataplane.dataplane_support import WEBSOCKET
from support.dataplane.policy_rig import PolicyRig
from support.dataplane.rpc_nodes import NONCE, responding, rpc

pytestmark = pytest.mark.scenario

SECRET = "a-key-that-the-operator-made-up-2026"
STORED = "ngk_7Hq2LmX0aVt9RcYe4BnK1sWdZp8uFg3J"
POLICY = f'[keys.own]\nhash = "{key_hash(SECRET.encode())}"\n'
BODIES = (
    NONCE,
    rpc("eth_gasPrice"),
    [NONCE, rpc("admin_peers", call_id=2)],
    rpc("eth_estimateGas", {"data": "0x" + "00" * 20_000}),
)
"""Sent directly, through the cache, split by the relay, and as a large body."""


def copies_of(secret: str) -> dict[str, str]:
    encoded = "".join(f"%{byte:02x}" for byte in secret.encode())
    return {
        "referer": f"https://app.example/?rpc={quote(f'https://rpc.example/{encoded}', safe='')}",
        "x-original-uri": f"/rpc/{secret}",
        "x-envoy-original-path": f"/?apikey={encoded}",
        "cookie": f"theme=dark; token={secret}",
        "x-anything": secret,
    }


@pytest.mark.parametrize(("path", "secret"), [(f"/{SECRET}", SECRET), ("/", STORED)], ids=["used", "unused"])
async def test_headers_with_a_key_are_redacted_and_others_are_unchanged(path: str, secret: str) -> None:
    copies = copies_of(secret)
    async with (
        PolicyRig(POLICY, kind="evm") as rig,
        aiohttp.ClientSession(
            f"http://127.0.0.1:{rig.port}", headers={**copies, "x-app": "a%20b_c"}
        ) as session,
    ):
        node = await rig.serve(answer=responding(lambda _: {"result": "0x1"}))
        for body in BODIES:
            assert await outcome(session, path, body) == ""
        async with session.ws_connect(path) as websocket:
            await websocket.send_json(NONCE)
            assert "result" in await websocket.receive_json()
        assert len(node.requests) == len(BODIES) + 1
        for request in node.requests:
            assert {request.headers[name] for name in copies} == {"redacted"}
            assert request.headers["x-app"] == "a%20b_c"
        assert secret not in repr(node.requests)


async def test_a_websocket_that_goes_to_a_node_carries_no_key() -> None:
    login = base64.b64encode(f"me:{SECRET}".encode()).decode()
    copies = {
        "sec-websocket-protocol": f"mqtt, {SECRET}",
        "x-original-authorization": f"Basic {login}",
        "Host": f"{SECRET}.rpc.example",
    }
    async with PolicyRig(POLICY, kind="hornet") as rig, rig.client() as connection:
        node = await rig.serve()
        headers = {**WEBSOCKET, **copies, "Authorization": f"Basic {login}"}
        assert (await connection.send("GET", "/api/mqtt/v1", b"", headers)).status == 101
        assert node.requests[0].headers["sec-websocket-protocol"] == "redacted"
        assert SECRET not in repr(node.requests)
        assert login not in repr(node.requests)


async def test_a_page_whose_origin_looks_like_a_key_does_not_become_a_local_client() -> None:
    async with (
        PolicyRig("[methods.eth_gasPrice]\nrestricted = true\n", kind="evm") as rig,
        aiohttp.ClientSession(f"http://127.0.0.1:{rig.port}") as session,
    ):
        await rig.serve()
        async with session.ws_connect("/", origin=f"https://{STORED}.example") as websocket:
            await websocket.send_json(rpc("eth_gasPrice"))
            assert "method-restricted" in (await websocket.receive_json())["error"]["message"]
