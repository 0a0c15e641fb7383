"""Listening sockets that are handed on."""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from nodegate.haproxy.runtime.listeners import Listeners, fetch_listeners, offered_addresses
from support import until


def listening(family: socket.AddressFamily, host: str) -> socket.socket:
    made = socket.socket(family)
    if family == socket.AF_INET6:
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    made.bind((host, 0))
    made.listen()
    return made


@contextmanager
def haproxy(place: Path, *sockets: socket.socket) -> Iterator[None]:
    """Gives its sockets once, as HAProxy does."""

    def give() -> None:
        client, _ = server.accept()
        with client:
            assert client.recv(100) == b"_getsocks\n"
            client.sendall(struct.pack("i", len(sockets)))
            socket.send_fds(client, [b"\0" * 6 * len(sockets)], [each.fileno() for each in sockets])
            client.recv(4)

    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(place))
        server.listen()
        thread = threading.Thread(target=give)
        thread.start()
        yield
        thread.join()


async def test_clients_can_wait_on_what_is_held_and_the_next_haproxy_gets_it(tmp_path: Path) -> None:
    runtime = tmp_path / "runtime"
    offer = tmp_path / "offer"
    listeners = Listeners(runtime, offer)
    with ExitStack() as stack:
        four = stack.enter_context(listening(socket.AF_INET, "127.0.0.1"))
        six = stack.enter_context(listening(socket.AF_INET6, "::"))
        places = {each.getsockname()[:2] for each in (four, six)}
        address = four.getsockname()
        stack.enter_context(haproxy(runtime, four, six))
        await listeners.hold()
    assert listeners.addresses == places
    with socket.create_connection(address, timeout=20):
        await until(offer.exists)
        assert await asyncio.to_thread(offered_addresses, offer) == places
    listeners.release()
    assert await asyncio.to_thread(offered_addresses, offer) == frozenset()
    with socket.socket() as late:
        assert late.connect_ex(address) != 0


async def test_sockets_that_a_new_haproxy_would_not_adopt_are_not_held(tmp_path: Path) -> None:
    """Clients would wait there for ever: HAProxy opens a new socket beside one on a single IPv6 address."""
    listeners = Listeners(tmp_path / "runtime", tmp_path / "offer")
    own = socket.socket(socket.AF_UNIX)
    own.bind(str(tmp_path / "own"))
    with own, listening(socket.AF_INET6, "::1") as six, haproxy(tmp_path / "runtime", six, own):
        await listeners.hold()
    assert listeners.addresses == frozenset()


async def test_programs_that_nodegate_starts_do_not_hold_the_listeners_too(tmp_path: Path) -> None:
    """They outlive it, and would keep the next HAProxy from its addresses."""
    with listening(socket.AF_INET, "127.0.0.1") as four, haproxy(tmp_path / "runtime", four):
        (held,) = await asyncio.to_thread(fetch_listeners, tmp_path / "runtime")
    with held:
        assert held.get_inheritable() is False


async def test_without_a_running_haproxy_no_listeners_are_held(tmp_path: Path) -> None:
    listeners = Listeners(tmp_path / "runtime", tmp_path / "offer")
    await listeners.hold()
    assert listeners.addresses == frozenset()
    assert not (tmp_path / "offer").exists()
    listeners.release()
