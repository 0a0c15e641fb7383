"""TCP sockets by local port from the kernel's inet_diag over netlink. Needs no root.

Layouts: linux/inet_diag.h, linux/sock_diag.h and linux/tcp.h.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from nodegate.errors import NotFound, Refused, Unavailable

SOCK_DIAG_BY_FAMILY = 20
NETLINK_SOCK_DIAG = 4
NLM_F_REQUEST_DUMP = 0x301
NLMSG_ERROR = 2
NLMSG_DONE = 3
NLM_F_DUMP_INTR = 0x10
INET_DIAG_INFO = 2
CLONE_NEWNET = 0x40000000
BUFFER_BYTES = 1 << 20
ATTEMPTS = 3

_HEADER = struct.Struct("=IHHII")
_REQUEST = struct.Struct("=BBBxI")
_MESSAGE = struct.Struct("=IHH8xxB54xIIII")
"""A netlink header (length, type, flags) and an inet_diag_msg (state, queues, uid, inode). Attributes follow it."""
_ATTRIBUTE = struct.Struct("=HH")
_TIMES = struct.Struct("=44xI4xI72xQ20xI")
"""Fields of tcp_info: last_data_sent and last_data_recv (in milliseconds ago), bytes_received, and data_segs_out, which
needs Linux 4.6."""

ESTABLISHED = 1
FIN_WAIT2 = 5
CLOSE_WAIT = 8
LISTEN = 10
"""The kernel's number for the TCP state of a listening socket. The preceding constants number other TCP states."""
LISTENING = 1 << LISTEN
CONNECTED = 1 << ESTABLISHED | 1 << FIN_WAIT2 | 1 << CLOSE_WAIT
FAMILIES = (socket.AF_INET, socket.AF_INET6)


class Socket(NamedTuple):
    """One socket. `waiting` is the unread bytes or, for a listener, the accept queue length (limit: `backlog_limit`).
    `owed` is the milliseconds that its client has waited for a response, or -1 if it is not waiting."""

    state: int
    waiting: int
    backlog_limit: int
    uid: int
    inode: int
    owed: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SocketCounts:
    """Socket counts for one local port.

    `owed` counts established connections whose client has waited at least the given time for a response, and
    `unread` those with bytes that the node has not read. `backlog` and `backlog_limit` describe the accept queue.
    `inodes` and `uids` identify the listening sockets and their owners.
    """

    established: int
    close_wait: int
    fin_wait: int
    owed: int
    unread: int
    listening: int
    backlog: int
    backlog_limit: int
    inodes: tuple[int, ...]
    uids: tuple[int, ...]


