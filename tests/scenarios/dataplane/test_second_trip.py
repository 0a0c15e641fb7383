"""From HAProxy 3.3 on, nodes get their Host header on a second trip. Clients and nodes must not see a difference.

Each test therefore runs on the bundled HAProxy too, which connects directly."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import socket
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path

import aiohttp
import grpc
import pytest
from aiohttp import web

from nodegate.base.net.addresses import split_host_port
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.lab.server import NodeServer
from support import free_port, new_address, until
from support.dataplane.dataplane_support import WEBSOCKET, CutOff, Node, http
from support.dataplane.haproxies import haproxy
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, quick_lab
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

on_both = pytest.mark.parametrize("version", ["wheel", "debian-experimental"])

MARK = "0x" + "5a" * 40
"""Occurs only in the tests' own requests, and not in probes."""


CALLS = {
    "transaction": rpc("eth_sendRawTransaction", MARK),
    "write": rpc("eth_sendRawTransactionSync", MARK),
    "batch": [rpc("eth_sendRawTransaction", MARK), rpc("eth_sendRawTransaction", MARK + "00", call_id=2)],
    "large write": rpc("eth_sendRawTransactionSync", MARK + "00" * 100_000),
}


_numbers = count()


def new_call(name: str) -> object:
    """One of `CALLS`, or a read that the head cache has not seen in an earlier case."""
    if name == "read":
        return rpc("eth_call", {"to": f"0x{next(_numbers):040x}", "data": MARK}, "latest")
    return CALLS[name]


def new_name() -> str:
    return f"n{next(_numbers)}"


class Front:
    """A proxy in front of a lab node, which responds to the tests' calls itself and records the Host header of each."""

    def __init__(self, node_url: str, session: aiohttp.ClientSession) -> None:
        self.name = new_name()
        self.port = free_port()
        self.hosts: list[str] = []
        self.status = 200
        self._node_url = node_url
        self._session = session
        app = web.Application(client_max_size=2**22)
        app.router.add_route("*", "/{path:.*}", self._respond)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)

    async def start(self) -> None:
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _respond(self, request: web.Request) -> web.Response:
        body = await request.read()
        if MARK.encode() not in body:
            headers = {"Content-Type": "application/json"}
            async with self._session.post(self._node_url, data=body, headers=headers) as response:
                return web.Response(body=await response.read(), headers=headers)
        asked = json.loads(body)
        calls = asked if isinstance(asked, list) else [asked]
        self.hosts += [request.headers["Host"]] * len(calls)
        results = [{"jsonrpc": "2.0", "id": call["id"], "result": "0x" + "ab" * 32} for call in calls]
        return web.json_response(results if isinstance(asked, list) else results[0], status=self.status)


def config(program: Path, kind: str, pool: str = "") -> str:
    return (
        f'[gateway]\nhaproxy = "{program}"\n[probe]\ninterval = 0.25\n[pools.main]\nkind = "{kind}"\n{pool}\n'
    )


async def register(gateway: Gateway, kind: str, ports: Mapping[str, int]) -> None:
    """Add nodes by name. The last one is a backup, so that requests try the others first."""
    *primaries, backup = ports
    for name, port in ports.items():
        record = {"id": name, "kind": kind, "url": f"http://localhost:{port}", "pool": "main"}
        await gateway.api("POST", "/api/v1/nodes", record | {"tier": 2 if name == backup else 1})
    await gateway.until_serving(*primaries)
    await gateway.until_node(backup, lambda row: row["status"] == "up", "is up")

    def is_complete() -> bool:
        text = (gateway.state / "haproxy" / "haproxy.cfg").read_text()
        return all(re.search(rf"\n    server .*\b{name}\b", text) for name in ports)

    await until(is_complete, what="HAProxy has all nodes")


