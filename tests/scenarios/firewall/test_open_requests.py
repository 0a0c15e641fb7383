"""What an address may hold before its requests are complete, and what it loses when it is banned or denied."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from h2.connection import H2Connection
from h2.events import ResponseReceived

from nodegate.base.process.resources import Resources
from nodegate.haproxy.config import buffers
from nodegate.haproxy.config.firewall.counters import UPLOADS
from nodegate.haproxy.config.firewall.crowding import FEW, USUAL
from nodegate.haproxy.protocol.uploads import SLOW_SECONDS
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import TEST_TIMEOUT, until
from support.certificates import Authority
from support.dataplane.dataplane_support import Client, call, http
from support.dataplane.policy_rig import BEHIND, VERSION, PolicyRig, rule

pytestmark = pytest.mark.scenario

ABUSER, OTHER = "127.88.0.1", "127.88.0.2"
SECRET = "a-secret-that-is-too-long-to-guess"
KEYED = f'[keys.shop]\nhash = "{sha256(SECRET.encode()).hexdigest()}"\n'
SMALL, LARGE = 8000, 60_000

DIRECT, PROXY_PROTOCOL, PROXY, POLICYS_PROXY = ROUTES = ("direct", "proxy-protocol", "proxy", "policys-proxy")
GATEWAYS = {PROXY_PROTOCOL: {"proxy_protocol": ["127.0.0.1"]}, PROXY: {"trusted_proxies": ["127.0.0.1"]}}


class Crowd:
    """Clients of a rig that reach it by `route`, and keep their connections."""

    def __init__(self, rig: PolicyRig, route: str) -> None:
        self.rig = rig
        self.route = route
        self.clients: list[Client] = []

    async def connect(self, address: str) -> Client:
        client = self.rig.client()
        source = (address if self.route == DIRECT else "127.0.0.1", 0)
        client.reader, client.writer = await asyncio.open_connection(
            "127.0.0.1", self.rig.port, local_addr=source
        )
        if self.route == PROXY_PROTOCOL:
            client.writer.write(f"PROXY TCP4 {address} 127.0.0.1 1000 80\r\n".encode())
        self.clients.append(client)
        return client

    async def begin(self, address: str, size: int = SMALL, headers: Mapping[str, str] = {}) -> Client:
        """Send a request without its last byte, which is a space."""
        client = await self.connect(address)
        client.writer.write(head(size, {"X-Forwarded-For": address, **headers}))
        client.writer.write(call("getNodeInfo").ljust(size - 1))
        return client

    async def fill(self, address: str, count: int) -> list[Client]:
        """Open connections that send nothing, and return those that the gateway keeps."""
        opened = []
        for _ in range(count):
            with suppress(ConnectionResetError):
                opened.append(await self.connect(address))

        async def are_decided() -> bool:
            refused = (await self.rig.driver.connections.refused()).get(address, 0)
            held = (await self.rig.driver.connections._holding_more_than(0)).get(address, 0)
            return refused + held == count and sum(not is_closed(each) for each in opened) == held

        await until(are_decided)
        return [each for each in opened if not is_closed(each)]

    async def end_unwelcome(self, count: int, age: float = 1.0) -> int:
        """Run the daemon's check twice, `age` seconds apart, once HAProxy has `count` uploads."""
        runtime = RuntimeSocket(self.rig.driver.paths.runtime_socket)

        async def have_arrived() -> bool:
            return (await runtime.ask(f"show table {UPLOADS}")).count("conn_cur=1") == count

        await until(have_arrived)
        uploads = self.rig.driver.uploads
        return await uploads.end_unwelcome(0.0) + await uploads.end_unwelcome(age)


@asynccontextmanager
async def crowd(
    toml: str = "", route: str = DIRECT, kind: str = "iri", **gateway: Any
) -> AsyncIterator[Crowd]:
    if route == POLICYS_PROXY:
        toml = BEHIND + toml.removeprefix("[client]\n")
    async with PolicyRig(toml, kind, gateway=GATEWAYS.get(route, {}) | gateway) as rig:
        await rig.serve(answer=lambda _: http(body=b"{}"))
        clients = Crowd(rig, route)
        try:
            yield clients
        finally:
            for client in clients.clients:
                client.writer.transport.abort()


def head(size: int, headers: Mapping[str, str] = {}) -> bytes:
    fields = {"Host": "x", "Content-Type": "application/json", "Content-Length": size, **VERSION, **headers}
    return "".join(
        ["POST / HTTP/1.1\r\n", *(f"{name}: {text}\r\n" for name, text in fields.items()), "\r\n"]
    ).encode()


