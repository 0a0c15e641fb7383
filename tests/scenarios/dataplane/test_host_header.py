"""The Host header that nodes get: their own name, whoever asks, and whichever node is tried next."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from nodegate.haproxy.runtime.binary import needs_second_trip
from nodegate.model import ChangeKind
from support import free_port, until
from support.certificates import Authority
from support.dataplane.dataplane_support import WEBSOCKET, Node, Rig, Stream, call, resting, server
from support.dataplane.haproxies import ALL_VERSIONS, haproxy
from support.gateway import QUICK, ROUND_ROBIN, Gateway, flowing, ids, quick_lab, served_by, unharmed

pytestmark = pytest.mark.scenario

PASSED_ON = ("Content-Type", "X-IOTA-API-Version")
GET_NODE_INFO = "getNodeInfo"
NAMING_VERSIONS = [
    name for name, version in ALL_VERSIONS.items() if not needs_second_trip(version, http2=False)
]

H2_TO_RPC_EXAMPLE_ORG = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"  # SETTINGS
    b"\x00\x00\x14\x01\x05\x00\x00\x00\x01"  # HEADERS, end of headers and stream, stream 1
    b"\x82\x86\x84\x41\x0frpc.example.org"  # GET, http, /, authority
)


@dataclass(frozen=True)
class Declared:
    """A node as nodegate.toml has it."""

    id: str
    url: str
    kind: str


def hosts(node: Node) -> set[str]:
    """The Host headers that reached the node."""
    return {request.headers["host"] for request in node.requests}


async def two(rig: Rig) -> tuple[Node, Node]:
    nodes = (await rig.node("n1"), await rig.node("n2"))
    await rig.add(*(server(node, host=f"{node.name}.example.org:{node.port}") for node in nodes))
    return nodes


@pytest.mark.parametrize("version", NAMING_VERSIONS)
async def test_each_node_gets_its_own_host_header_and_responses_and_metrics_show_its_id(version: str) -> None:
    program = haproxy(version)
    async with Rig({"gateway": {"haproxy": str(program)} if program else {}}) as rig:
        first, second = await two(rig)
        async with rig.client() as client:  # one connection for all
            answers = [await client.send("POST", "/", call("getNodeInfo")) for _ in range(20)]
            assert (await client.send(path="http://gateway.example/x?y")).status == 200
            assert {answer.headers["x-nodegate-node"] for answer in answers} == {"n1", "n2"}
        assert (hosts(first), hosts(second)) == (
            {f"n1.example.org:{first.port}"},
            {f"n2.example.org:{second.port}"},
        )
        assert {request.path for node in (first, second) for request in node.requests} == {"/", "/x?y"}
        assert await rig.names() == {"n1", "n2"}
        metrics = (await rig.driver.metrics()).decode()
        assert 'haproxy_server_weight{proxy="pool_main",server="n1"} 100' in metrics
        assert "example.org" not in metrics

        await until(lambda: len(rig.lines()) == 21, what="all requests are in the log")
        assert {line["node"] for line in rig.lines()} == {"n1", "n2"}


def naming_rig(**pool: object) -> Rig:
    """A rig whose HAProxy sends servers' names as Host headers. test_second_trip.py covers the later versions."""
    return Rig({"gateway": {"haproxy": str(haproxy("wheel"))}, "pools": {"main": pool}})


async def test_http2_and_websockets_come_with_the_nodes_name_too() -> None:
    async with naming_rig() as rig:
        node = await rig.node("n")
        await rig.add(server(node, host="node.example.org"))
        async with rig.client() as client:
            client.writer.write(H2_TO_RPC_EXAMPLE_ORG)
            await until(lambda: node.requests, what="the request has come")
        async with rig.client() as client:
            assert (await client.send(headers=WEBSOCKET)).status == 101
        assert [(request.path, request.headers["host"]) for request in node.requests] == [
            ("/", "node.example.org")
        ] * 2


