"""From HAProxy 3.3 on, nodes get their Host header on a second trip. Clients and nodes must not see a difference.

Each test therefore runs on the bundled HAProxy too, which connects directly."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import aiohttp
import grpc
import pytest
from aiohttp import web

from nodegate.base.net.addresses import split_host_port
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import free_port, until
from support.dataplane.dataplane_support import WEBSOCKET, CutOff, Node, http
from support.dataplane.haproxies import haproxy
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario

on_both = pytest.mark.parametrize("version", ["wheel", "debian-experimental"])

MARK = "0x" + "5a" * 40
"""Occurs only in the tests' own requests, and not in probes."""


def rpc(method: str, *params: object, id_: int = 1) -> dict[str, object]:
    return {"jsonrpc": "2.0", "id": id_, "method": method, "params": params}


CALLS = {
    "read": rpc("eth_call", {"to": "0x" + "11" * 20, "data": MARK}, "latest"),
    "transaction": rpc("eth_sendRawTransaction", MARK),
    "write": rpc("eth_sendRawTransactionSync", MARK),
    "batch": [rpc("eth_sendRawTransaction", MARK), rpc("eth_sendRawTransaction", MARK + "00", id_=2)],
    "large write": rpc("eth_sendRawTransactionSync", MARK + "00" * 100_000),
}


class Front:
    """A proxy in front of a lab node, which responds to the tests' calls itself and records the Host header of each."""

    def __init__(self, node_url: str, session: aiohttp.ClientSession) -> None:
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


def config(program: Path, kind: str, ports: list[int], pool: str = "") -> str:
    """Return a configuration whose last node is a backup, so that requests try the others first."""
    nodes = "".join(
        f'[[nodes]]\nid = "n{index}"\nkind = "{kind}"\nurl = "http://localhost:{port}"\n'
        f"tier = {2 if port == ports[-1] else 1}\n"
        for index, port in enumerate(ports)
    )
    return f'[gateway]\nhaproxy = "{program}"\n[probe]\ninterval = 0.25\n[pools.main]\n{pool}\n{nodes}'


@asynccontextmanager
async def evm_pool(program: Path, pool: str = "") -> AsyncIterator[tuple[Gateway, list[Front]]]:
    async with quick_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        (node,) = await lab.start(1, kind="evm")
        fronts = [Front(node.url, session) for _ in range(3)]
        for front in fronts:
            await front.start()
            stack.push_async_callback(front.stop)
        async with Gateway(toml=config(program, "evm", [each.port for each in fronts], pool)) as gateway:
            await until_all_are_added(gateway, len(fronts))
            yield gateway, fronts


@asynccontextmanager
async def http_pool(program: Path) -> AsyncIterator[tuple[Gateway, list[Node]]]:
    async with AsyncExitStack() as stack:
        nodes = [await Node(f"n{index}").start() for index in range(3)]
        for node in nodes:
            stack.push_async_callback(node.stop)
        async with Gateway(toml=config(program, "http", [each.port for each in nodes])) as gateway:
            await until_all_are_added(gateway, len(nodes))
            yield gateway, nodes


async def until_all_are_added(gateway: Gateway, count: int) -> None:
    def is_complete() -> bool:
        text = (gateway.state / "haproxy" / "haproxy.cfg").read_text()
        return all(re.search(rf"\n    server .*\bn{index}\b", text) for index in range(count))

    await until(is_complete, what="HAProxy has all nodes")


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


async def post(gateway: Gateway, document: object) -> tuple[int, str]:
    async with aiohttp.ClientSession() as client, client.post(gateway.url, json=document) as response:
        return response.status, await response.text()


def marked(node: Node) -> list[str]:
    """Return the Host headers of the tests' own requests."""
    return [each.headers["host"] for each in node.requests if each.path.startswith("/marked")]


@on_both
@pytest.mark.parametrize(
    ("name", "pool"),
    [*((name, "") for name in CALLS), *((name, 'policy = "off"') for name in ("read", "write", "batch"))],
)
async def test_a_call_leaves_two_dead_nodes_and_reaches_the_backup_once(
    version: str, name: str, pool: str
) -> None:
    async with evm_pool(haproxy(version), pool) as (gateway, (*dead, backup)):
        # The relay is started on demand, which needs the daemon.
        assert (await post(gateway, CALLS["large write"]))[0] == 200
        with without_daemon(gateway):
            for front in dead:
                await front.stop()
            status, text = await post(gateway, CALLS[name])
        assert (status, "error" in text) == (200, False), text
        assert set(backup.hosts) == {f"localhost:{backup.port}"}
        if name != "read":
            assert len(backup.hosts) == (2 if name == "batch" else 1)