def is_closed(client: Client) -> bool:
    return client.reader.at_eof() or client.writer.is_closing()


async def finish(client: Client) -> int:
    client.writer.write(b" ")
    return (await asyncio.wait_for(client.response(), TEST_TIMEOUT)).status


async def ban_automatically(clients: Crowd, address: str) -> None:
    for _ in range(3):
        client = await clients.connect(address)
        response = await client.send(
            "POST", "/", b'{"command":"a","command":"b"}', VERSION | {"X-Forwarded-For": address}
        )
    assert rule(response) == "banned"


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("refusal", ["banned", "network-denied", "network-not-allowed"])
async def test_an_unwelcome_address_is_refused_before_its_body(refusal: str, route: str) -> None:
    policies = {
        "banned": "",
        "network-denied": f'[client]\ndenied = ["{ABUSER}"]\n',
        "network-not-allowed": f'[client]\nallowed = ["{OTHER}"]\n',
    }
    async with crowd(policies[refusal], route) as clients:
        if refusal == "banned":
            await clients.rig.driver.firewall.ban(ABUSER, 60)
        welcome = await clients.begin(OTHER)
        for size in (SMALL, LARGE):
            response = await asyncio.wait_for((await clients.begin(ABUSER, size)).response(), 5)
            assert rule(response) == refusal
        assert await finish(welcome) == 200


async def test_a_banned_call_whose_body_follows_its_headers_keeps_its_id() -> None:
    async with crowd(kind="evm") as clients:
        await clients.rig.driver.firewall.ban(ABUSER, 60)
        body = json.dumps({"jsonrpc": "2.0", "id": 77, "method": "eth_blockNumber"}).encode()
        client = await clients.connect(ABUSER)
        client.writer.write(head(len(body)))
        await asyncio.sleep(0.05)
        client.writer.write(body)
        response = await client.response()
        assert (rule(response), json.loads(response.body)["id"]) == ("banned", 77)


async def test_an_automatic_ban_spares_uploads_with_a_valid_key_and_they_are_validated_whole() -> None:
    async with crowd(KEYED + "[budget]\nban_after = 2\n") as clients:
        keyless, earlier = [await clients.begin(ABUSER, headers=each) for each in ({}, {"X-Api-Key": SECRET})]
        await ban_automatically(clients, ABUSER)
        later = await clients.begin(ABUSER, headers={"X-Api-Key": SECRET})
        assert (
            rule(await (await clients.begin(ABUSER, headers={"X-Api-Key": "guess"})).response()) == "banned"
        )
        assert await clients.end_unwelcome(3) == 1
        await until(lambda: is_closed(keyless))
        assert [await finish(earlier), await finish(later)] == [200, 200]

        chunked = await clients.connect(ABUSER)
        start = head(0, {"X-Api-Key": SECRET}).replace(b"Content-Length: 0", b"Transfer-Encoding: chunked")
        body = call("getNodeInfo")
        chunked.writer.write(start + b"%x\r\n%s\r\n" % (len(body), body))
        await asyncio.sleep(0.7)  # longer than the wait for a refused request's body
        chunked.writer.write(b"1\r\nx\r\n0\r\n\r\n")
        assert (await chunked.response()).status == 400


@pytest.mark.parametrize("route", [DIRECT, PROXY_PROTOCOL, PROXY])
@pytest.mark.parametrize("is_denied", [False, True], ids=["banned", "denied"])
async def test_an_address_loses_its_uploads_when_it_becomes_unwelcome(route: str, *, is_denied: bool) -> None:
    async with crowd(route=route) as clients:
        lost, kept = [
            [await clients.begin(each, size) for size in (SMALL, LARGE)] for each in (ABUSER, OTHER)
        ]
        assert await clients.end_unwelcome(4) == 0
        if is_denied:
            await clients.rig.put(f'[client]\ndenied = ["{ABUSER}"]\n')
            await clients.rig.pass_()
        else:
            await clients.rig.driver.firewall.ban(ABUSER, 60)
        assert await clients.rig.driver.uploads.end_unwelcome(2.0) == 2
        for client in lost:
            with suppress(ConnectionResetError):
                await asyncio.wait_for(client.reader.read(), TEST_TIMEOUT)
        assert [await finish(each) for each in kept] == [200, 200]


async def test_a_complete_request_of_a_banned_address_still_gets_its_response() -> None:
    async with crowd() as clients:
        (node,) = clients.rig.nodes
        node.gate.clear()
        client = await clients.begin(ABUSER)
        assert await clients.end_unwelcome(1) == 0
        status = asyncio.create_task(finish(client))
        await until(lambda: node.requests)
        await clients.rig.driver.firewall.ban(ABUSER, 60)
        assert await clients.rig.driver.uploads.end_unwelcome(2.0) == 0
        node.gate.set()
        assert await status == 200


