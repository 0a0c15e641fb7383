"""Calls in WebSockets reach the nodes as over HTTP: validated, once each, and with readable responses."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import ClientSession, ClientWebSocketResponse, web

from support import TEST_TIMEOUT
from support.gateway import QUICK, Gateway, declared, quick_lab
from support.nodes.anvil import SENDER, Anvil, needs_anvil

pytestmark = pytest.mark.scenario

UNKNOWN_BLOCK = hex(2**40)


class Front:
    """A proxy in front of a node. It packs answers when asked, and gives whoever has none a cookie."""

    id = "front"
    kind = "evm"

    def __init__(self, session: ClientSession, node: str) -> None:
        self.url = ""
        self.calls: Counter[str] = Counter()
        """By method, those of batches too."""
        self.cookies: set[str] = set()
        """What came back."""
        self._session = session
        self._node = node

    async def answer(self, request: web.BaseRequest) -> web.Response:
        if request.method != "POST":
            return web.Response(status=405)
        body = await request.read()
        calls = json.loads(body)
        self.calls.update(call["method"] for call in (calls if isinstance(calls, list) else [calls]))
        self.cookies.update(request.headers.getall("cookie", ()))
        async with self._session.post(self._node, json=calls) as answer:
            response = web.Response(body=await answer.read(), content_type="application/json")
        response.enable_compression()
        response.headers["Set-Cookie"] = "whose=somebody"
        return response


@asynccontextmanager
async def fronted(url: str = "", keys: str = "") -> AsyncIterator[tuple[Front, Gateway, ClientSession]]:
    """A gateway whose node, declared with further `keys`, is a proxy without WebSockets in front of `url` or a simulated node."""
    async with quick_lab() as lab, ClientSession() as session:
        front = Front(session, url or (await lab.start(1, "evm"))[0].url)
        server = await asyncio.get_running_loop().create_server(
            web.Server(front.answer, access_log=None), "127.0.0.1", 0
        )
        front.url = "http://127.0.0.1:{1}".format(*server.sockets[0].getsockname())
        toml = QUICK + 'checks = "forks"\n'  # spot checks would count as calls
        async with server, Gateway(toml=toml + declared([front]) + keys) as gateway:
            await gateway.until_serving(front.id)
            yield front, gateway, session


def call(method: str, *params: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": method, "method": method, "params": params}


async def ask(socket: ClientWebSocketResponse, document: object) -> Any:
    """The response; notifications that come before it are dropped."""
    await socket.send_json(document)
    while "method" in (answer := await socket.receive_json()):
        pass
    return answer


async def test_responses_are_readable_and_cookies_are_not_shared_between_clients() -> None:
    async with fronted() as (front, gateway, session):
        for _ in range(2):
            async with session.ws_connect(gateway.url) as socket:
                assert "result" in await ask(socket, call("eth_subscribe", "newHeads"))
                answer = await ask(socket, call("eth_getTransactionReceipt", "0x" + "0" * 64))
                assert answer == {"jsonrpc": "2.0", "id": "eth_getTransactionReceipt", "result": None}
        assert front.calls["eth_getTransactionReceipt"] == 2
        assert not front.cookies


async def test_calls_of_any_size_are_validated_and_reach_a_node_once() -> None:
    async with fronted() as (front, gateway, session), session.ws_connect(gateway.url) as socket:
        assert "result" in await ask(socket, call("eth_subscribe", "newHeads"))
        unknown = call("eth_getBlockByNumber", UNKNOWN_BLOCK, False)
        for method in ("admin_peers", "eth_sendRawTransaction"):
            first, second = await ask(socket, [unknown, call(method, "0x00")])
            assert first["result"] is None
            assert ("error" in second) == (method == "admin_peers")
        assert front.calls["admin_peers"] == 0
        assert front.calls["eth_sendRawTransaction"] == 1

        # These are longer than HAProxy's buffers.
        transaction = call("eth_sendRawTransaction", "0x" + "00" * 500_000)
        assert "result" in await ask(socket, transaction)
        async with session.post(gateway.url, json=transaction) as response:
            assert "result" in await response.json()
        assert front.calls["eth_sendRawTransaction"] == 3
        batch = [call("eth_getTransactionCount", "0x" + "ab" * 20, "latest")] * 999
        async with session.post(gateway.url, json=[*batch, call("admin_peers")]) as response:
            answers = await response.json()
        assert ["error" in answer for answer in answers] == [False] * 999 + [True]
        assert front.calls["admin_peers"] == 0


@needs_anvil
@pytest.mark.parametrize(
    "keys",
    [
        "",
        "options.websocket_port = {}\n",
        'options.websocket_port = {}\nheaders.X-Chain = "test"\n',
    ],
    ids=["polled", "websocket_port", "rewritten"],
)
async def test_pending_transactions_come_from_a_node_whose_http_port_takes_no_websocket(keys: str) -> None:
    async with (
        Anvil("anvil") as anvil,
        fronted(anvil.url, keys.format(anvil.port)) as (front, gateway, session),
        session.ws_connect(gateway.url) as socket,
    ):
        name = (await ask(socket, call("eth_newPendingTransactionFilter")))["result"]
        assert "result" in await ask(socket, call("eth_subscribe", "newPendingTransactions"))
        transaction = call("eth_sendTransaction", {"from": SENDER, "to": SENDER})
        async with session.post(anvil.url, json=transaction) as response:
            sent = (await response.json())["result"]
        assert (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["result"] == sent
        assert (await ask(socket, call("eth_getFilterChanges", name)))["result"] == [sent]
        assert bool(front.calls["eth_newPendingTransactionFilter"]) == (not keys)
