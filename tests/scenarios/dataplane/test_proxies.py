"""Behind proxies: the client's address from a header or the PROXY protocol, and a proxy that nobody has named."""

from __future__ import annotations

import asyncio
import json
import socket
import struct
from typing import Any

import pytest
from aiohttp import ClientSession

from nodegate.host.doctor.gather.gateway import dominant_client
from support import TEST_TIMEOUT, free_port, until
from support.dataplane.dataplane_support import Client, Response, Rig, call, server
from support.dataplane.policy_rig import VERSION, PolicyRig, rule
from support.dataplane.rpc_nodes import NONCE, encoded, responding, rpc
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = pytest.mark.scenario

PROXY = {"trusted_proxies": ["127.0.0.1", "10.9.0.0/16"]}
QUICK_BAN = "[budget]\nban_after = 3\n"
FEE_RECIPIENTS = "/eth/v1/validator/prepare_beacon_proposer"


async def test_the_client_is_the_last_entry_that_is_not_a_trusted_proxy() -> None:
    async with PolicyRig("", gateway=PROXY) as rig:
        node = await rig.serve()
        async with rig.client() as connection:  # one connection carries many clients
            for header, client in {
                "192.0.2.1": "192.0.2.1",
                "6.6.6.6, 192.0.2.2, 10.9.0.1": "192.0.2.2",
                "2001:db8::7": "2001:db8::7",
                "::ffff:192.0.2.3": "192.0.2.3",
                '"6.6.6.6, 192.0.2.4': "192.0.2.4",
                "6.6.6.6, nonsense": "127.0.0.1",
                "6.6.6.6, 2002:a09:1::": "2002:a09:1::",
                "": "127.0.0.1",
            }.items():
                headers = {**VERSION, "X-Forwarded-For": header}
                assert (await connection.send("POST", "/", call("getNodeInfo"), headers)).status == 200
                rig.asked += 1
                line = await rig.last_line()
                assert (line["client"], line["peer"]) == (client, "127.0.0.1"), header
                assert node.requests[-1].headers["x-forwarded-for"] == client


async def test_only_the_chosen_header_of_a_trusted_proxy_counts_also_without_a_policy() -> None:
    headers = {"X-Forwarded-For": "6.6.6.6", "CF-Connecting-IP": "192.0.2.1"}
    for proxy, client in (("127.0.0.1", "192.0.2.1"), ("10.0.0.1", "127.0.0.1")):
        async with Rig({"gateway": {"trusted_proxies": [proxy], "client_header": "CF-Connecting-IP"}}) as rig:
            node = await rig.node("one")
            await rig.add(server(node))
            async with rig.client() as connection:
                assert (await connection.send("POST", "/", call("getNodeInfo"), headers)).status == 200
            assert node.requests[-1].headers["x-forwarded-for"] == client


async def test_a_ban_hits_one_client_and_never_the_proxy() -> None:
    async with PolicyRig(QUICK_BAN, gateway=PROXY) as rig:
        await rig.serve()
        for client in ("192.0.2.1", ""):
            for _ in range(4):
                await rig.ask(b"{", by=client)
        assert [rule(await rig.ask(by=each)) for each in ("192.0.2.1", "192.0.2.2", "")] == ["banned", "", ""]


async def test_no_client_behind_a_trusted_proxy_is_local_and_the_relay_knows_its_address() -> None:
    policy = '[client]\nlocal = ["127.0.0.0/8", "10.0.0.0/8"]\n[methods.eth_call]\nrestricted = true\n'
    request = {"jsonrpc": "2.0", "id": 1, "method": "eth_call", "params": [{"data": "0x"}]}
    async with (
        PolicyRig(policy, kind="evm", gateway=PROXY | {"client_header": "Fly-Client-IP"}) as rig,
        ClientSession(f"http://127.0.0.1:{rig.port}") as session,
    ):
        await rig.serve()
        for headers in ({}, {"Fly-Client-IP": "10.0.0.7"}):
            async with session.post("/", json=request, headers=headers) as response:
                assert response.headers["X-Nodegate-Rule"] == "method-restricted"
            async with session.ws_connect("/", headers=headers) as websocket:
                await websocket.send_json(request)
                assert "method-restricted" in (await websocket.receive_json())["error"]["message"]
        await until(
            lambda: any(line.get("websocket") and line["client"] == "10.0.0.7" for line in rig.lines())
        )


