"""Each connection's file descriptor is closed exactly once."""

from __future__ import annotations

import asyncio
import select
import socket
import struct

import pytest

from nodegate.base.process.event_loop import EventLoop
from support import TEST_TIMEOUT


def connected_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        server, _ = listener.accept()
    server.settimeout(TEST_TIMEOUT)
    return client, server


def test_a_reset_before_the_tls_handshake_leaves_no_stale_descriptor() -> None:
    client, server = connected_pair()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    server.close()
    reset = select.poll()
    reset.register(client, select.POLLERR)
    assert reset.poll(1000 * TEST_TIMEOUT)
    with asyncio.Runner(loop_factory=EventLoop) as runner, pytest.raises(ConnectionError):
        runner.run(asyncio.open_connection(sock=client, ssl=True, server_hostname="node"))
    assert client.detach() == -1


def test_the_transport_uses_and_closes_the_descriptor() -> None:
    client, server = connected_pair()

    async def send() -> None:
        _, writer = await asyncio.open_connection(sock=client)
        assert writer.get_extra_info("socket").getpeername() == server.getsockname()
        writer.write(b"request")
        writer.close()
        await writer.wait_closed()

    with server, server.makefile("rb") as received, asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(send())
        assert received.read() == b"request"