@pytest.mark.parametrize("is_denied", [False, True], ids=["banned", "denied"])
async def test_an_unwelcome_address_loses_its_connections_and_gets_only_a_few(*, is_denied: bool) -> None:
    async with crowd() as clients:
        connections = clients.rig.driver.connections
        lost, kept = await clients.fill(ABUSER, 40), await clients.fill(OTHER, 40)
        assert await connections.expel_excluded() == 0
        if is_denied:
            await clients.rig.put(f'[client]\ndenied = ["{ABUSER}"]\n')
            await clients.rig.pass_()
        else:
            await clients.rig.driver.firewall.ban(ABUSER, 60)
        assert await connections.expel_excluded() == 40
        await until(lambda: all(map(is_closed, lost)))
        assert len(await clients.fill(ABUSER, 40)) == FEW
        assert not any(map(is_closed, kept))


@pytest.mark.parametrize("policy", ["", "[client]\nmax_connections = 300\n"], ids=["default", "limit"])
async def test_a_nearly_full_gateway_refuses_those_who_hold_most(policy: str) -> None:
    async with crowd(policy, maxconn=640) as clients:
        held = [len(await clients.fill(f"127.88.0.{host}", 300)) for host in range(1, 5)]
        assert held == [300, 260, FEW, FEW]
        assert await finish(await clients.begin("127.88.0.9")) == 200


async def test_a_limit_above_half_of_the_gateway_lets_one_address_have_it() -> None:
    async with crowd("[client]\nmax_connections = 390\n", maxconn=400) as clients:
        assert len(await clients.fill(ABUSER, 400)) == 390


async def test_clients_behind_a_proxy_cannot_take_all_its_connections() -> None:
    async with crowd(route=PROXY, maxconn=160) as clients:
        uploads = [await clients.begin(ABUSER) for _ in range(141)]
        done, pending = await asyncio.wait(
            [asyncio.create_task(each.response()) for each in uploads], return_when=asyncio.FIRST_COMPLETED
        )
        for each in pending:
            each.cancel()
        assert {rule(each.result()) for each in done} == {"open-requests"}
        assert await finish(await clients.begin(OTHER)) == 200


async def test_slow_uploads_give_way_on_a_crowded_gateway() -> None:
    async with crowd(maxconn=160) as clients:
        few = [await clients.begin(OTHER) for _ in range(FEW)]
        many = [await clients.begin(ABUSER) for _ in range(120)]
        assert await clients.end_unwelcome(136, SLOW_SECONDS - 1) == 0
        # The daemon's own connection counts too.
        ended = await clients.rig.driver.uploads.end_unwelcome(SLOW_SECONDS)
        assert 16 <= ended <= 17
        await until(lambda: sum(map(is_closed, many)) == ended)

        async def are_released() -> bool:
            return (await clients.rig.driver.connections._holding_more_than(0))[ABUSER] == 120 - ended

        await until(are_released, within=5, what="HAProxy has closed its end too")
        assert {await finish(each) for each in few} == {200}


async def begin_streams(client: Client, count: int, start: bytes = b"") -> H2Connection:
    """Begin HTTP/2 requests that send only the `start` of their body."""
    connection = H2Connection()
    connection.initiate_connection()
    headers = {":method": "POST", ":scheme": "http", ":authority": "x", ":path": "/", **VERSION}
    for _ in range(count):
        stream = connection.get_next_available_stream_id()
        connection.send_headers(stream, [*headers.items(), ("content-length", str(SMALL))])
        connection.send_data(stream, start)
    client.writer.write(connection.data_to_send())
    return connection


async def test_the_streams_of_an_address_follow_the_memory() -> None:
    async with crowd(maxconn=100) as clients:
        rig = clients.rig
        rig.driver._builder.set_resources(Resources(memory=20 * 2**20))
        await rig.pass_()
        assert rig.shape.request_capacity == 160
        for _ in range(7):
            await begin_streams(await clients.connect(ABUSER), 20)
        assert await clients.end_unwelcome(140) == 0
        client = await clients.connect(ABUSER)
        connection = await begin_streams(client, 20)
        refusals: Counter[tuple[bytes, bool]] = Counter()
        while refusals.total() < 20:
            for event in connection.receive_data(
                await asyncio.wait_for(client.reader.read(65_536), TEST_TIMEOUT)
            ):
                if isinstance(event, ResponseReceived):
                    refusals[dict(event.headers)[b"x-nodegate-rule"], event.stream_ended is not None] += 1
        assert refusals == {(b"open-requests", True): 20}
        assert await rig.driver.connections.refused() == {ABUSER: 20}
        line = (await until(rig.lines))[0]
        assert (line["client"], line["verdict"], line["rule"]) == (ABUSER, "refused", "open-requests")
        assert await finish(await clients.begin(OTHER)) == 200