async def test_requests_that_pass_through_the_relay_are_logged_with_their_client_and_peer() -> None:
    headers = {"X-Forwarded-For": "192.0.2.1", "X-Nodegate-Peer": "192.0.2.66"}
    large = rpc("eth_sendRawTransaction", "0x" + "00" * 30_000)
    split = [NONCE, {**rpc("admin_peers"), "id": 2}]
    async with (
        PolicyRig("", kind="evm", gateway=PROXY) as rig,
        ClientSession(f"http://127.0.0.1:{rig.port}", headers=headers) as session,
    ):
        await rig.serve(answer=responding(lambda _: {"result": "0x1"}))
        for body in (large, split):
            async with session.post("/", json=body) as response:
                assert "result" in await response.text()
        async with session.ws_connect("/") as websocket:
            await websocket.send_json(rpc("eth_gasPrice"))
            assert "result" in await websocket.receive_json()
        methods = {"eth_sendRawTransaction", NONCE["method"], "admin_peers", "eth_gasPrice"}
        await until(lambda: methods <= {line["method"] for line in rig.lines()})
        assert {(line["client"], line["peer"]) for line in rig.lines()} == {("192.0.2.1", "127.0.0.1")}


async def test_a_grpc_web_call_counts_for_the_client_behind_the_proxy() -> None:
    toml = f'{QUICK}[gateway]\ntrusted_proxies = ["127.0.0.1"]\n'
    headers = {"Content-Type": "application/grpc-web", "X-Forwarded-For": "192.0.2.1"}
    path = "/iota.grpc.v1.ledger_service.LedgerService/GetHealth"
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "rebased-grpc")
        async with Gateway([node], toml=toml) as gateway, ClientSession(gateway.url) as session:
            await gateway.until_serving(node.id)
            async with session.post(path, data=bytes(5), headers=headers) as response:
                assert b"grpc-status: 0" in await response.read()
            line = json.loads(await until((gateway.state / "access.log").read_text))
            assert (line["client"], line["peer"]) == ("192.0.2.1", "127.0.0.1")


async def test_an_idle_connection_is_closed_after_the_keep_alive_timeout() -> None:
    async with PolicyRig("", gateway={"keep_alive_timeout": 0.2, "client_timeout": 3600}) as rig:
        await rig.serve()
        async with rig.client() as connection:
            response = await connection.send("POST", "/", call("getNodeInfo"), VERSION)
            assert (response.status, response.headers.get("connection")) == (200, None)
            assert await asyncio.wait_for(connection.reader.read(), TEST_TIMEOUT) == b""


def version_1(client: str) -> bytes:
    family, to = ("TCP6", "::1") if ":" in client else ("TCP4", "127.0.0.1")
    return f"PROXY {family} {client} {to} 40000 80\r\n".encode()


def version_2(client: str) -> bytes:
    addresses = socket.inet_aton(client) + socket.inet_aton("127.0.0.1") + struct.pack("!HH", 40000, 80)
    return b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + struct.pack("!H", len(addresses)) + addresses


async def after(header: bytes, port: int, body: bytes = call("getNodeInfo"), path: str = "/") -> Response:
    """One request on a connection that begins with a PROXY header."""
    async with Client(port) as connection:
        connection.writer.write(header)
        return await connection.send("POST", path, body, {**VERSION, "Content-Type": "application/json"})


async def test_a_named_load_balancer_must_send_the_proxy_protocol() -> None:
    async with PolicyRig(QUICK_BAN, gateway={"proxy_protocol": ["127.0.0.1"]}) as rig:
        node = await rig.serve()
        for header, client in (
            (version_1("192.0.2.1"), "192.0.2.1"),
            (version_1("2001:db8::1"), "2001:db8::1"),
            (version_2("192.0.2.2"), "192.0.2.2"),
        ):
            assert (await after(header, rig.port)).status == 200
            assert node.requests[-1].headers["x-forwarded-for"] == client
        for _ in range(3):
            await after(version_2("192.0.2.1"), rig.port, b"{")
        assert rule(await after(version_1("192.0.2.1"), rig.port)) == "banned"
        assert (await after(version_1("192.0.2.2"), rig.port)).status == 200
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await after(b"", rig.port)


async def test_a_proxy_header_from_another_address_is_refused() -> None:
    async with PolicyRig("", gateway={"proxy_protocol": ["10.0.0.0/8"]}) as rig:
        node = await rig.serve()
        for header in (version_1("192.0.2.1"), version_2("192.0.2.1")):
            refused = await after(header, rig.port)
            assert refused.status == 400
        line = (await until(rig.lines))[0]
        assert (line["client"], line["verdict"]) == ("127.0.0.1", "refused")
        assert "gateway.proxy_protocol" in line["reason"]
        assert node.requests == []
        assert (await after(b"", rig.port)).status == 200