@asynccontextmanager
async def serving(gateway: Gateway, kind: str, nodes: Sequence[Front | Node]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for node in nodes:
            await node.start()
            stack.push_async_callback(node.stop)
        await register(gateway, kind, {node.name: node.port for node in nodes})
        yield


@dataclass
class Gateways:
    """The file's gateways, which start when a case first needs their settings. Each case gets three new nodes."""

    node: NodeServer
    session: aiohttp.ClientSession
    stack: AsyncExitStack
    running: dict[str, Gateway] = field(default_factory=dict)

    def fronts(self) -> list[Front]:
        return [Front(self.node.url, self.session) for _ in range(3)]

    @asynccontextmanager
    async def evm_pool(self, version: str, pool: str = "") -> AsyncIterator[tuple[Gateway, list[Front]]]:
        fronts = self.fronts()
        async with (
            self._lent(config(haproxy(version), "evm", pool)) as gateway,
            serving(gateway, "evm", fronts),
        ):
            yield gateway, fronts

    @asynccontextmanager
    async def http_pool(self, version: str) -> AsyncIterator[tuple[Gateway, list[Node]]]:
        nodes = [Node(new_name()) for _ in range(3)]
        async with self._lent(config(haproxy(version), "http")) as gateway, serving(gateway, "http", nodes):
            yield gateway, nodes

    @asynccontextmanager
    async def _lent(self, toml: str) -> AsyncIterator[Gateway]:
        if toml not in self.running:
            self.running[toml] = await self.stack.enter_async_context(Gateway(toml=toml))
        gateway = self.running[toml]
        try:
            yield gateway
        finally:
            paths = [f"/api/v1/nodes/{name}?now=true&wait=60" for name in await gateway.nodes()]
            await asyncio.gather(*(gateway.api("DELETE", path) for path in paths))


@per_file
async def gateways() -> AsyncIterator[Gateways]:
    async with quick_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        yield Gateways(await lab.add("evm"), session, stack)


@per_case
async def client() -> AsyncIterator[aiohttp.ClientSession]:
    """It has an address of its own, and keeps no connection, because HAProxy treats a reused one differently."""
    connector = aiohttp.TCPConnector(local_addr=(new_address(), 0), keepalive_timeout=0)
    async with aiohttp.ClientSession(connector=connector) as session:
        yield session


@contextmanager
def without_daemon(gateway: Gateway) -> Iterator[None]:
    """Pause the daemon, so that HAProxy alone has to notice a dead node."""
    assert gateway.process is not None
    os.kill(gateway.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(gateway.process.pid, signal.SIGCONT)


def runtime_of(gateway: Gateway) -> RuntimeSocket:
    return RuntimeSocket(Paths(directory=gateway.state / "haproxy").runtime_socket)


async def post(client: aiohttp.ClientSession, gateway: Gateway, document: object) -> tuple[int, str]:
    async with client.post(gateway.url, json=document) as response:
        return response.status, await response.text()


def marked(node: Node) -> list[str]:
    """Return the Host headers of the tests' own requests."""
    return [each.headers["host"] for each in node.requests if each.path.startswith("/marked")]


@on_both
@pytest.mark.parametrize(
    ("name", "pool"),
    [
        *((name, "") for name in ("read", *CALLS)),
        *((name, 'policy = "off"') for name in ("read", "write", "batch")),
    ],
)
async def test_a_call_leaves_two_dead_nodes_and_reaches_the_backup_once(
    gateways: Gateways, client: aiohttp.ClientSession, version: str, name: str, pool: str
) -> None:
    async with gateways.evm_pool(version, pool) as (gateway, (*dead, backup)):
        # The relay is started on demand, which needs the daemon.
        assert (await post(client, gateway, CALLS["large write"]))[0] == 200
        with without_daemon(gateway):
            for front in dead:
                await front.stop()
            status, text = await post(client, gateway, new_call(name))
        assert (status, "error" in text) == (200, False), text
        assert set(backup.hosts) == {f"localhost:{backup.port}"}
        if name != "read":
            assert len(backup.hosts) == (2 if name == "batch" else 1)


@on_both
@pytest.mark.parametrize("pool", ["", 'policy = "off"'])
async def test_a_write_that_a_node_has_received_is_not_sent_again(
    gateways: Gateways, client: aiohttp.ClientSession, version: str, pool: str
) -> None:
    async with gateways.evm_pool(version, pool) as (gateway, fronts):
        for count, status in enumerate((502, 503, 504), start=1):
            for front in fronts:
                front.status = status
            assert (await post(client, gateway, CALLS["write"]))[0] == status
            assert sum(len(front.hosts) for front in fronts) == count


@on_both
@pytest.mark.parametrize("name", ["read", "write", "large write"])
async def test_a_client_gets_503_if_all_nodes_are_dead(
    gateways: Gateways, client: aiohttp.ClientSession, version: str, name: str
) -> None:
    call = new_call(name)
    async with gateways.evm_pool(version) as (gateway, fronts):
        # HAProxy sends no error after a failure on a reused connection, so the lane must have had a call.
        for each in (CALLS["large write"], call):
            assert (await post(client, gateway, each))[0] == 200
        with without_daemon(gateway):
            for front in fronts:
                await front.stop()
            async with client.post(gateway.url, json=call) as response:
                assert (response.status, response.headers["X-Nodegate-Rule"]) == (503, "no-node")
                assert "X-Nodegate-Unreached" not in response.headers
                assert "error" in await response.json()


@on_both
async def test_a_post_whose_body_comes_late_leaves_dead_nodes_and_keeps_its_path(
    gateways: Gateways, client: aiohttp.ClientSession, version: str
) -> None:
    async def late() -> AsyncIterator[bytes]:
        await asyncio.sleep(0.2)
        yield b"body"

    async with gateways.http_pool(version) as (gateway, (*dead, backup)):
        with without_daemon(gateway):
            for node in dead:
                await node.stop()
            target = "/marked//a/?b=%7C"
            sent = client.post(gateway.url + target, data=late(), headers={"Content-Length": "4"})
            async with sent as response:
                assert response.status == 200
        (request,) = (each for each in backup.requests if each.path.startswith("/marked"))
        assert (request.path, request.body) == (target, b"body")
        assert request.headers["host"] == f"localhost:{backup.port}"
        assert [name for name in request.headers if name.startswith("x-nodegate")] == []


@on_both
async def test_a_websocket_leaves_dead_nodes(
    gateways: Gateways, client: aiohttp.ClientSession, version: str
) -> None:
    async with gateways.http_pool(version) as (gateway, (*dead, backup)):
        with without_daemon(gateway):
            for node in dead:
                await node.stop()
            async with client.get(f"{gateway.url}/marked", headers=WEBSOCKET) as response:
                assert response.status == 101
        assert marked(backup) == [f"localhost:{backup.port}"]


@on_both
@pytest.mark.parametrize(
    "response",
    [
        None,
        CutOff(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{"),
        b"HTTP/1.1 504 Gateway Timeout\r\nX-Nodegate-Unreached: 1\r\nContent-Length: 0\r\n\r\n",
    ],
    ids=["closed", "cut off", "forged"],
)
async def test_a_node_cannot_cause_a_second_post(
    gateways: Gateways, client: aiohttp.ClientSession, version: str, response: bytes | None
) -> None:
    async with gateways.http_pool(version) as (gateway, nodes):
        for node in nodes:
            node.answer = lambda request: response if request.path == "/marked" else http()
        async with client.post(f"{gateway.url}/marked", data=b"body"):
            pass
        assert sum(len(marked(node)) for node in nodes) == 1


@on_both
async def test_haproxy_alone_brings_a_restarted_node_back(
    gateways: Gateways, client: aiohttp.ClientSession, version: str
) -> None:
    async with gateways.http_pool(version) as (gateway, (*primaries, backup)):

        async def responder() -> str:
            async with client.post(f"{gateway.url}/marked", data=b"body") as response:
                return response.headers["X-Nodegate-Node"]

        async def is_back() -> bool:
            return await responder() == primaries[0].name

        with without_daemon(gateway):
            for node in primaries:
                await node.stop()
            assert await responder() == backup.name
            await primaries[0].start()
            await until(is_back, what="the node serves again", within=10)


@on_both
async def test_a_graceful_stop_completes_a_call_that_has_not_reached_its_node_yet(
    gateways: Gateways, version: str
) -> None:
    body = json.dumps(CALLS["write"]).encode()
    async with (
        Gateway(toml=config(haproxy(version), "evm")) as gateway,
        serving(gateway, "evm", gateways.fronts()),
    ):
        host, port = split_host_port(gateway.listen)

        def is_refusing() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((host, port)) != 0

        reader, writer = await asyncio.open_connection(host, port)
        head = (
            f"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        )
        writer.write(f"{head}Expect: 100-continue\r\n\r\n".encode())
        assert b" 100 " in await reader.readuntil(b"\r\n\r\n")
        stop = asyncio.create_task(gateway.down())
        await until(is_refusing, what="HAProxy is stopping")
        writer.write(body)
        assert b" 200 " in await reader.readline()
        writer.close()
        assert (await stop).code == 0


async def test_nodes_keep_their_host_header_when_the_package_changes_its_version(
    gateways: Gateways, tmp_path: Path
) -> None:
    program = tmp_path / "haproxy"

    def install(version: str) -> None:
        draft = tmp_path / "new"
        draft.write_text(haproxy(version).read_text())
        draft.chmod(0o755)
        draft.rename(program)

    async def keep_calling() -> None:
        while True:
            async with aiohttp.ClientSession() as client:
                statuses.add((await post(client, gateway, CALLS["write"]))[0])
            await asyncio.sleep(0.1)

    async def is_running(number: str) -> bool:
        (info,) = await runtime_of(gateway).send(["show version"])
        return f" {number}." in info

    install("debian-13")
    statuses = set[int]()
    fronts = gateways.fronts()
    async with Gateway(toml=config(program, "evm")) as gateway, serving(gateway, "evm", fronts):
        calls = asyncio.create_task(keep_calling())
        for version, number in (("debian-experimental", "3.4"), ("debian-13", "3.0")):
            install(version)
            await until(partial(is_running, number), what="HAProxy has reloaded")
            served = sum(len(front.hosts) for front in fronts)
            await until(lambda served=served: sum(len(front.hosts) for front in fronts) > served + 5)
        calls.cancel()
    assert statuses == {200}
    for front in fronts:
        assert set(front.hosts) <= {f"localhost:{front.port}"}


@pytest.mark.parametrize("version", ["wheel", "debian-testing", "debian-experimental"])
async def test_a_grpc_call_leaves_dead_nodes(version: str) -> None:
    async with quick_lab() as lab:
        *dead, _ = nodes = await lab.start(3, "rebased-grpc")
        ports = {f"n{index}": node.port for index, node in enumerate(nodes)}
        async with Gateway(toml=config(haproxy(version), "rebased-grpc")) as gateway:
            await register(gateway, "rebased-grpc", ports)
            async with grpc.aio.insecure_channel(gateway.listen) as channel:
                get_health = channel.unary_unary("/iota.grpc.v1.ledger_service.LedgerService/GetHealth")
                await get_health(b"")
                with without_daemon(gateway):
                    for node in dead:
                        await lab.fault(node.id, "refuse")
                    call = get_health(b"")
                    await call
                    assert dict(await call.initial_metadata())["x-nodegate-node"] == "n2"
