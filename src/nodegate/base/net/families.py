"""The address families that this machine has, and the listen addresses that follow from them."""

from __future__ import annotations

import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.net.addresses import host_port, split_host_port

_NETWORK = Path("/proc/thread-self/net")
_BIND_V6_ONLY = Path("/proc/sys/net/ipv6/bindv6only")
_GLOBAL_SCOPE = "00"


@dataclass(frozen=True, slots=True, kw_only=True)
class Families:
    """The address families of a machine. With `is_ipv6_only`, other machines reach it only over IPv6."""

    has_ipv4_loopback: bool = True
    has_ipv6_loopback: bool = True
    is_ipv6_only: bool = False

    def fitted(self, address: str, *, ipv6_fallback: bool = False) -> str:
        """Adapt a listen address to the machine's address families: `[::]` becomes `*` without IPv6, and `127.0.0.1`
        becomes `[::1]` without IPv4.

        With `ipv6_fallback`, `*` also becomes `[::]` on an IPv6-only machine. Only this change can expose a listener to
        more clients."""
        host, port = split_host_port(address)
        if host == "::" and not self.has_ipv6_loopback and self.has_ipv4_loopback:
            return host_port("*", port)
        if host == "127.0.0.1" and not self.has_ipv4_loopback and self.has_ipv6_loopback:
            return host_port("::1", port)
        if host == "*" and ipv6_fallback and self.is_ipv6_only:
            return host_port("::", port)
        return address


def own_families() -> Families:
    return Families(
        has_ipv4_loopback=_is_usable(socket.AF_INET, "127.0.0.1"),
        has_ipv6_loopback=_is_usable(socket.AF_INET6, "::1"),
        is_ipv6_only=_is_ipv6_only(),
    )


def loopback() -> str:
    """This machine's loopback address: `127.0.0.1`, or `::1` if only IPv6 is available."""
    return split_host_port(own_families().fitted("127.0.0.1:0"))[0]


def separates_families() -> bool:
    """Whether a socket on `[::]` accepts only IPv6 here, unless its program asks for both families."""
    with suppress(OSError):
        return _BIND_V6_ONLY.read_text().strip() == "1"
    return False


def _is_usable(family: socket.AddressFamily, address: str) -> bool:
    """Whether a socket can bind and connect to the local `address`. Binding alone would prove nothing if
    `ip_nonlocal_bind` is set, as it is for virtual IPs."""
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((address, 0))
        probe.connect(probe.getsockname())  # UDP: nothing is sent
        return True
    return False


def _is_ipv6_only() -> bool:
    """Whether the machine has a global IPv6 address and no IPv4 route. If it has neither, its network may just be
    down."""
    with suppress(OSError):
        ipv4_routes = (_NETWORK / "route").read_text().splitlines()[1:]
        ipv6_scopes = [line.split()[3] for line in (_NETWORK / "if_inet6").read_text().splitlines()]
        return not ipv4_routes and _GLOBAL_SCOPE in ipv6_scopes
    return False
