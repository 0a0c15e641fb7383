"""The links do to real connections what the other scenarios of this folder rely on."""

from __future__ import annotations

import socket
import time

import pytest

pytestmark = pytest.mark.scenario


@pytest.fixture
def server(net):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener, net.link(f"tcp://127.0.0.1:{listener.getsockname()[1]}")


def test_a_handshake_takes_a_round_trip(server) -> None:
    listener, link = server
    link.rtt = 0.2
    start = time.monotonic()
    with socket.create_connection(listener.getsockname(), 10, ("127.0.9.2", 0)):
        assert time.monotonic() - start >= link.rtt
    assert link.connections == 1


def test_a_slow_and_lossy_link_delivers_everything_at_its_rate(server) -> None:
    listener, link = server
    link.rate, link.loss = 50_000, 0.05
    text = bytes(range(250)) * 80
    with socket.create_connection(listener.getsockname(), 10) as client, listener.accept()[0] as accepted:
        start = time.monotonic()
        client.sendall(text)
        assert accepted.recv(len(text), socket.MSG_WAITALL) == text
        assert time.monotonic() - start >= len(text) / link.rate
    assert link.bytes > len(text)


def test_a_forgotten_connection_is_silent_while_a_new_one_works(server) -> None:
    listener, link = server
    with socket.create_connection(listener.getsockname(), 10) as old, listener.accept()[0] as old_end:
        link.forget()
        old.sendall(b"old")
        with socket.create_connection(listener.getsockname(), 10) as new, listener.accept()[0] as new_end:
            new.sendall(b"new")
            assert new_end.recv(3) == b"new"
        for end in (old, old_end):
            end.setblocking(False)
            with pytest.raises(BlockingIOError):
                end.recv(1)
