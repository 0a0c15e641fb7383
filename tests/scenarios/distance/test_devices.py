"""Many devices behind one address: their connections, transactions, faulty requests and slow uploads."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import AsyncExitStack, suppress
from urllib.parse import urlsplit

import pytest
from h2.connection import H2Connection
from h2.events import ResponseReceived, StreamEnded

from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import TEST_TIMEOUT, until
from support.dataplane.dataplane_support import Client, Node, Response, call, http
from support.dataplane.policy_rig import BEHIND, VERSION, PolicyRig, rule
from support.gateway import Gateway, calm_lab

pytestmark = pytest.mark.scenario

INFO = call("getNodeInfo")
PROXY_HEADER = b"PROXY TCP4 192.0.2.1 127.0.0.1 1000 80\r\n"
LIMITED = "[client]\nmax_connections = 4\n"


def rpc(method: str, *params: object) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()


def head_of(body: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: x\r\nX-IOTA-API-Version: 1\r\nContent-Length: %d\r\n\r\n" % len(body)


def limited_rig(*, is_proxied: bool) -> PolicyRig:
    return PolicyRig(LIMITED, gateway={"proxy_protocol": ["127.0.0.1"] if is_proxied else []})


async def connect(rig: PolicyRig, held: AsyncExitStack) -> Client:
    client = await held.enter_async_context(rig.client())
    if rig.settings.gateway.proxy_protocol:
        client.writer.write(PROXY_HEADER)
    return client


async def http2_status(client: Client, body: bytes = INFO) -> int:
    connection = H2Connection()
    connection.initiate_connection()
    headers = {":method": "POST", ":scheme": "http", ":authority": "x", ":path": "/", **VERSION}
    connection.send_headers(1, list(headers.items()))
    connection.send_data(1, body, end_stream=True)
    client.writer.write(connection.data_to_send())
    status = 0
    while data := await asyncio.wait_for(client.reader.read(65_536), TEST_TIMEOUT):
        for event in connection.receive_data(data):
            if isinstance(event, ResponseReceived):
                status = int(dict(event.headers)[b":status"])
            if isinstance(event, StreamEnded):
                return status
    raise ConnectionResetError


async def queued(rig: PolicyRig) -> int:
    """The requests that wait in the lane `write`."""
    stats = await RuntimeSocket(rig.driver.paths.runtime_socket).ask("show stat")
    return sum(map(int, re.findall(r"^pool_main:write,[^,]+,(\d+),", stats, re.MULTILINE)))


async def test_more_devices_than_an_address_may_have_connections_are_all_served() -> None:
    async with PolicyRig("", gateway={"maxconn": 600}) as rig, AsyncExitStack() as held:
        await rig.serve()
        for _ in range(350):
            client = await connect(rig, held)
            assert (await client.send("POST", "/", INFO, VERSION)).status == 200


async def test_an_address_whose_connections_send_nothing_gets_half_of_the_gateway() -> None:
    async with PolicyRig("", gateway={"maxconn": 640}) as rig, AsyncExitStack() as held:
        await rig.serve()
        for _ in range(321):
            with suppress(ConnectionResetError):
                await connect(rig, held)
        assert await until(rig.driver.connections.refused) == {"127.0.0.1": 1}


@pytest.mark.parametrize("is_proxied", [False, True])
async def test_an_address_near_its_limit_loses_keep_alive(*, is_proxied: bool) -> None:
    async with limited_rig(is_proxied=is_proxied) as rig, AsyncExitStack() as held:
        await rig.serve()
        for number in range(10):
            client = await connect(rig, held)
            response = await client.send("POST", "/", INFO, VERSION)
            assert response.status == 200
            assert (response.headers.get("connection") == "close") == (number >= 3)


@pytest.mark.parametrize("is_proxied", [False, True])
async def test_idle_http2_connections_make_room_but_a_waiting_one_stays(*, is_proxied: bool) -> None:
    async with limited_rig(is_proxied=is_proxied) as rig, AsyncExitStack() as held:
        node = await rig.serve()
        node.gate.clear()
        waiting = asyncio.create_task(http2_status(await connect(rig, held)))
        await until(lambda: node.requests)
        idle = [await connect(rig, held) for _ in range(3)]
        for client in idle:
            assert await http2_status(client, call("getNeighbors")) == 403
        assert await until(lambda: rig.driver.connections.close_idle(rig.settings.gateway)) == 1
        await until(lambda: any(client.reader.at_eof() for client in idle))
        node.gate.set()
        assert await waiting == 200
        assert await http2_status(await connect(rig, held)) == 200


async def test_refused_connections_are_reported_with_their_address() -> None:
    async with calm_lab() as lab, Gateway([await lab.add("iri")]) as gateway, AsyncExitStack() as held:
        policy = gateway.config.with_name("policy.toml")
        policy.write_text(f'kind = "iri"\n{LIMITED}')
        assert (await gateway.cli("policy", "apply", str(policy))).code == 0
        for _ in range(5):
            with suppress(ConnectionResetError):
                await held.enter_async_context(Client(urlsplit(gateway.url).port or 0))

        async def is_reported() -> bool:
            documents = [await gateway.api("GET", f"/api/v1/{path}") for path in ("events", "alerts")]
            return all("connections from 127.0.0.1 are refused" in json.dumps(each) for each in documents)

        await until(is_reported)


BANNING = BEHIND + "[budget]\nban_after = 5\n"
LARGE_AND_BROKEN = INFO[:-1] + b" " * 60_000


@pytest.mark.parametrize(
    "broken", [INFO[:-1], INFO + b"\0", LARGE_AND_BROKEN], ids=["short", "long", "large"]
)
async def test_malformed_requests_ban_an_address_only_once_it_is_not_mostly_valid(broken: bytes) -> None:
    async with PolicyRig(BANNING) as rig:
        await rig.serve()
        for _ in range(50):
            await rig.ask()
        assert {(await rig.ask(broken)).status for _ in range(10)} == {400}
        assert (await rig.ask()).status == 200
        for _ in range(30):
            await rig.ask(broken)
        assert rule(await rig.ask()) == "banned"


@pytest.mark.parametrize(("body", "key"), [(INFO, "guess"), (b'{"command":"a","command":"b"}', "")])
async def test_valid_requests_excuse_neither_guessed_keys_nor_evasions(body: bytes, key: str) -> None:
    async with PolicyRig(f'{BANNING}[keys.shop]\nhash = "{"a" * 64}"\n') as rig:
        await rig.serve()
        for _ in range(50):
            await rig.ask()
        for _ in range(5):
            await rig.ask(body, X_Api_Key=key)
        assert rule(await rig.ask()) == "banned"


TRANSACTIONS = {
    "iri": ("/", call("storeTransactions", trytes=["9" * 2673])),
    "hornet": ("/api/core/v2/blocks", b'{"protocolVersion":2,"parents":["0x11"],"nonce":"7"}'),
    "rebased": ("/", rpc("iota_executeTransactionBlock", "AA==", ["AA=="])),
    "evm": ("/", rpc("eth_sendRawTransaction", "0x02" + "11" * 100)),
}
TWO_SLOTS = BEHIND + "[classes.write]\nconcurrency = 2\n"


def accept(_: object) -> bytes:
    return http(body=b'{"jsonrpc":"2.0","id":1,"result":"0x1"}')


async def fill(rig: PolicyRig, count: int) -> list[Node]:
    """Send transactions from one address, which the nodes hold until all have arrived. Returns the nodes that got any."""
    path, body = TRANSACTIONS[rig.kind]
    sent: list[asyncio.Task[Response]] = []

    async def have_arrived() -> bool:
        return await queued(rig) + sum(len(node.requests) for node in rig.nodes) == len(sent)

    for node in rig.nodes:
        node.requests.clear()
        node.gate.clear()
    for _ in range(count):
        sent.append(asyncio.create_task(rig.ask(body, path=path, Content_Type="application/json")))
        await until(have_arrived)
    for node in rig.nodes:
        node.gate.set()
    assert {response.status for response in await asyncio.gather(*sent)} == {200}
    return [node for node in rig.nodes if node.requests]


@pytest.mark.parametrize(("kind", "used"), [("iri", 3), ("hornet", 3), ("rebased", 3), ("evm", 1)])
async def test_transactions_leave_a_long_queue_unless_they_need_order(kind: str, used: int) -> None:
    async with PolicyRig(TWO_SLOTS, kind=kind) as rig:
        for name in "abc":
            await rig.serve(name, accept)
        assert len(await fill(rig, 3)) == 1
        assert len(await fill(rig, 9)) == used


@pytest.mark.parametrize("kind", ["iri", "hornet", "rebased"])
@pytest.mark.parametrize("is_volunteers_client", [False, True])
async def test_transactions_leave_a_queue_only_for_trusted_nodes(
    kind: str, *, is_volunteers_client: bool
) -> None:
    # The relay gives a preferred payment to a trusted node before it can queue; `trust/test_preference.py` tests that.
    unpreferred = (
        "[methods.iota_executeTransactionBlock]\nprefer_trusted = false\n" if kind == "rebased" else ""
    )
    async with PolicyRig(TWO_SLOTS + unpreferred, kind=kind) as rig:
        nodes = [await rig.serve(name, accept) for name in "abc"]
        [own] = await fill(rig, 1)
        trusted, untrusted = (node for node in nodes if node is not own)
        volunteers = [untrusted, own] if is_volunteers_client else [untrusted]
        await rig.set_owners(**{node.name: node.name for node in volunteers})
        await fill(rig, 12)
        assert len(trusted.requests) >= 5
        assert not untrusted.requests


async def test_a_steady_upload_outlasts_the_client_timeout_and_a_stalled_one_does_not() -> None:
    async with PolicyRig(gateway={"client_timeout": 2.0}) as rig:
        await rig.serve()
        body = INFO.ljust(8000)
        async with rig.client() as steady, rig.client() as stalled:
            stalled.writer.write(head_of(body) + body[:4000])
            steady.writer.write(head_of(body))
            for start in range(0, len(body), 500):
                steady.writer.write(body[start : start + 500])
                await asyncio.sleep(0.2)
            assert (await steady.response()).status == 200
            assert (await stalled.response()).status == 408
