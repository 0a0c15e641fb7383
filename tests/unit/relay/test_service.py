"""What clients with a WebSocket get from the whole service, in front of nodes whose chain grows and turns."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from nodegate.chains.evm.relay import follower
from nodegate.haproxy.contract.headers import (
    ANNOUNCED,
    CLIENT,
    CLIENT_NETWORK,
    CONNECTION,
    ID,
    NODE,
    POLICY_VERSION,
    POOL,
    ROUTE,
    SUBSCRIPTION_LIMIT,
    WORKER,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.server import Server
from support import remove_folder, until

OWN = {
    "eth_subscribe", "eth_unsubscribe",
    "eth_newFilter", "eth_newBlockFilter", "eth_getFilterChanges", "eth_getFilterLogs",
}  # fmt: skip
"""Calls that HAProxy hands to the service."""
CONTRACT = "0x" + "ab" * 20


class Site:
    """HAProxy and a node behind it, with the blocks of its `chain` by their names."""

    def __init__(self) -> None:
        self.paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
        self.server = Server(self.paths)
        self.chain = ["0a"]
        self.client: aiohttp.ClientSession
        self.announced: list[str] = []
        self.refusal: dict[str, Any] = {}  # the error that clients get for other calls

    def block(self, name: str) -> dict[str, Any]:
        place = int(name[0], 16)
        parent = next((each for each in self.chain if int(each[0], 16) == place - 1), "none")
        return {"hash": f"0x{name}", "parentHash": f"0x{parent}", "number": hex(place), "transactions": []}

    def answer(self, method: str, params: list[Any]) -> Any:
        if method == "eth_getBlockByNumber":
            height = int(params[0], 16) if params[0].startswith("0x") else len(self.chain) - 1
            return self.block(self.chain[height]) if height < len(self.chain) else None
        if method == "eth_getBlockByHash":
            return self.block(params[0][2:])
        if method == "eth_getLogs":
            return [{"address": CONTRACT, "topics": [], "blockHash": params[0].get("blockHash")}]
        return method

    async def reads(self, request: web.BaseRequest) -> web.StreamResponse:
        if ANNOUNCED in request.headers:
            self.announced.append(request.headers[ANNOUNCED].partition(" ")[0])
            return web.Response()
        if "upgrade" in request.headers:
            return web.Response(status=503)
        call = await request.json()
        result = self.answer(call["method"], call["params"])
        return web.json_response({"id": 1, "result": result}, headers={NODE: "n1"})

    async def calls(self, request: web.BaseRequest) -> web.StreamResponse:
        call = await request.json()
        if call["method"] not in OWN and self.refusal:
            return web.json_response({"jsonrpc": "2.0", "id": call["id"], "error": self.refusal})
        if call["method"] not in OWN:
            result = self.answer(call["method"], call["params"])
            return web.json_response({"jsonrpc": "2.0", "id": call["id"], "result": result})
        headers = {name: request.headers.get(name, "") for name in (CLIENT, ID, ROUTE, CONNECTION)}
        own = headers | {CLIENT_NETWORK: "me", POOL: "main", SUBSCRIPTION_LIMIT: "3"}
        async with self.client.post("http://service/", json=call, headers=own) as response:
            return web.Response(body=await response.read())

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Client]:
        headers = {
            CLIENT: "192.0.2.1",
            ID: "1",
            ROUTE: "main/0/evm",
            CLIENT_NETWORK: "me",
            POOL: "main",
            WORKER: "7",
            POLICY_VERSION: "a",
        }
        async with self.client.ws_connect("http://service/", headers=headers) as connection:
            yield Client(connection)


class Client:
    """A client that sends calls, and records the messages that it receives."""

    def __init__(self, connection: aiohttp.ClientWebSocketResponse) -> None:
        self.connection = connection
        self.news: list[dict[str, Any]] = []

    async def call(self, method: str, *params: Any) -> Any:
        await self.connection.send_json({"jsonrpc": "2.0", "id": 5, "method": method, "params": params})
        while "id" not in (answer := await self.connection.receive_json(timeout=60)):
            self.news.append(answer["params"])
        return answer.get("result", answer.get("error"))

    async def next(self) -> Any:
        if not self.news:
            self.news.append((await self.connection.receive_json(timeout=60))["params"])
        return self.news.pop(0)["result"]


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(follower, "POLL_INTERVAL", 0.02)
    site = Site()
    loop = asyncio.get_running_loop()
    paths = site.paths
    connector = aiohttp.UnixConnector(str(paths.subscriptions_socket))
    async with (
        await loop.create_unix_server(web.Server(site.reads), str(paths.reads_socket)),
        await loop.create_unix_server(web.Server(site.calls), str(paths.calls_socket)),
        await loop.create_unix_server(site.server.http, str(paths.subscriptions_socket)),
        aiohttp.ClientSession(connector=connector) as site.client,
    ):
        yield site
        await site.server.close()
    await remove_folder(paths.directory)


async def test_subscribers_receive_each_block_and_log_even_across_a_reorg(site: Site) -> None:
    async with site.connected() as client, site.connected() as other:
        heads = await client.call("eth_subscribe", "newHeads")
        logs = await other.call("eth_subscribe", "logs", {"address": CONTRACT})
        assert heads.startswith("0x")
        assert logs != heads
        site.chain += ["1a", "2a", "3a"]
        assert [(await client.next())["hash"] for _ in range(3)] == ["0x1a", "0x2a", "0x3a"]
        assert [(await other.next())["blockHash"] for _ in range(3)] == ["0x1a", "0x2a", "0x3a"]
        site.chain = ["0a", "1a", "2b", "3b", "4b"]
        assert [(await client.next())["hash"] for _ in range(3)] == ["0x2b", "0x3b", "0x4b"]
        turned = [await other.next() for _ in range(5)]
        assert [(each["blockHash"], each.get("removed", False)) for each in turned] == [
            ("0x3a", True),
            ("0x2a", True),
            ("0x2b", False),
            ("0x3b", False),
            ("0x4b", False),
        ]
        assert site.announced[-1] == "4"

        main = site.server.state()["pools"]["main"]
        assert (main["websockets"], main["subscriptions"], main["head"], main["node"]) == (
            2,
            {"newHeads": 1, "logs": 1},
            4,
            "n1",
        )
        (row,) = site.server.clients()
        assert (row["client"], row["websockets"]) == ("me", 2)
        assert await client.call("eth_unsubscribe", heads) is True
        assert (await client.call("eth_unsubscribe", heads))["message"] == "subscription not found"
    await until(lambda: site.server.clients() == [], what="nothing is left of them")


async def test_other_calls_go_to_nodes_and_a_client_has_so_many_subscriptions(site: Site) -> None:
    async with site.connected() as client:
        assert await client.call("eth_chainId") == "eth_chainId"
        found = [await client.call("eth_subscribe", "newHeads") for _ in range(4)]
        assert len({str(each) for each in found[:3]}) == 3
        assert "one client may have 3" in found[3]["message"]


async def test_a_filter_returns_the_changes_since_its_last_poll(site: Site) -> None:
    async with site.connected() as client:
        name = await client.call("eth_newBlockFilter")
        found = await client.call("eth_newFilter", {"address": CONTRACT})
        site.chain += ["1a", "2a"]

        async def changes(of: str, count: int) -> list[Any]:
            got: list[Any] = []

            async def enough() -> bool:
                got.extend(await client.call("eth_getFilterChanges", of))
                return len(got) >= count

            await until(enough)
            return got

        assert await changes(name, 2) == ["0x1a", "0x2a"]
        assert [each["blockHash"] for each in await changes(found, 2)] == ["0x1a", "0x2a"]
        assert await client.call("eth_getFilterChanges", name) == []


async def test_a_node_that_refuses_the_logs_of_a_filter_is_quoted_in_full(site: Site) -> None:
    async with site.connected() as client:
        found = await client.call("eth_newFilter", {"address": CONTRACT})
        assert await client.call("eth_getFilterLogs", found) == site.answer("eth_getLogs", [{}])
        site.refusal = {"code": -32005, "message": "too many results", "data": {"from": "0x1", "to": "0x2"}}
        assert await client.call("eth_getFilterLogs", found) == site.refusal
