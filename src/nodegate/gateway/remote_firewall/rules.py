"""Remote firewall rules: which nodes may block clients, and which clients are exempt. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

from nodegate.common.addresses import url_host_port
from nodegate.common.errors import Malformed, Refused
from nodegate.common.model import Node, Snapshot
from nodegate.common.settings import RemoteFirewallSettings
from nodegate.haproxy.runtime.tables import client_network

Port = Annotated[int, Field(ge=0, le=65_535)]


class BlockAddress(BaseModel):
    """One client in a request to block clients, or in the list of blocked ones. `ttl` is the block's duration in
    seconds, and `destination_port` the port to which the client connects."""

    model_config = ConfigDict(frozen=True, strict=True)

    source_address: str = Field(max_length=64)
    destination_port: Port
    ttl: int = Field(ge=0)


class BlockAddresses(BaseModel):
    """A list of clients: the body of a node's request to block them, or of the response that lists the blocked ones."""

    model_config = ConfigDict(frozen=True)

    addresses: tuple[BlockAddress, ...]


class Spared(BaseModel):
    """A client that is not blocked, and why."""

    client: str
    why: str


class Blocked(BaseModel):
    """The response to a node's request to block clients: which were blocked, and which were exempt. Nodes only check
    the HTTP status."""

    blocked: tuple[str, ...]
    spared: tuple[Spared, ...]


LOOPBACK = ("127.0.0.0/8", "::1/128")


def _may_report(node: Node) -> bool:
    if node.ownership is None:
        return node.address is None
    return not node.is_third_party


def sender(source: str, port: int | None, snapshot: Snapshot, settings: RemoteFirewallSettings) -> str:
    """Identify who sent a request from the IP address `source`, and return that node's id. If several nodes share the
    address, the one on `port` is preferred. A sender that only `remote_firewall.networks` allows is identified by its
    address.

    Raises Refused for any other sender, and for third parties' nodes unless the settings allow them."""
    here = [node for node, address in _addresses(snapshot) if address == source]
    allowed = [node for node in here if settings.registered_nodes or _may_report(node)]
    if allowed:
        return min(allowed, key=lambda node: (url_host_port(node.url)[1] != port, node.id)).id
    if any(ip_address(source) in ip_network(network) for network in settings.networks):
        return source
    if here:
        raise Refused(
            f"{here[0].id} was registered by its owner; remote_firewall.registered_nodes lets such nodes block clients"
        )
    raise Refused(
        f"{source} is not the address of a node; if one of yours connects from there, add it to remote_firewall.networks"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Exempt:
    """The clients that no node may block: the `gateways`' IP addresses, and the networks of `trusted` clients and of
    `proxies`. A proxy has many clients behind it. Nodes and loopback addresses are always exempt too."""

    gateways: Collection[str]
    trusted: Sequence[str]
    proxies: Sequence[str]

    def why(self, client: str, snapshot: Snapshot) -> str | None:
        """Why `client` must not be blocked; None if it may be. `client` is an IPv4 address or an IPv6 /64, which is
        exempt if any address in it is."""
        if _overlaps(client, LOOPBACK) or any(_same_client(address, client) for address in self.gateways):
            return "it is a gateway; let the node find clients by `x-forwarded-for: 1`"
        node = next((node for node, address in _addresses(snapshot) if _same_client(address, client)), None)
        if node is not None:
            return f"it is the node {node.id}"
        if _overlaps(client, self.trusted):
            return "it is in a trusted network"
        if _overlaps(client, self.proxies):
            return "it is a trusted proxy, with many clients behind it"
        return None


def _addresses(snapshot: Snapshot) -> Iterator[tuple[Node, str]]:
    """Yield each node with the IP address at which it serves. For a node that has never served, the host in its URL
    stands in."""
    for node in snapshot.nodes:
        health = snapshot.health.nodes.get(node.id)
        proven = health.address if health is not None else None
        yield node, proven or node.address or url_host_port(node.url)[0]


def _same_client(address: str, client: str) -> bool:
    """Whether the IP `address` belongs to `client`, an IPv4 address or an IPv6 /64. IPv4 addresses are compared as
    strings, because parsing thousands of them would be slow."""
    if address == client or ":" not in address:
        return address == client
    try:
        return client_network(address) == client
    except Malformed:
        return False


def _overlaps(client: str, networks: Iterable[str]) -> bool:
    """Return True if the client (for IPv6 its whole /64) overlaps one of the networks."""
    prefix_length = 64 if ":" in client else 32
    whole = ip_network(f"{client}/{prefix_length}", strict=False)
    found = (ip_network(network) for network in networks)
    return any(network.version == whole.version and network.overlaps(whole) for network in found)