async def test_a_request_that_goes_to_a_second_node_gets_that_ones_name() -> None:
    async with naming_rig(balance="first") as rig:
        nodes = await two(rig)
        async with rig.client() as client:
            chosen = (await client.send("POST", "/", call("getNodeInfo"))).headers["x-nodegate-node"]
            first, second = sorted(nodes, key=lambda node: node.name != chosen)
            first.answer = lambda _: None  # closes the connection
            answers = [await client.send("POST", "/", call("getNodeInfo"))]
            await first.stop()
            # Nothing was sent to the first one: any call may go on.
            answers.append(await client.send("POST", "/", call("storeTransactions")))
        assert {(answer.status, answer.headers["x-nodegate-node"]) for answer in answers} == {
            (200, second.name)
        }
        assert len(first.requests) == len(second.requests) == 2
        for node in nodes:
            assert hosts(node) == {f"{node.name}.example.org:{node.port}"}


@pytest.mark.parametrize(
    ("pool", "expected"),
    [
        ({"preserve_host": True}, ("gateway.example", None)),
        ({"upstream_host": "inner.example"}, ("inner.example", "gateway.example")),
    ],
)
async def test_a_pool_can_forward_the_clients_host_header_or_set_one_for_all_nodes(
    pool: Mapping[str, object], expected: tuple[str, str | None]
) -> None:
    async with Rig({"pools": {"main": pool}}) as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        async with rig.client() as client:
            assert (await client.send()).headers["x-nodegate-node"] == "n"
        (request,) = node.requests
        assert (request.headers["host"], request.headers.get("x-forwarded-host")) == expected


async def test_a_nodes_host_header_changes_without_a_reload_or_a_lost_request() -> None:
    async with naming_rig() as rig:
        node = await rig.node("n")
        before = server(node, host="old.example.org")
        after = server(node, host="new.example.org")
        await rig.add(before)
        pid = (await rig.driver.running()).pid
        async with Stream(rig) as stream:
            assert await rig.do(ChangeKind.SET_HOST, after) == ()
            former = await rig.server("n:old.example.org")
            assert (await rig.server("n")).host == "new.example.org"
            assert await rig.do(ChangeKind.SET_STATE, resting(former)) == ()
            await stream.more()
            assert await rig.do(ChangeKind.DELETE, former) == ()
            await stream.more()
        assert (stream.failed, await rig.names()) == ([], {"n"})
        assert hosts(node) == {"old.example.org", "new.example.org"}
        assert (await rig.driver.running()).pid == pid


# ---- whole gateways ------------------------------------------------------------------------------------

Door = Callable[[str], str | None]
"""From the Host header, without its port, to the URL of the node that is meant; None: nobody is."""


def geth(node: str) -> Door:
    """What geth takes by default: any address, and `localhost` as it stands there."""

    def door(name: str) -> str | None:
        with suppress(ValueError):
            ip_address(name.strip("[]"))
            return node
        return node if name == "localhost" else None

    return door


@asynccontextmanager
async def guarded(door: Door, tls: ssl.SSLContext | None = None) -> AsyncIterator[int]:
    """A port where requests with the right Host header are passed on to nodes, and others are refused as geth does."""
    async with aiohttp.ClientSession() as session:

        async def pass_on(request: web.Request) -> web.Response:
            node = door(request.headers["Host"].rsplit(":", 1)[0])
            if node is None:
                return web.Response(status=403, text="invalid host specified")
            kept = {name: request.headers[name] for name in PASSED_ON if name in request.headers}
            async with session.request(
                request.method, node, data=await request.read(), headers=kept
            ) as answer:
                return web.Response(
                    status=answer.status, body=await answer.read(), content_type="application/json"
                )

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", pass_on)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", free_port(), ssl_context=tls)
        await site.start()
        try:
            yield int(site.name.rpartition(":")[2])
        finally:
            await runner.cleanup()


async def test_a_geth_with_its_default_host_check_serves_clients_of_any_name_in_every_lane() -> None:
    async with quick_lab() as lab:
        await lab.start(1, kind="evm")
        async with guarded(geth(lab.nodes[0].url)) as port:
            node = Declared(id="geth", url=f"http://127.0.0.1:{port}", kind="evm")
            async with Gateway([node]) as gateway, aiohttp.ClientSession() as client:
                await gateway.until_serving("geth")
                for method, arguments in (("eth_blockNumber", []), ("eth_getLogs", [{}])):
                    call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": arguments}
                    headers = {"Host": "rpc.example.org"}
                    async with client.post(gateway.url, json=call, headers=headers) as response:
                        assert (response.status, "result" in await response.json()) == (200, True), method
                        assert response.headers["X-Nodegate-Node"] == "geth"