@pytest.mark.parametrize(("network", "with_header"), [("127.0.0.1", 200), ("10.0.0.0/8", 400)])
async def test_the_proxy_header_of_a_health_check_is_optional_and_only_for_load_balancers(
    network: str, with_header: int
) -> None:
    port = free_port()
    local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"  # version 2 without addresses, for a balancer's own connections

    async def check(header: bytes) -> int:
        async with Client(port) as connection:
            connection.writer.write(header)
            return (await connection.send("GET", "/", b"", {})).status

    async with PolicyRig("", gateway={"proxy_protocol": [network], "health": f"127.0.0.1:{port}"}) as rig:
        assert await check(b"") == 503
        await rig.serve()
        assert await check(b"") == 200
        for header in (version_1("192.0.2.1"), version_2("192.0.2.1"), local):
            assert await check(header) == with_header
        assert await rig.names() == {"one"}, "the internal listener is no node"


async def test_a_private_address_with_all_traffic_is_reported_and_is_not_banned() -> None:
    # The PROXY protocol only gives the test a private source address, like that of a pod bridge.
    toml = '[gateway]\nproxy_protocol = ["127.0.0.1"]\n[pools.main]\nkind = "beacon"\n'
    bridge = version_1("10.244.0.1")
    validators = json.dumps([]).encode()
    async with Gateway(
        toml=toml, policy=f'kind = "beacon"\nclient.local = ["10.0.0.0/8"]\n{QUICK_BAN}'
    ) as gateway:
        port = int(gateway.listen.rpartition(":")[2])

        async def rule_of(header: bytes, path: str = FEE_RECIPIENTS) -> str:
            return rule(await after(header, port, validators, path))

        async def is_reported() -> Any:
            assert await rule_of(bridge, "/a/../b") == "path-form", "it is never banned"
            return (await gateway.status())["notes"]

        assert await rule_of(bridge) == "no-node"
        (note,) = await until(is_reported)
        assert "10.244.0.1" in note
        assert "gateway.trusted_proxies" in note
        assert "may call restricted methods" in note
        assert await rule_of(bridge) == "no-node", "it may be the operator's only validator"
        await until(lambda: dominant_client({"states": [str(gateway.state)]}) == ["10.244.0.1"])
        assert [await rule_of(version_1("192.0.2.1"), "/a/../b") for _ in range(4)][-1] == "banned"

        await gateway.restart()
        assert (await gateway.status())["notes"] == [note]

        (gateway.home / "policy.toml").write_text('kind = "beacon"\n[client]\ntrusted = ["10.244.0.1"]\n')
        await gateway.api("POST", "/api/v1/reload")
        await gateway.until_status(lambda status: not status["notes"], "the client is declared")
        assert await rule_of(bridge) == "no-node"


async def test_an_early_automatic_ban_of_a_proxy_on_this_host_is_lifted() -> None:
    async with Gateway(toml='[pools.main]\nkind = "iri"\n', policy=f'kind = "iri"\n{QUICK_BAN}') as gateway:
        port = int(gateway.listen.rpartition(":")[2])
        assert [rule(await after(b"", port, b"{")) for _ in range(4)][-1] == "banned"

        async def is_served() -> bool:
            return rule(await after(b"", port)) == "no-node"

        await until(is_served)


@pytest.mark.parametrize(("proxy", "expected"), [("127.0.0.1", "https"), ("192.0.2.9", None)])
async def test_nodes_get_the_scheme_that_a_trusted_proxy_reports(proxy: str, expected: str | None) -> None:
    settings = {"trusted_proxies": [proxy]}
    async with Rig({"gateway": settings}) as rig, rig.client() as client:
        node = await rig.node("service")
        await rig.add(server(node))
        for scheme in ("HTTPS, http", "gopher"):
            await client.send(headers={"X-Forwarded-For": "198.51.100.1", "X-Forwarded-Proto": scheme})
        assert [each.headers.get("x-forwarded-proto") for each in node.requests] == [expected, None]
    async with PolicyRig("", kind="evm", gateway=settings) as guarded:
        node = await guarded.serve(answer=responding({"result": "0x1"}))
        for size in (1, 100_000):  # the larger one passes through the relay
            body = encoded(rpc("eth_call", {"data": "0x" + "ab" * size}, "latest"))
            await guarded.ask(body, X_Forwarded_Proto="https")
        assert [each.headers.get("x-forwarded-proto") for each in node.requests] == [expected] * 2
