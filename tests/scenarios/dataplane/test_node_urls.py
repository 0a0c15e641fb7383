"""Nodes with a query in their URL, a separate WebSocket endpoint, or labels."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
from aiohttp import ClientSession, web

from support import TEST_TIMEOUT, until
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, ROUND_ROBIN, Gateway, poll, quick_lab

pytestmark = pytest.mark.scenario

SECRET = "Ab3dEf6hIj9kLm2nOp5q"


@asynccontextmanager
async def listening(handler, host="127.0.0.1", port=0):
    runner = web.ServerRunner(web.Server(handler, access_log=None), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, host, port).start()
        yield "{}:{}".format(*runner.addresses[0])
    finally:
        await runner.cleanup()


class Endpoints:
    """The HTTP and the WebSocket endpoint of a simulated node, which record their request targets."""

    def __init__(self, session, node):
        self.targets = set()
        self.socket_targets = set()
        self._session = session
        self._node = node

    async def http(self, request):
        if request.method != "POST":
            return web.Response(status=405)
        self.targets.add(request.raw_path)
        return web.json_response(await self._forward(await request.json()))

    async def websocket(self, request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self.socket_targets.add((request.host, request.raw_path))
        async for message in socket:
            call = message.json()
            if call["method"] == "eth_subscribe":
                await socket.send_json({"jsonrpc": "2.0", "id": call["id"], "result": hex(call["id"])})
            else:
                await socket.send_json(await self._forward(call))
        return socket

    async def _forward(self, call):
        async with self._session.post(self._node.url, json=call) as response:
            return await response.json()


@asynccontextmanager
async def endpoints():
    async with quick_lab() as lab, ClientSession() as session:
        yield Endpoints(session, (await lab.start(1, "evm"))[0]), session


async def subscribe_to_syncing(gateway, session):
    """Wait until the gateway offers the one topic that needs a node's WebSocket."""
    async with session.ws_connect(gateway.url) as socket:

        async def subscribed():
            await socket.send_json(
                {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": ["syncing"]}
            )
            return "result" in await socket.receive_json(timeout=TEST_TIMEOUT)

        await until(subscribed, what="the gateway subscribes at the node")


async def test_a_provider_gets_its_query_and_its_websocket_url_and_the_key_stays_hidden():
    async with (
        endpoints() as (node, session),
        listening(node.http) as http,
        listening(node.websocket, "127.0.0.2") as socket,
        Gateway() as gateway,
    ):
        added = await gateway.cli(
            "nodes",
            "add",
            f"http://{http}/rpc?network=eth&dkey={SECRET}",
            "--id",
            "paid",
            "--wait",
            "-o",
            f"websocket_url=ws://{socket}/ws?dkey={SECRET}",
        )
        assert added.code == 0, added.err
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_gasPrice", "params": []}
        async with session.post(gateway.url, json=call) as response:
            assert "result" in await response.json()
        await subscribe_to_syncing(gateway, session)
        assert node.targets == {f"/rpc?network=eth&dkey={SECRET}"}
        assert node.socket_targets == {(socket, f"/ws?dkey={SECRET}")}
        shown = (await gateway.cli("nodes", "show", "paid", "--json")).out
        assert "?network=eth&dkey={key}" in shown
        assert SECRET not in shown + gateway.log


async def test_geths_websocket_port_is_detected():
    # These two ports are fixed by geth, so the address is the test's own.
    host = "127." + ".".join(str(random.SystemRandom().randint(2, 250)) for _ in range(3))
    async with (
        endpoints() as (node, session),
        listening(node.http, host, 8545),
        listening(node.websocket, host, 8546),
        Gateway(
            toml=QUICK + f'[[nodes]]\nid = "geth"\nkind = "evm"\nurl = "http://{host}:8545"\n'
        ) as gateway,
    ):
        await gateway.until_serving("geth")
        await subscribe_to_syncing(gateway, session)
        assert f"{host}:8546" in (await gateway.cli("nodes", "show", "geth")).out


async def test_labels_filter_nodes_and_reach_the_table_and_the_metrics():
    async with quick_lab() as lab, Gateway() as gateway:
        for name, node in zip(("eu", "us"), await lab.start(2, "evm"), strict=True):
            labels = ("-l", f"region={name}", "-l", "rack=4")
            await gateway.cli("nodes", "add", node.url, "--id", name, "--kind", "evm", *labels)
        await gateway.cli("nodes", "set", "eu", "-l", "rack=", "-l", "owner=[red]Ann")
        rows = (await gateway.cli("nodes", "list", "-l", "region=eu", "--json")).json["nodes"]
        assert [(row["id"], row["labels"]) for row in rows] == [("eu", {"owner": "[red]Ann", "region": "eu"})]
        assert "owner=[red]Ann, region=eu" in (await gateway.cli("nodes", "list")).out
        sample = 'nodegate_node_labels{label_rack="4",label_region="us",node="us",pool="main"} 1.0'

        async def is_exported() -> bool:
            return sample in await gateway.metrics()

        await poll(is_exported, what="the labels are in the metrics")


EVM_PROXIES = [
    ("/rpc/", ("/rpc/",)),
    ("/rpc/", ("/rpc/", "/rpc")),
    ("/rpc/", ("/rpc",)),
    (f"/{SECRET}/?chain=1", (f"/{SECRET}/",)),
]


@pytest.mark.parametrize(
    ("kind", "proxies", "route"),
    [
        ("evm", EVM_PROXIES, ""),
        ("rebased", [("/rpc/", ("/rpc/",))], ""),
        ("hornet", [("/node/", ("/node",))], "/api/core/v2/info"),
    ],
    ids=["evm", "rebased", "REST"],
)
async def test_a_final_slash_is_kept_unless_the_node_responds_only_without_it(kind, proxies, route):
    """Each proxy has the path that the operator gives, and those at which it has a node's API. Clients' calls must use the first
    of these."""
    method = "eth_blockNumber" if kind == "evm" else "iota_getLatestCheckpointSequenceNumber"
    call = None if route else rpc(method)
    expected = {(index, served[0] + route) for index, (_, served) in enumerate(proxies)}
    paths = set()

    async def proxy(index, node, served, request):
        if "X-Client" in request.headers:
            paths.add((index, request.path))
        if not route and request.path not in served:
            return web.Response(status=301, headers={"Location": served[0]})
        url = node.url + (request.path.removeprefix(served[0]) if route else "")
        body = await request.json() if request.can_read_body else None
        async with session.request(request.method, url, json=body) as reply:
            return web.json_response(text=await reply.text(), status=reply.status)

    async def call_all():
        paths.clear()
        headers = {"X-Client": "1", "Cache-Control": "no-cache"}
        verb = "GET" if route else "POST"

        async def has_reached_all():
            async with session.request(verb, gateway.url + route, json=call, headers=headers) as reply:
                assert reply.status == 200
            assert paths <= expected
            return paths == expected

        await until(has_reached_all, what="each proxy has had a call")

    async with quick_lab() as lab, ClientSession() as session, AsyncExitStack() as stack:
        gateway = await stack.enter_async_context(Gateway(toml=ROUND_ROBIN))
        for index, (given, served) in enumerate(proxies):
            handler = partial(proxy, index, await lab.add(kind), served)
            address = await stack.enter_async_context(listening(handler))
            added = await gateway.cli("nodes", "add", f"http://{address}{given}", "--id", f"proxied-{index}")
            assert added.code == 0, added
        await gateway.until_serving(*await gateway.nodes())
        await call_all()
        await gateway.terminate()
        await gateway.start(ready=False)
        while await gateway.readyz() != 200:
            await call_all()
            await asyncio.sleep(0.05)
        await call_all()


@pytest.mark.parametrize("served", ["/ws/", "/ws"])
async def test_a_websocket_url_keeps_its_final_slash_unless_that_fails(served):
    async def proxy(request):
        return await endpoints.websocket(request) if request.path == served else web.Response(status=404)

    async with quick_lab() as lab, ClientSession() as session, listening(proxy) as address:
        node = await lab.add("evm")
        endpoints = Endpoints(session, node)
        async with Gateway(toml=QUICK + 'policy = "off"\n') as gateway:
            options = {"websocket_url": f"ws://{address}/ws/"}
            await gateway.api(
                "POST", "/api/v1/nodes", {"id": "a", "kind": "evm", "url": node.url, "options": options}
            )
            await gateway.until_serving("a")
            endpoints.socket_targets.clear()
            async with session.ws_connect(gateway.url):
                await until(lambda: endpoints.socket_targets)
            assert {path for _, path in endpoints.socket_targets} == {served}
