"""Firewall rules for one host, derived from what it runs. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from itertools import chain
from typing import Any

from nodegate.base.net.addresses import is_loopback, split_host_port
from nodegate.host.provision.document import Fleet, Host, Opening
from nodegate.host.provision.reading import own_address, required_address
from nodegate.host.rules import WANTED
from nodegate.settings.sections import Settings

GOSSIP_PORT = 8301
SERVER_PORT = 8300


def consul_ports(fleet: Fleet, host: Host) -> tuple[int, ...]:
    """The ports on which Consul listens. A client agent needs only gossip; its server connections are outbound."""
    return (GOSSIP_PORT, SERVER_PORT) if host in fleet.servers else (GOSSIP_PORT,)


def ssh_rules(fleet: Fleet, host: Host) -> list[str]:
    """nftables rules for SSH. They precede the Tor exit block, so that it never locks an operator out."""
    return list(_lines(_ssh(fleet, host)))


def accept_rules(fleet: Fleet, host: Host, settings: Settings | None) -> list[str]:
    """The nftables accept rules for everything but SSH, deduplicated, in the fleet file's order."""
    lines = [line for opening in _openings(fleet, host, settings) for line in _lines(opening)]
    lines += [f"meta l4proto {number} accept" for number in host.kept_ports("ip")]
    vrrp = _sources(_vrrp_peers(fleet, host))
    return list(
        dict.fromkeys([*lines, *(f"{match} meta l4proto {WANTED.vrrp_protocol} accept" for match in vrrp)])
    )


def openings_by_port(fleet: Fleet, host: Host, settings: Settings | None) -> list[dict[str, Any]]:
    """The open ports for ufw and firewalld, SSH first: each has a protocol, a port and sources (empty: everybody).

    With the protocol `ip`, the port is the number of an IP protocol.
    """
    ports: dict[tuple[str, int], list[tuple[str, ...]]] = {}
    for opening in (_ssh(fleet, host), *_openings(fleet, host, settings)):
        ports.setdefault((opening.protocol, opening.port), []).append(opening.sources)
    if peers := _vrrp_peers(fleet, host):
        ports["ip", WANTED.vrrp_protocol] = [peers]
    for number in host.kept_ports("ip"):
        ports["ip", number] = [()]
    return [
        {"protocol": protocol, "port": port, "sources": _networks(chain(*sources)) if all(sources) else []}
        for (protocol, port), sources in ports.items()
    ]


def _ssh(fleet: Fleet, host: Host) -> Opening:
    return Opening(port=host.ssh_port or fleet.ssh.port, sources=fleet.firewall.ssh_from)


def _vrrp_peers(fleet: Fleet, host: Host) -> tuple[str, ...]:
    if "keepalived" in fleet.parts(host):
        return _gateways(fleet, host)
    return ()


def _openings(fleet: Fleet, host: Host, settings: Settings | None) -> list[Opening]:
    parts = fleet.parts(host)
    openings: list[Opening] = []
    node = fleet.node
    others = _gateways(fleet, host)
    if node is not None and "node" in parts:
        openings += node.peer_ports
        if node.api_from:
            ports = filter(None, (node.port, node.grpc_port))
            openings += [Opening(port=port, sources=node.api_from) for port in ports]
    if "gateway" in parts and settings is not None:
        openings += [Opening(port=port) for port in public_ports(settings)]
        peers = settings.cluster.peers
        if peers is not None and others:
            openings.append(Opening(port=split_host_port(peers)[1], sources=others))
    if "consul" in parts:
        openings += _consul_openings(fleet, host)
    for protocol in ("tcp", "udp"):
        openings += [Opening(port=port, protocol=protocol) for port in host.kept_ports(protocol)]
    return [*openings, *fleet.firewall.open]


def _consul_openings(fleet: Fleet, host: Host) -> Iterator[Opening]:
    """Consul's open ports. An existing cluster's members are unknown, so its gossip port is open to everybody."""
    members = tuple(map(required_address, fleet.running("consul"))) if fleet.servers else ()
    for port in consul_ports(fleet, host):
        yield Opening(port=port, sources=members)
    yield Opening(port=GOSSIP_PORT, protocol="udp", sources=members)


def public_ports(settings: Settings) -> Iterator[int]:
    """The client-facing ports that are not bound to loopback; never the admin API."""
    for address in filter(None, (*settings.gateway.listen_addresses, settings.portal.listen)):
        name, port = split_host_port(address)
        if not is_loopback(name):
            yield port


def _gateways(fleet: Fleet, host: Host) -> tuple[str, ...]:
    found = (own_address(other) for other in fleet.running("gateway") if other is not host)
    return tuple(address for address in found if address is not None)


def _lines(opening: Opening) -> Iterator[str]:
    match = f"{opening.protocol} dport {opening.port} accept"
    if not opening.sources:
        yield match
    for source in _sources(opening.sources):
        yield f"{source} {match}"


def _networks(networks: Iterable[str]) -> list[str]:
    """Normalise, sort and deduplicate networks. A single address is written without a prefix length."""
    return sorted({str(item).removesuffix(f"/{item.max_prefixlen}") for item in map(ip_network, networks)})


def _sources(networks: Iterable[str]) -> Iterator[str]:
    known = _networks(networks)
    for version, word in ((4, "ip"), (6, "ip6")):
        if chosen := [text for text in known if ip_network(text).version == version]:
            addresses = ", ".join(chosen)
            if len(chosen) == 1:
                yield f"{word} saddr {addresses}"
            else:
                yield f"{word} saddr {{ {addresses} }}"
