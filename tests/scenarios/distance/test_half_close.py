"""A client that closes its sending side right after its request gets the response. One that does so later has left."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import PoolView
from support import TEST_TIMEOUT, free_port, until
from support.certificates import Authority
from support.dataplane.dataplane_support import WEBSOCKET, Rig, call, server
from support.dataplane.rpc_nodes import ADDRESS, MISSING, NONCE, RpcPool, encoded, responding, rpc, rpc_pool
from support.links import Internet

pytestmark = pytest.mark.scenario

CALLS = {
    "read": NONCE,
    "write": rpc("eth_sendRawTransaction", "0x02" + "ab" * 100),
    "batch": [NONCE, rpc("eth_call", {"to": ADDRESS}, "latest", call_id=2)],
    "upload through the relay": rpc("eth_sendRawTransaction", "0x02" + "ab" * 120_000),
}
STYLES = ("HTTP/1.0", "HTTP/1.1", "HTTP/1.1\r\nConnection: close")
ENDINGS = ("plain", "tls-fin", "tls-alert")
RESULT = b'"0x1"'


def request_of(body: bytes, style: str = "HTTP/1.1") -> bytes:
    head = f"POST / {style}\r\nHost: x\r\nX-Forwarded-For: 192.0.2.1\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


@dataclass
class Device:
    """A client that closes its sending side, and reads until the gateway closes too."""

    port: int
    ending: str = "plain"

    async def send(self, request: bytes, pause: float = 0.0) -> bytes:
        with await asyncio.to_thread(self._connect) as connection:
            # Without a pause, the end shares the request's last packet, so that a busy machine cannot delay it.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, not pause)
            await asyncio.to_thread(connection.sendall, request)
            await asyncio.sleep(pause)
            self._end(connection)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, False)
            return await asyncio.to_thread(_read_all, connection)

    def _connect(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), TEST_TIMEOUT)
        if self.ending == "plain":
            return connection
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context.wrap_socket(connection)

    def _end(self, connection: socket.socket) -> None:
        if self.ending != "tls-alert":
            socket.socket.shutdown(connection, socket.SHUT_WR)  # that of a TLS socket would stop decrypting
            return
        assert isinstance(connection, ssl.SSLSocket)
        # `unwrap` fails if the response arrives before it returns.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, True)
        connection.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            connection.unwrap()
        connection.settimeout(TEST_TIMEOUT)


def _read_all(connection: socket.socket) -> bytes:
    received = b""
    with suppress(ssl.SSLZeroReturnError):
        while chunk := connection.recv(1 << 20):
            received += chunk
    return received


@pytest.fixture
async def pool(tmp_path: Path) -> AsyncIterator[RpcPool]:
    certificate = tmp_path / "gateway.pem"
    certificate.write_text(Authority().issue("localhost"))
    tls = {"tls_certificate": certificate, "tls_listen": [f"127.0.0.1:{free_port()}"]}
    async with rpc_pool(**tls) as found:
        yield found


def devices_of(pool: RpcPool) -> list[Device]:
    tls_port = int(pool.rig.settings.gateway.tls_listen[0].rpartition(":")[2])
    return [Device(pool.rig.port if ending == "plain" else tls_port, ending) for ending in ENDINGS]


async def test_every_kind_of_call_gets_its_response(pool: RpcPool) -> None:
    for device in devices_of(pool):
        for style in STYLES:
            for name, document in CALLS.items():
                assert RESULT in await device.send(request_of(encoded(document), style)), (
                    device,
                    style,
                    name,
                )
        assert (await device.send(request_of(encoded(NONCE)) * 3)).count(RESULT) == 3


async def test_a_call_fails_over(pool: RpcPool) -> None:
    for device in devices_of(pool):
        for fault in (responding(MISSING), lambda _: None):
            pool.reset(fault)
            assert RESULT in await device.send(request_of(encoded(NONCE))), device
            assert pool.reached[0] == 1


async def test_concurrent_uploads_of_any_size_get_their_responses(pool: RpcPool) -> None:
    """The kernel's times of the last data and the last acknowledgement then come in either order."""

    async def upload(device: Device) -> None:
        for size in range(1000, 120_000, 2000):
            transaction = rpc("eth_sendRawTransaction", "0x02" + "ab" * size)
            assert RESULT in await device.send(request_of(encoded(transaction))), (device, size)

    await asyncio.gather(*map(upload, devices_of(pool)))


async def test_a_large_response_is_complete(pool: RpcPool) -> None:
    result = "0x" + "ab" * 1_000_000
    pool.reset(responding({"result": result}))
    for device in devices_of(pool):
        assert result.encode() in await device.send(request_of(encoded(NONCE), "HTTP/1.0")), device


async def test_equal_calls_share_a_response(pool: RpcPool) -> None:
    view = PoolView(pool="main", height=5, chain="1")
    await pool.rig.driver.set_pools({"main": PoolSnapshot(view=view, level=True, affine=True)}, {})
    request = request_of(encoded(rpc("eth_chainId")))
    for _ in range(2):
        responses = await asyncio.gather(*(device.send(request) for device in devices_of(pool)))
        assert all(RESULT in response for response in responses)
    assert sum(pool.reached) == 1


async def test_a_late_end_or_a_truncated_request_cancels_the_call(pool: RpcPool) -> None:
    for node in pool.nodes:
        node.gate.clear()
    request = request_of(encoded(NONCE))
    for device in devices_of(pool):
        for sent, pause in ((request, 0.5), (request[:-1], 0), (request[:20], 0)):
            response = await device.send(sent, pause)
            assert response[9:12] in {b"", b"400", b"499"}, (device, sent)
    for node in pool.nodes:
        node.gate.set()


async def test_calls_of_closed_connections_count_towards_their_clients_limit() -> None:
    async with rpc_pool("max_concurrent = 5\n", size=1) as pool:
        pool.nodes[0].gate.clear()
        for _ in range(50):
            with socket.create_connection(("127.0.0.1", pool.rig.port)) as connection:
                connection.sendall(request_of(encoded(NONCE)), socket.MSG_MORE)
        await until(lambda: sum(line["status"] != 200 for line in pool.rig.lines()) == 45)
        await until(lambda: pool.reached == [5])
        pool.nodes[0].gate.set()

        async def all_are_closed() -> bool:
            (descriptors,) = await RuntimeSocket(pool.rig.driver.paths.runtime_socket).send(["show fd"])
            return " fe=clients mux=" not in descriptors

        await until(all_are_closed)


async def test_a_distant_client_may_close_a_round_trip_later(net: Internet) -> None:
    async with Rig({"gateway": {"access_log": False}}) as rig:
        node = await rig.node("distant")
        for port in (rig.port, node.port):
            net.link(f"http://127.0.0.1:{port}", rtt=0.3)
        await rig.add(server(node))
        response = await Device(rig.port).send(request_of(call("getNodeInfo")), pause=0.3)
        assert response.endswith(b'{"ok":true}')


async def test_the_end_of_a_websocket_reaches_its_node() -> None:
    async with Rig() as rig, rig.client() as client:
        await rig.add(server(await rig.node("one")))
        assert (await client.send(headers=WEBSOCKET)).status == 101
        client.writer.write(b"last")
        client.writer.write_eof()
        await asyncio.wait_for(client.reader.read(), TEST_TIMEOUT)
