"""EVM nodes that differ from Ethereum's: with their API at a path, and with subscription types of their own."""

from __future__ import annotations

from contextlib import suppress
from typing import Self

import aiohttp
import pytest
from aiohttp import web

from support import TEST_TIMEOUT, free_port
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario

RPC = "/ext/bc/C/rpc"
SOCKET = "/ext/bc/C/ws"
JSON = {"Content-Type": "application/json"}
CHAIN_ID = {"jsonrpc": "2.0", "id": 1, "method": "eth_chainId", "params": []}
POLICY = 'kind = "evm"\n[methods.eth_subscribe.args]\n0.one_of = ["newHeads", "newFlashblocks"]\n'


class Avalanche:
    """A simulated node behind AvalancheGo's paths, after `prefix`. It records requests for other paths in `stray`,
    and sends its id to subscribers of `flashblocks`."""

    kind = "evm"

    def __init__(self, name: str, chain_url: str, prefix: str = "") -> None:
        self.id = name
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}{prefix}{RPC}"
        self.stray: list[str] = []
        self.flashblocks: web.WebSocketResponse | None = None
        self._chain_url = chain_url
        app = web.Application()
        app.router.add_post(prefix + RPC, self._call)
        app.router.add_get(prefix + SOCKET, self._socket)
        app.router.add_route("*", "/{path:.*}", self._other)
        self._runner = web.AppRunner(app, shutdown_timeout=1)

    async def __aenter__(self) -> Self:
        self._client = aiohttp.ClientSession()
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()
        await self._client.close()

    async def _call(self, request: web.Request) -> web.Response:
        async with self._client.post(self._chain_url, data=await request.read(), headers=JSON) as response:
            return web.Response(status=response.status, body=await response.read(), headers=JSON)

    async def _socket(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        with suppress(ConnectionError):
            async for message in socket:
                call = message.json()
                await socket.send_json({"jsonrpc": "2.0", "id": call["id"], "result": "0x1"})
                if call["params"] == ["newFlashblocks"]:
                    self.flashblocks = socket
                    params = {"subscription": "0x1", "result": self.id}
                    await socket.send_json({"jsonrpc": "2.0", "method": "eth_subscription", "params": params})
        return socket

    async def _other(self, request: web.Request) -> web.Response:
        self.stray.append(request.path)
        return web.Response(status=404)


async def subscribe(socket: aiohttp.ClientWebSocketResponse, name: str) -> dict[str, object]:
    await socket.send_json({"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": [name]})
    return await socket.receive_json(timeout=TEST_TIMEOUT)


async def test_clients_can_use_the_nodes_paths_and_their_own_subscription_types() -> None:
    async with quick_lab() as lab:
        (chain,) = await lab.start(1, "evm")
        async with (
            Avalanche("direct", chain.url) as direct,
            Avalanche("proxied", chain.url, prefix="/avax") as proxied,
            Gateway([direct, proxied], policy=POLICY) as gateway,
            aiohttp.ClientSession() as client,
        ):
            await gateway.until_serving(direct.id, proxied.id)
            for path in ("/", RPC, f"{RPC}/"):
                async with client.post(gateway.url + path, json=CHAIN_ID) as response:
                    assert "result" in await response.json(), path
            for path in ("/ext/admin", "/ext/bc/X/rpc", "/ext/bc/C/admin", f"{RPC}/admin"):
                async with client.post(gateway.url + path, json=CHAIN_ID) as response:
                    assert "path-unknown" in await response.text(), path

            for node, other in ((direct, proxied), (proxied, direct)):
                await gateway.intend(node.id, "serve")
                await gateway.until_serving(node.id)
                await gateway.intend(other.id, "drain")
                await gateway.until_node(other.id, lambda row: row["serving"] is False, "is drained")
                async with client.ws_connect(gateway.url + SOCKET) as socket:
                    assert "error" in await subscribe(socket, "pendingLogs")
                    confirmation = await subscribe(socket, "newFlashblocks")
                    notification = await socket.receive_json(timeout=TEST_TIMEOUT)
                    assert notification["params"] == {
                        "subscription": confirmation["result"],
                        "result": node.id,
                    }

                    assert node.flashblocks is not None
                    await node.flashblocks.close()
                    closing = await socket.receive(timeout=TEST_TIMEOUT)
                    assert closing.data == aiohttp.WSCloseCode.INTERNAL_ERROR
            assert direct.stray == proxied.stray == []