@pytest.mark.parametrize(
    ("kind", "path", "body"),
    [
        ("beacon", "/eth/v1/beacon/states/head/validators", b'{"ids":["1"]}'),
        ("rebased-graphql", "/", b'{"query":"{chainIdentifier}"}'),
    ],
)
@pytest.mark.parametrize("headers", [{}, {"X-Api-Key": SECRET}], ids=["anonymous", "key"])
async def test_slow_uploads_leave_slots_of_a_node_to_others(
    kind: str, path: str, body: bytes, headers: dict[str, str]
) -> None:
    size = 170_000
    async with crowd(KEYED + "[classes.heavy]\nconcurrency = 8\n", kind=kind) as clients:
        uploads = [await clients.connect(ABUSER) for _ in range(25)]
        for each in uploads:
            each.writer.write(head(size, headers).replace(b"/", path.encode(), 1) + body.ljust(size - 1))
        assert await clients.end_unwelcome(25) == 0
        other = await clients.connect(OTHER)
        response = await other.send("POST", path, body.ljust(size), {"Content-Type": "application/json"})
        assert response.status == 200
        assert {await finish(each) for each in uploads} == {200}
        (node,) = clients.rig.nodes
        assert {each.body for each in node.requests} == {body.ljust(size)}
        assert not any("x-api-key" in each.headers for each in node.requests)


async def test_unfinished_handshakes_follow_the_memory_and_finished_ones_do_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority()
    (tmp_path / "certificate.pem").write_text(authority.issue("localhost"))
    tls = ssl.create_default_context(cadata=authority.pem)
    async with crowd(tls_certificate=str(tmp_path / "certificate.pem")) as clients:
        monkeypatch.setattr(buffers, "MIN_HANDSHAKES", 0)
        clients.rig.driver._builder.set_resources(Resources(memory=2 * 160 * buffers.HANDSHAKE_BYTES))
        await clients.rig.pass_()
        assert len(await clients.fill(ABUSER, 200)) == 140
        for client in clients.clients:
            client.writer.transport.abort()
        for _ in range(200):
            client = await clients.connect(OTHER)
            await client.writer.start_tls(tls, server_hostname="localhost")
        assert (await client.send("POST", "/", call("getNodeInfo"), VERSION)).status == 200


@asynccontextmanager
async def flooded(*, maxconn: int, memory_mib: int, uploads: int) -> AsyncIterator[Crowd]:
    """A gateway with little memory, on which one address has begun HTTP/2 uploads."""
    async with crowd(maxconn=maxconn) as clients:
        clients.rig.driver._builder.set_resources(Resources(memory=memory_mib * 2**20))
        await clients.rig.pass_()
        for _ in range(uploads // 20):
            await begin_streams(await clients.connect(ABUSER), 20)
        yield clients


async def test_a_greedy_address_leaves_others_the_usual_number_of_requests() -> None:
    async with flooded(maxconn=500, memory_mib=125, uploads=1000) as clients:
        assert clients.rig.shape.request_capacity == 1000
        assert await clients.end_unwelcome(500) == 0
        others = [await clients.begin(OTHER) for _ in range(USUAL)]
        assert {await finish(each) for each in others} == {200}


async def test_slow_uploads_give_way_once_they_limit_an_address() -> None:
    async with flooded(maxconn=2000, memory_mib=500, uploads=2000) as clients:
        assert clients.rig.shape.request_capacity == 4000
        assert await clients.end_unwelcome(2000, SLOW_SECONDS) == 0
        assert await clients.rig.driver.uploads.end_unwelcome(SLOW_SECONDS, is_refusing=True) == 500
        others = [await clients.begin(OTHER) for _ in range(USUAL + 100)]
        assert {await finish(each) for each in others} == {200}


async def test_http2_uploads_that_the_daemon_ends_do_not_ban_their_address() -> None:
    async with crowd("[budget]\nban_after = 2\n", maxconn=100) as clients:
        clients.rig.driver._builder.set_resources(Resources(memory=20 * 2**20))
        await clients.rig.pass_()
        for _ in range(7):
            await begin_streams(await clients.connect(ABUSER), 20, b'{"command":')
        assert await clients.end_unwelcome(140, SLOW_SECONDS) == 20
        await until(lambda: len(clients.rig.lines()) == 20)
        assert await clients.rig.driver.firewall.ban_of(ABUSER) is None
