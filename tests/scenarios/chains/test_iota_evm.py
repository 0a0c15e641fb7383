"""IOTA EVM as its users type it: the path of wasp's API in clients' URLs and in those of nodes, and no setting for it."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Self

import aiohttp
import pytest
from aiohttp import web

from support import free_port
from support.clients.programs import output_of
from support.gateway import STEADY, Gateway
from support.nodes.anvil import CHAIN_ID, Anvil, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

API = "/v1/chain/evm"
BLOCK = {"jsonrpc": "2.0", "id": 1, "method": "eth_chainId", "params": []}
OPEN = 'kind = "evm"\n[head]\nwebsocket = true\n'


@dataclass(frozen=True)
class Named:
    """A node by another of its names."""

    id: str
    url: str
    kind: str = "evm"


class Wasp:
    """wasp's HTTP server with an anvil as its chain: the API at its path, WebSockets beside it, `/health` at the root, and
    nothing else. Use it as an async context manager."""

    kind = "evm"
    has_own_chain = True

    def __init__(self, name: str) -> None:
        self.id = name
        self.behind = 0
        self._chain = Anvil(f"{name}-chain")
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}{API}"
        app = web.Application()
        app.add_routes(
            [web.post(API, self._call), web.get(f"{API}/ws", self._socket), web.get("/health", self._health)]
        )
        self._runner = web.AppRunner(app)

    async def __aenter__(self) -> Self:
        await self._chain.__aenter__()
        self._client = aiohttp.ClientSession()
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()
        await self._client.close()
        await self._chain.__aexit__()

    async def _call(self, request: web.Request) -> web.Response:
        headers = {"Content-Type": "application/json"}
        async with self._client.post(self._chain.url, data=await request.read(), headers=headers) as answer:
            return web.Response(status=answer.status, body=await answer.read(), headers=headers)

    async def _socket(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        async with self._client.ws_connect(self._chain.url) as chain:
            async for message in socket:
                await chain.send_str(message.data)
                await socket.send_str((await chain.receive()).data)
        return socket

    async def _health(self, request: web.Request) -> web.Response:
        if self.behind:
            return web.Response(status=500, text=f"chain unsync with {self.behind} diff")
        return web.Response()


@pytest.mark.parametrize("program", ["ethers6.mjs", "viem.mjs"])
async def test_a_library_finds_common_nodes_at_the_path_of_iota_evm(program: str) -> None:
    async with Anvil("one") as one:
        two = Named("two", one.url.replace("127.0.0.1", "localhost"))  # the same chain
        async with Gateway([one, two], toml=STEADY) as gateway:
            await gateway.until_serving(one.id, two.id)
            output = await output_of(program, gateway.url + API)
    assert (output["chain"], output["paid"], output["returned"]) == (CHAIN_ID, 1, 42)
    assert output["events"]
    assert output["batch"] == {"paid": 1, "reads": 50}


async def test_a_node_is_added_by_its_public_url_and_evaluated_by_its_own_health_route() -> None:
    async with Wasp("wasp") as node, Gateway(policy=OPEN) as gateway:
        # The address for WebSockets means the same node.
        added = await gateway.cli("nodes", "add", f"{node.url}/ws", "--kind", "evm", "--id", node.id)
        assert added.code == 0, added.err
        await gateway.until_serving(node.id)
        async with aiohttp.ClientSession() as client:
            for path in ("", "/", API):
                async with client.post(gateway.url + path, json=BLOCK) as answer:
                    assert answer.status == 200, path
                    assert (await answer.json())["result"] == hex(CHAIN_ID)
            for path in ("/", API, f"{API}/ws"):
                async with client.ws_connect(gateway.url + path) as socket:
                    await socket.send_json(BLOCK)
                    assert (await asyncio.wait_for(socket.receive_json(), 30))["result"] == hex(CHAIN_ID)
        node.behind = 5
        await gateway.until_node(
            node.id,
            lambda row: row["status"] == "down" and "chain unsync with 5 diff" in row["reasons"][0],
            "is down for what it says itself",
        )