class InetDiag:
    """Queries the kernel for the sockets of one network namespace."""

    def __init__(self, namespace: Path | None = None) -> None:
        """Open a netlink socket in `namespace` (None: this process's own). Raises Refused or NotFound if it cannot."""
        self._socket = _netlink() if namespace is None else _netlink_in(namespace)

    def close(self) -> None:
        self._socket.close()

    def count(self, port: int, owed_after: float) -> SocketCounts:
        """Count the TCP sockets whose local port is `port`. Raises Unavailable if the kernel does not respond.

        Listing connections is slow, while listing listeners is cheap. If only IPv4 or only IPv6 has a listener on the
        port, the connections of the other address family are therefore skipped.
        """
        by_family = {family: self._dump(family, port, LISTENING) for family in FAMILIES}
        listening = [each for found in by_family.values() for each in found]
        families = [family for family, found in by_family.items() if found or not listening]
        connected = [each for family in families for each in self._dump(family, port, CONNECTED)]
        established = [each for each in connected if each.state == ESTABLISHED]
        return SocketCounts(
            established=len(established),
            close_wait=sum(each.state == CLOSE_WAIT for each in connected),
            fin_wait=sum(each.state == FIN_WAIT2 for each in connected),
            owed=sum(each.owed >= int(owed_after * 1000) for each in established),
            unread=sum(each.waiting > 0 for each in established),
            listening=len(listening),
            backlog=sum(each.waiting for each in listening),
            backlog_limit=sum(each.backlog_limit for each in listening),
            inodes=tuple(each.inode for each in listening),
            uids=tuple(sorted({each.uid for each in listening})),
        )

    def _dump(self, family: int, port: int, states: int) -> list[Socket]:
        """Dump one family's sockets in `states`, retrying if the tables changed during the dump."""
        # Put the port into the request's source port field, so that the kernel returns only the sockets on that port.
        sockid = struct.pack(">HH", port, 0) + bytes(44)
        body = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), states) + sockid
        for _ in range(ATTEMPTS):
            self._socket.send(
                _HEADER.pack(16 + len(body), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST_DUMP, 1, 0) + body
            )
            found, interrupted = self._read_dump(family)
            if not interrupted:
                break
        return found

    def _read_dump(self, family: int) -> tuple[list[Socket], bool]:
        """Read a dump: its sockets, and whether it was interrupted by a change."""
        found: list[Socket] = []
        interrupted = False
        while True:
            try:
                data = self._socket.recv(BUFFER_BYTES)
            except OSError as error:
                raise Unavailable(f"the kernel's inet_diag does not respond: {error.strerror}") from error
            offset = 0
            end = len(data)
            data += bytes(_MESSAGE.size)  # padding, because the final message is shorter than _MESSAGE
            while offset < end:
                length, kind, flags, state, waiting, backlog_limit, uid, inode = _MESSAGE.unpack_from(
                    data, offset
                )
                interrupted = interrupted or bool(flags & NLM_F_DUMP_INTR)
                if kind == NLMSG_DONE:
                    return found, interrupted
                if kind == NLMSG_ERROR:
                    code = -struct.unpack_from("=i", data, offset + 16)[0]
                    if code == errno.ENOENT and family == socket.AF_INET6:
                        return [], False  # a kernel without IPv6
                    message = f"{os.strerror(code)} (is the module tcp_diag there?)"
                    raise Unavailable(f"the kernel's inet_diag refuses: {message}")
                owed = _owed(data, offset, length, waiting) if state == ESTABLISHED else -1
                found.append(Socket(state, waiting, backlog_limit, uid, inode, owed))
                offset += length + 3 & ~3


def _owed(data: bytes, offset: int, length: int, waiting: int) -> int:
    """The milliseconds that a socket's client has waited for a response; -1 if it is not waiting or that is unknown.

    The socket's inet_diag message is at `offset` in `data`. `waiting` is the number of bytes that the node has not
    read."""
    end = offset + length
    offset = offset + _MESSAGE.size
    attribute = _ATTRIBUTE.unpack_from
    while offset < end:
        size, kind = attribute(data, offset)
        if kind == INET_DIAG_INFO and size >= 4 + _TIMES.size:
            sent, last_received, received, segments = _TIMES.unpack_from(data, offset + 4)
            if received and (last_received < sent or waiting or not segments):
                return int(last_received)
            return -1
        offset += size + 3 & ~3 or 4
    return -1


def _netlink() -> socket.socket:
    try:
        sock = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG)
    except OSError as error:
        raise Unavailable(f"no inet_diag on this machine: {error.strerror}") from error
    sock.settimeout(10)
    return sock


def _netlink_in(namespace: Path) -> socket.socket:
    """Open a netlink socket in another network namespace.

    A socket stays in the namespace where it was created, so only a short-lived thread has to enter it."""

    def make() -> socket.socket:
        with namespace.open("rb") as handle:
            if ctypes.CDLL(None, use_errno=True).setns(handle.fileno(), CLONE_NEWNET):
                code = ctypes.get_errno()
                raise OSError(code, os.strerror(code))
        return _netlink()

    try:
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(make).result()
    except FileNotFoundError as error:
        raise NotFound(f"there is no network namespace {namespace}") from error
    except OSError as error:
        message = f"cannot look into the network namespace {namespace} ({error.strerror}): run it as root"
        raise Refused(message) from error
