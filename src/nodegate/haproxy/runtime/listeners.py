"""Holds copies of HAProxy's listening sockets, so that clients wait in the kernel's accept queue instead of being
refused while a dead HAProxy is replaced.

This uses HAProxy's mechanism for seamless reloads. The daemon fetches the sockets from the running HAProxy, as a new
worker would. It then offers them on a Unix socket, from which the next HAProxy fetches them with its option `-x`."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from nodegate.base.net.addresses import split_host_port
from nodegate.errors import Conflict

log = logging.getLogger("nodegate.dataplane")

REQUEST = b"_getsocks\n"
TRANSFER_TIMEOUT = 2.0
"""The timeout in seconds for each step of passing listening sockets between HAProxy and the daemon. HAProxy's thread
blocks during a step, for at most one second."""
MAX_SOCKETS = 252
"""The most socket descriptors that HAProxy sends or accepts in one message."""
_COUNT = struct.Struct("i")
_NO_NAMES = b"\0\0" + _COUNT.pack(0)
"""The metadata that HAProxy expects with each passed socket, here without a network namespace or a bound interface."""

Addresses = frozenset[tuple[str, int]]
"""IP addresses with their ports."""


class Listeners:
    """Holds copies of HAProxy's listening sockets for clients, and passes them to the next HAProxy over the Unix socket
    at `offer`."""

    def __init__(self, runtime: Path, offer: Path) -> None:
        self._runtime = runtime
        self._offer = offer
        self._held: list[socket.socket] = []
        self._offering: asyncio.Task[None] | None = None

    @property
    def addresses(self) -> Addresses:
        """The addresses and ports of the held sockets. Clients can connect to them even while HAProxy is down."""
        return _addresses(self._held)

    async def hold(self) -> bool:
        """Fetch copies of HAProxy's listening sockets, so that they stay open if HAProxy crashes. The previous copies
        are closed even if this fails, because clients must not queue on addresses that HAProxy no longer serves.

        Return False if HAProxy was too busy to respond, in which case the caller should try again."""
        in_time = True
        try:
            found = await asyncio.to_thread(fetch_listeners, self._runtime)
        except (OSError, struct.error) as error:
            log.info("HAProxy's listeners are not held: %s", error)
            found = []
            in_time = not isinstance(error, TimeoutError)
        before = self._held
        self._held = found
        _close(before)
        if found and self._offering is None:
            self._offering = asyncio.create_task(self._serve(), name="offer listeners")
        return in_time

    def release(self) -> None:
        """Close the daemon's copies of the listening sockets. From now on, clients are refused while HAProxy is
        down."""
        if self._offering is not None:
            self._offering.cancel()
            self._offering = None
        _close(self._held)
        self._held = []
        self._offer.unlink(missing_ok=True)

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        self._offer.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(str(self._offer))
            self._offer.chmod(0o600)
            server.listen()
            server.setblocking(False)
            while True:
                client, _ = await loop.sock_accept(server)
                with client, suppress(OSError, TimeoutError):
                    async with asyncio.timeout(TRANSFER_TIMEOUT):
                        if await loop.sock_recv(client, len(REQUEST)) != REQUEST:
                            continue
                        handles = [held.fileno() for held in self._held[:MAX_SOCKETS]]
                        await loop.sock_sendall(client, _COUNT.pack(len(handles)))
                        if handles:
                            socket.send_fds(client, [_NO_NAMES * len(handles)], handles)
                            await loop.sock_recv(client, _COUNT.size)


def fetch_listeners(owner: Path) -> list[socket.socket]:
    """Fetch copies of the client listeners from `owner`, the socket of HAProxy or of a process that offers them.
    Blocks. Raises OSError or struct.error if nothing listens there or the transfer fails."""
    handles: list[int] = []
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TRANSFER_TIMEOUT)
        connection.connect(str(owner))
        connection.sendall(REQUEST)
        (count,) = _COUNT.unpack(connection.recv(_COUNT.size, socket.MSG_WAITALL))
        while len(handles) < count:
            data, more, _, _ = socket.recv_fds(connection, 65_536, MAX_SOCKETS + 1)
            if not data:
                break
            connection.sendall(_COUNT.pack(0))
            for handle in more:
                # Close-on-exec must be set here, because `socket.recv_fds` ignores its `flags` argument.
                os.set_inheritable(handle, False)
            handles += more
    found = [socket.socket(fileno=handle) for handle in handles]
    kept = [each for each in found if _reusable(each)]
    _close([each for each in found if each not in kept])
    return kept


def offered_addresses(offer: Path) -> Addresses:
    """Return the addresses of the listening sockets that the daemon holds for the next HAProxy, by asking on the Unix
    socket `offer`. The result is empty if nothing responds there. Blocks."""
    try:
        sockets = fetch_listeners(offer)
    except (OSError, struct.error):
        return frozenset()
    addresses = _addresses(sockets)
    _close(sockets)
    return addresses


def _addresses(sockets: Iterable[socket.socket]) -> Addresses:
    return frozenset((name[0], name[1]) for name in (each.getsockname() for each in sockets))


def _reusable(listener: socket.socket) -> bool:
    """Whether the daemon should hold this listening socket for the next HAProxy.

    Unix sockets are excluded, because they must close when HAProxy dies. So is an IPv6 socket on a single address: the
    kernel marks it as "IPv6 only", and HAProxy would open a second one instead of reusing it."""
    if listener.family == socket.AF_INET6:
        return not listener.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    return listener.family == socket.AF_INET


def _close(sockets: list[socket.socket]) -> None:
    for each in sockets:
        each.close()


BIND_TIMEOUT = 2.0
"""Seconds to wait for an address that a dying HAProxy may still hold."""

_POLL_INTERVAL = 0.02
LISTEN_ERRORS = {
    errno.EADDRINUSE: "is in use by another program: stop it, or choose another address",
    errno.EACCES: "needs privileges: choose a port above 1023, or give HAProxy the right to bind it",
    errno.EADDRNOTAVAIL: "is not an address of this machine",
}


async def wait_for_addresses(
    listen: Iterable[str],
    held: Addresses = frozenset(),
    *,
    same_privileges: bool = True,
    key: str = "gateway.listen",
) -> None:
    """Wait until HAProxy can bind all addresses in `listen`. Raises Conflict, naming the address, if it cannot. HAProxy
    itself would miss a conflict with another HAProxy of the same user, and silently share the port (SO_REUSEPORT).

    - `held`: addresses whose sockets the daemon keeps open for HAProxy. They count as free.
    - `same_privileges`: False if HAProxy may bind ports that this process cannot. Permission errors are then ignored.
    - `key`: the setting that the error names."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + BIND_TIMEOUT
    for address in listen:
        while (error := await loop.run_in_executor(None, _bind_error, address, held)) is not None:
            if error.errno == errno.EACCES and not same_privileges:
                break
            if error.errno != errno.EADDRINUSE or loop.time() > deadline:
                reason = LISTEN_ERRORS.get(error.errno or 0) or f"cannot be bound: {error.strerror}"
                raise Conflict(f"{key}: {address} {reason}") from error
            await asyncio.sleep(_POLL_INTERVAL)


def _bind_error(listen: str, held: Addresses) -> OSError | None:
    host, port = split_host_port(listen)
    interface = None if host == "*" else host
    try:
        found = socket.getaddrinfo(interface, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        if any(address[:2] in held for *_, address in found):
            return None
        for family, kind, protocol, _, address in found[:1]:
            with socket.socket(family, kind, protocol) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(address)
                probe.listen(1)
    except OSError as error:
        return error
    return None
