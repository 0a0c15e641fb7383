"""Clients' connections: how HAProxy lists them, and which idle HTTP/2 ones are closed. No I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import NamedTuple

from nodegate.base.net.addresses import table_key_of
from nodegate.haproxy.config.firewall.crowding import FEW
from nodegate.haproxy.protocol.streams import Connection

SHOW_DESCRIPTORS = "show fd"

MIN_SILENCE_MS = 500
"""Milliseconds without traffic before an idle connection may be closed. A client that has just had a response is the
most likely to be sending another request."""

_IDLE = re.compile(r" *(\d+) : .* lport=(\d+) .* \.maxid=[1-9].* \.nbst=0 .* \.dbuf=0@.*,h=\[0@")
"""Matches the `show fd` line of an idle HTTP/2 connection: it has had a stream, has none now, and its buffers are
empty."""

_ANY = re.compile(r" *(\d+) : .* lport=(\d+) ")

_SOCKET = re.compile(r"([0-9a-f]{8}|[0-9a-f]{32}) (\d+)")


class ClientSocket(NamedTuple):
    """A client's connection, as the kernel sees it."""

    connection: Connection
    peer: IPv4Address | IPv6Address
    """The IP address of the other end: the client, or a proxy in front of the gateway."""
    silent_ms: int
    """Milliseconds since data was last sent or received."""

    @property
    def network(self) -> str:
        """The key under which HAProxy counts the peer's connections."""
        return table_key_of(str(self.peer))


def parse_idle_descriptors(reply: str) -> list[Connection]:
    """Return the clients' idle HTTP/2 connections from HAProxy's reply to `show fd`."""
    return _descriptors(reply, " fe=clients mux=H2 ", _IDLE)


def parse_all_descriptors(reply: str) -> list[Connection]:
    """Return all of the clients' connections from HAProxy's reply to `show fd`."""
    return _descriptors(reply, " fe=clients ", _ANY)


def _descriptors(reply: str, marker: str, pattern: re.Pattern[str]) -> list[Connection]:
    matches = (pattern.match(line) for line in reply.splitlines() if marker in line)
    return [Connection(int(match[1]), int(match[2])) for match in matches if match]


def show_descriptor(descriptor: int) -> str:
    return f"{SHOW_DESCRIPTORS} {descriptor}"


def show_socket(connection: Connection) -> str:
    """The command that queries a connection's peer address, and how long it has been silent."""
    return f"nodegate socket {connection.descriptor}"


def parse_socket(connection: Connection, reply: str) -> ClientSocket | None:
    """Parse the guard's reply with a connection's peer address and idle time. Return None if the connection has
    ended."""
    match = _SOCKET.fullmatch(reply.strip())
    if match is None:
        return None
    peer = ip_address(bytes.fromhex(match[1]))
    if isinstance(peer, IPv6Address):
        peer = peer.ipv4_mapped or peer
    return ClientSocket(connection, peer, int(match[2]))


def close(idle: ClientSocket) -> str:
    return f"nodegate close {idle.connection.descriptor} {idle.connection.local_port} {idle.silent_ms}"


def expel(socket: ClientSocket) -> str:
    """The command that closes a connection, even if it is in use."""
    connection = socket.connection
    return f"nodegate expel {connection.descriptor} {connection.local_port} {socket.peer.packed.hex()}"


def to_close(
    idle: Collection[ClientSocket],
    *,
    excess: int,
    excess_by_address: Mapping[str, int],
    balancers: Sequence[str],
) -> Iterator[ClientSocket]:
    """Choose the idle connections to close: first those of addresses with many, and among them the longest idle.

    - `excess`: the number of connections by which the whole gateway is over its limit.
    - `excess_by_address`: the number of connections by which each client address is over its limit.
    - `balancers`: the networks of load balancers that use the PROXY protocol. The client behind a balancer's connection
      is not known here, so any of these connections may be closed while some client address has too many."""
    remaining = Counter(excess_by_address)
    unattributed = remaining.total()
    networks = [ip_network(each, strict=False) for each in balancers]
    held = Counter(each.network for each in idle)
    for each in sorted(idle, key=lambda each: (held[each.network] > FEW, each.silent_ms), reverse=True):
        address = each.network
        may_be_crowded = unattributed > 0 and any(each.peer in network for network in networks)
        if excess > 0 or remaining[address] > 0 or may_be_crowded:
            excess -= 1
            unattributed -= 1
            remaining[address] -= 1
            yield each
