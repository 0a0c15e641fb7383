"""Connects to a host that has several addresses, so that a dead address family delays it only briefly (RFC 8305)."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress

import aiohappyeyeballs

from nodegate.base.net.addresses import is_ipv6

ATTEMPT_DELAY = 0.25
"""Seconds after which a connection attempt to the next address starts in parallel. Attempts alternate between IPv6 and
IPv4."""


async def resolve(host: str) -> tuple[str, ...]:
    """All addresses of `host` in the system's order of preference. Raises OSError or UnicodeError. Uses a daemon
    thread: the default pool is joined at exit, so a dead name server would block `nodegate check` for half a minute."""
    result: Future[tuple[str, ...]] = Future()
    result.set_running_or_notify_cancel()  # a lookup cannot be cancelled

    def work() -> None:
        try:
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            result.set_result(tuple(dict.fromkeys(str(entry[4][0]) for entry in found)))
        except (OSError, UnicodeError) as error:
            result.set_exception(error)

    threading.Thread(target=work, name=f"lookup {host}", daemon=True).start()
    return await asyncio.wrap_future(result)


async def connect(addresses: Sequence[str], port: int) -> socket.socket:
    """A socket that is connected to the first of the IP `addresses` to accept. Raises OSError if all of them fail."""
    attempts: list[aiohappyeyeballs.AddrInfoType] = [
        (socket.AF_INET6 if is_ipv6(each) else socket.AF_INET, socket.SOCK_STREAM, 0, "", (each, port))
        for each in addresses
    ]
    return await aiohappyeyeballs.start_connection(attempts, happy_eyeballs_delay=ATTEMPT_DELAY)


async def first_reachable(addresses: Sequence[str], port: int) -> str | None:
    """Return the first of the IP `addresses` that accepts a connection, or None if all fail. The test connection is
    closed again: this is for HTTP clients that can be given an address, but not a connected socket."""
    with suppress(OSError), await connect(addresses, port) as connection:
        return str(connection.getpeername()[0])
    return None
