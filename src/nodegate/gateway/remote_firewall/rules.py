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
    """A client to block, or already blocked, for `ttl` seconds. `destination_port` is the port that it connects to."""

    model_config = ConfigDict(frozen=True, strict=True)

    source_address: str = Field(max_length=64)
    destination_port: Port
    ttl: int = Field(ge=0)


class BlockAddresses(BaseModel):
    """The clients of one request or response."""

    model_config = ConfigDict(frozen=True)

    addresses: tuple[BlockAddress, ...]


class Spared(BaseModel):
    """A client that is not blocked, and why."""

    client: str
    why: str


class Blocked(BaseModel):
    """The outcome for the clients that a node submitted. Nodes only check the HTTP status."""

    blocked: tuple[str, ...]
    spared: tuple[Spared, ...]


LOOPBACK = ("127.0.0.0/8", "::1/128")


def _may_report(node: Node) -> bool:
    if node.ownership is None:
        return node.address is None
    return not node.is_third_party


def sender(source: str, port: int | None, snapshot: Snapshot, settings: RemoteFirewallSettings) -> str:
    """The id of the node at the IP address `source`, or the address itself if only `networks` allows it. Among several
    nodes at one address, the one on `port` is preferred.

    Raises Refused for anyone else, and for third parties' nodes unless allowed."""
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
    """Clients that no node can block, besides nodes and loopback: the `gateways` by IP address, and the networks of
    `trusted` clients and of `proxies`, which have many clients behind them."""

    gateways: Collection[str]
    trusted: Sequence[str]
    proxies: Sequence[str]

    def why(self, client: str, snapshot: Snapshot) -> str | None:
        """Why the client (a `client_network`) is exempt, or None. A /64 is exempt if any address in it is."""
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
    """The nodes with their serving IP addresses; for a node that never served, its URL's host."""
    for node in snapshot.nodes:
        health = snapshot.health.nodes.get(node.id)
        proven = health.address if health is not None else None
        yield node, proven or node.address or url_host_port(node.url)[0]


def _same_client(address: str, client: str) -> bool:
    """Return True if the address maps to `client`. Thousands are compared, so IPv4 addresses are not parsed."""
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