async def add(gateway: Gateway, id_: str, url: str) -> None:
    """A node whose name leads to the loopback."""
    document = {"id": id_, "url": url, "kind": "iri", "address": "127.0.0.1"}
    await gateway.api("POST", "/api/v1/nodes", document)


async def test_nodes_behind_one_name_based_proxy_are_distinguished_by_name() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        nodes = {f"{node.id}.example.org": node.url for node in lab.nodes}
        async with guarded(nodes.get) as port, Gateway(toml=ROUND_ROBIN) as gateway:
            for node in lab.nodes:
                await add(gateway, node.id, f"http://{node.id}.example.org:{port}")
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await served_by(stream, *ids(lab.nodes))
                # The same node under another id, while the first one still serves.
                await add(gateway, "again", f"http://iri-1.example.org:{port}")
                await served_by(stream, "again", *ids(lab.nodes))
            unharmed(stream.report())
            assert {node.id for node in lab.nodes if lab.node(node.id).requests[GET_NODE_INFO]} == {
                "iri-1",
                "iri-2",
                "iri-3",
            }


async def test_over_tls_the_name_in_the_handshake_and_in_the_header_are_the_nodes(tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    toml = ROUND_ROBIN.replace("[pools.main]\n", f'[pools.main]\ntls_ca = "{tmp_path / "ca.pem"}"\n')
    async with quick_lab() as lab:
        await lab.start(1)
        nodes = {"node.example.org": lab.nodes[0].url}
        context = authority.context(tmp_path, "node.example.org")
        async with guarded(nodes.get, context) as port, Gateway(toml=toml) as gateway:
            await add(gateway, "safe", f"https://node.example.org:{port}")
            await gateway.until_serving("safe")
            async with gateway.load() as stream:
                await flowing(stream)
            unharmed(stream.report())
            assert set(stream.report().by_node) == {"safe"}


async def test_a_tls_node_without_a_name_is_not_verified_against_the_clients_host_header(
    tmp_path: Path,
) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    async with Rig({"pools": {"main": {"tls_ca": str(tmp_path / "ca.pem")}}}) as rig:
        node = await rig.node("n", tls=authority.context(tmp_path, "node.example.org"))
        await rig.add(server(node, tls=True, host=f"127.0.0.1:{node.port}"))
        async with rig.client() as client:
            assert (await client.send()).status == 200
        assert await rig.reload() == ()
        async with rig.client() as client:
            assert (await client.send()).status == 200


async def test_a_gateway_whose_nodes_got_the_clients_name_so_far_takes_over_without_a_lost_request() -> None:
    """So did every gateway before nodes had names: its HAProxy calls servers by the nodes' ids."""
    async with quick_lab() as lab:
        await lab.start(3)
        former = QUICK.replace("[pools.main]\n", "[pools.main]\npreserve_host = true\n")
        async with Gateway(lab.nodes, toml=former) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            lines = gateway.state / "haproxy" / "haproxy.cfg"
            assert "server iri-1 " in lines.read_text()
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.kill()
                gateway.config.write_text(gateway.config.read_text().replace("preserve_host = true\n", ""))
                await gateway.start()
                await until(lambda: "server iri-1 " not in lines.read_text(), what="servers have new names")
                await gateway.until_serving(*ids(lab.nodes))
                await served_by(stream, *ids(lab.nodes))
            unharmed(stream.report())
            assert set(stream.report().by_node) == set(ids(lab.nodes))
            assert gateway.log.count("reloading HAProxy: ") == 1


async def test_a_restarted_haproxy_whose_servers_have_the_names_of_before_gets_the_new_ones_at_once() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        former = QUICK.replace("[pools.main]\n", "[pools.main]\npreserve_host = true\n")
        async with Gateway(lab.nodes, toml=former) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            await gateway.kill()
            gateway.kill_haproxy()
            gateway.config.write_text(gateway.config.read_text().replace("preserve_host = true\n", ""))
            await gateway.start()
            lines = gateway.state / "haproxy" / "haproxy.cfg"
            await until(lambda: "server iri-1 " not in lines.read_text(), what="servers have new names")
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await served_by(stream, *ids(lab.nodes))
            unharmed(stream.report())
            status = await gateway.until_status(lambda status: status["state"] == "ok", "all is well")
            assert status["haproxy"]["ok"]