@on_both
@pytest.mark.parametrize("pool", ["", 'policy = "off"'])
async def test_a_write_that_a_node_has_received_is_not_sent_again(version: str, pool: str) -> None:
    async with evm_pool(haproxy(version), pool) as (gateway, fronts):
        for count, status in enumerate((502, 503, 504), start=1):
            for front in fronts:
                front.status = status
            assert (await post(gateway, CALLS["write"]))[0] == status
            assert sum(len(front.hosts) for front in fronts) == count


@on_both
@pytest.mark.parametrize("name", ["read", "write", "large write"])
async def test_a_client_gets_503_if_all_nodes_are_dead(version: str, name: str) -> None:
    async with evm_pool(haproxy(version)) as (gateway, fronts), aiohttp.ClientSession() as client:
        # HAProxy sends no error after a failure on a reused connection, so the lane must have had a call.
        for each in ("large write", name):
            assert (await post(gateway, CALLS[each]))[0] == 200
        with without_daemon(gateway):
            for front in fronts:
                await front.stop()
            async with client.post(gateway.url, json=CALLS[name]) as response:
                assert (response.status, response.headers["X-Nodegate-Rule"]) == (503, "no-node")
                assert "X-Nodegate-Unreached" not in response.headers
                assert "error" in await response.json()


@on_both
async def test_a_post_whose_body_comes_late_leaves_dead_nodes_and_keeps_its_path(version: str) -> None:
    async def late() -> AsyncIterator[bytes]:
        await asyncio.sleep(0.2)
        yield b"body"

    async with http_pool(haproxy(version)) as (gateway, (*dead, backup)), aiohttp.ClientSession() as client:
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
async def test_a_websocket_leaves_dead_nodes(version: str) -> None:
    async with http_pool(haproxy(version)) as (gateway, (*dead, backup)), aiohttp.ClientSession() as client:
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
async def test_a_node_cannot_cause_a_second_post(version: str, response: bytes | None) -> None:
    async with http_pool(haproxy(version)) as (gateway, nodes), aiohttp.ClientSession() as client:
        for node in nodes:
            node.answer = lambda request: response if request.path == "/marked" else http()
        async with client.post(f"{gateway.url}/marked", data=b"body"):
            pass
        assert sum(len(marked(node)) for node in nodes) == 1


@on_both
async def test_haproxy_alone_brings_a_restarted_node_back(version: str) -> None:
    async with http_pool(haproxy(version)) as (gateway, (*primaries, _)), aiohttp.ClientSession() as client:

        async def responder() -> str:
            async with client.post(f"{gateway.url}/marked", data=b"body") as response:
                return response.headers["X-Nodegate-Node"]

        async def is_back() -> bool:
            return await responder() == "n0"

        with without_daemon(gateway):
            for node in primaries:
                await node.stop()
            assert await responder() == "n2"
            await primaries[0].start()
            await until(is_back, what="the node serves again", within=10)


@on_both
async def test_a_graceful_stop_completes_a_call_that_has_not_reached_its_node_yet(version: str) -> None:
    body = json.dumps(CALLS["write"]).encode()
    async with evm_pool(haproxy(version)) as (gateway, _):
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


async def test_nodes_keep_their_host_header_when_the_package_changes_its_version(tmp_path: Path) -> None:
    program = tmp_path / "haproxy"

    def install(version: str) -> None:
        draft = tmp_path / "new"
        draft.write_text(haproxy(version).read_text())
        draft.chmod(0o755)
        draft.rename(program)

    async def keep_calling() -> None:
        while True:
            statuses.add((await post(gateway, CALLS["write"]))[0])
            await asyncio.sleep(0.1)

    async def is_running(number: str) -> bool:
        (info,) = await runtime_of(gateway).send(["show version"])
        return f" {number}." in info

    install("debian-13")
    statuses = set[int]()
    async with evm_pool(program) as (gateway, fronts):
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
        ports = [split_host_port(node.url.partition("//")[2])[1] for node in nodes]
        async with Gateway(toml=config(haproxy(version), "rebased-grpc", ports)) as gateway:
            await until_all_are_added(gateway, len(nodes))

            async with grpc.aio.insecure_channel(gateway.listen) as channel:
                get_health = channel.unary_unary("/iota.grpc.v1.ledger_service.LedgerService/GetHealth")
                await get_health(b"")
                with without_daemon(gateway):
                    for node in dead:
                        await lab.fault(node.id, "refuse")
                    call = get_health(b"")
                    await call
                    assert dict(await call.initial_metadata())["x-nodegate-node"] == "n2"
