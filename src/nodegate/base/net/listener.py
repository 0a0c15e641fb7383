"""Listening sockets, with errors that name the setting."""

from __future__ import annotations

import os
import socket

from nodegate.base.net.addresses import split_host_port
from nodegate.errors import Conflict


def bind_listener(address: str, *, key: str, advice: str) -> socket.socket:
    """Open a listening socket on `address`, which is HOST:PORT. The host `*` means all IPv4 addresses, and `[::]` both
    families.

    Raises Conflict on failure. Its message names the address and the setting `key`. If binding failed, it ends with
    `advice`, the remedy for an address that is in use."""
    host, port = split_host_port(address)
    try:
        found = socket.getaddrinfo(
            None if host == "*" else host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError as error:
        raise Conflict(f"{key}: {address}: {error.strerror}") from error
    family, *_, sockaddr = found[0]
    dual_stack = family == socket.AF_INET6 and socket.has_dualstack_ipv6()
    try:
        return socket.create_server(sockaddr, family=family, backlog=128, dualstack_ipv6=dual_stack)
    except OSError as error:
        raise Conflict(f"{key}: {address}: {os.strerror(error.errno or 0)}; {advice}") from error
