"""Addresses are tried before HAProxy gets them."""

from __future__ import annotations

import asyncio
import errno
import socket

import pytest

from nodegate.errors import Conflict
from nodegate.haproxy.runtime import listeners
from nodegate.haproxy.runtime.listeners import wait_for_addresses
from support import TEST_TIMEOUT, free_port


async def test_free_addresses_pass() -> None:
    await wait_for_addresses([f"127.0.0.1:{free_port()}", f"*:{free_port()}", f"localhost:{free_port()}"])


async def test_an_address_in_use_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listeners, "BIND_TIMEOUT", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        place = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(Conflict, match=f"{place} is in use by another program"):
            await wait_for_addresses([place])


async def test_an_address_that_becomes_free_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listeners, "BIND_TIMEOUT", TEST_TIMEOUT)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        waiting = asyncio.create_task(wait_for_addresses([f"127.0.0.1:{taken.getsockname()[1]}"]))
        await asyncio.wait([waiting], timeout=0.1)
        assert not waiting.done()
    await waiting


async def test_an_address_of_another_machine_is_named() -> None:
    with pytest.raises(Conflict, match=r"192\.0\.2\.7:8000 is not an address of this machine"):
        await wait_for_addresses(["192.0.2.7:8000"])


async def test_an_address_that_is_held_for_haproxy_is_free_for_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as held:
        name = held.getsockname()
        await wait_for_addresses([f"127.0.0.1:{name[1]}"], frozenset({name}))


async def test_a_port_that_needs_rights_is_left_to_a_haproxy_that_has_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listeners, "_bind_error", lambda *_: PermissionError(errno.EACCES, "no"))
    with pytest.raises(Conflict, match="needs privileges"):
        await wait_for_addresses(["*:443"])
    await wait_for_addresses(["*:443"], same_privileges=False)
