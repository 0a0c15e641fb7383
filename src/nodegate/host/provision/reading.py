"""Loads the fleet file and cross-validates its tables before any host is touched."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from nodegate.base.documents import Document, load, validate
from nodegate.base.documents.lines import KeyPath
from nodegate.base.net.addresses import is_address
from nodegate.errors import BadDocument
from nodegate.host.provision.acl import member_name
from nodegate.host.provision.document import PEER_ID, Fleet, Host, Node
from nodegate.host.provision.rebased import CONFIG

_KEPT_FILES = ("/etc/nftables.conf", "/authorized_keys", "/authorized_keys2")
"""The files that a host's `keep` may list, because provisioning can add its own lines to them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetFile:
    """A validated fleet file: its values, its line numbers, and the base directory of its paths."""

    document: Document
    fleet: Fleet
    folder: Path

    @property
    def file(self) -> Path:
        return self.folder / Path(self.document.file).name

    def path(self, name: str) -> Path:
        """Resolve a path from the file; `~` is the operator's home."""
        return self.folder / os.path.expanduser(name)

    def fault(self, key: KeyPath, message: str) -> BadDocument:
        return BadDocument([self.document.fault(key, message)])


def read_fleet(path: Path) -> FleetFile:
    """Load the fleet file. Raises BadDocument with every error and its line."""
    document = load(path)
    fleet = validate(Fleet, document)
    if faults := [document.fault(key, message) for key, message in _contradictions(fleet)]:
        raise BadDocument(faults)
    fleet = _with_api_for_gateways(fleet)
    return FleetFile(document=document, fleet=fleet, folder=Path(os.path.expanduser(path)).absolute().parent)


def _with_api_for_gateways(fleet: Fleet) -> Fleet:
    """Open the nodes' API to the gateways that will discover them in Consul, unless `node.api_from` is given."""
    if not fleet.servers or fleet.node is None or fleet.node.api_from:
        return fleet
    gateways = tuple(filter(None, map(own_address, fleet.running("gateway"))))
    return fleet.model_copy(update={"node": fleet.node.model_copy(update={"api_from": gateways})})


def _contradictions(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    yield from _host_errors(fleet)
    yield from _node_errors(fleet)
    yield from _download_errors(fleet)
    yield from _consul_errors(fleet)
    yield from _gateway_errors(fleet)
    if len(fleet.hosts) > 1 and any(host.local for host in fleet.hosts):
        yield ("hosts",), "a local host must be the only one of its fleet file"
    ssh = fleet.ssh
    if ssh.user == "root":
        yield ("ssh", "user"), "not root, which may not log in afterwards: name a user with sudo"
    services = {
        "the node": fleet.node and fleet.node.name,
        "the gateway": fleet.gateway and "nodegate",
        "Consul": fleet.consul and "consul",
    }
    for service, user in services.items():
        if user == ssh.user:
            yield ("ssh", "user"), f"{user} is the user that {service} runs as: name another one"
    if ssh.port == 22:
        yield ("ssh", "port"), "scanners target port 22; choose another"


def _consul_errors(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    consul = fleet.consul
    if consul is None:
        return
    for key in ("join", "gossip_key", "ca"):
        if consul.servers and getattr(consul, key) is not None:
            yield ("consul", key), "is for an existing cluster; with consul.servers, provisioning makes it"
        elif not consul.servers and getattr(consul, key) is None and key != "ca":
            yield ("consul", key), "is missing; for a new cluster, name three hosts in consul.servers instead"
    if consul.servers:
        yield from _server_errors(fleet, consul.servers)


def _server_errors(fleet: Fleet, servers: tuple[str, ...]) -> Iterator[tuple[KeyPath, str]]:
    agents = [host.name for host in fleet.running("consul")]
    for number, name in enumerate(servers):
        if name not in agents:
            yield (
                ("consul", "servers", number),
                f"{name!r} is none of the hosts that run consul: {', '.join(agents)}",
            )
        elif name in servers[:number]:
            yield ("consul", "servers", number), f"{name!r} is named twice"
    if len(servers) not in {1, 3, 5, 7}:
        yield (
            ("consul", "servers"),
            "name 3, 5 or 7 hosts (or 1 to try things), so that a majority can survive",
        )
    names: dict[str, str] = {}
    addresses: dict[str | None, str] = {}
    for number, host in enumerate(fleet.hosts):
        if host.name not in agents:
            if fleet.parts(host):
                message = "gateways and nodes find each other through Consul: add consul"
                yield ("hosts", number, "runs"), message
            continue
        if (other := names.setdefault(member_name(host).lower(), host.name)) != host.name:
            yield ("hosts", number, "name"), f"is the same to Consul as {other!r}: choose another"
        if (other := addresses.setdefault(own_address(host), host.name)) != host.name and host.own:
            yield (
                ("hosts", number, "own"),
                f"is also the address of {other}: the hosts need one common network",
            )


def _gateway_errors(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    gateway = fleet.gateway
    if gateway is None:
        return
    if gateway.config is None and not fleet.servers:
        yield ("gateway", "config"), "is missing: the gateway's nodegate.toml"
    if gateway.email is not None and gateway.domain is None:
        yield ("gateway", "email"), "is the contact for a certificate, and needs gateway.domain"
    if gateway.domain is not None and len(fleet.running("gateway")) > 1:
        for number, host in enumerate(fleet.hosts):
            if "gateway" in fleet.parts(host) and own_address(host) is None:
                yield (
                    ("hosts", number, "own"),
                    "is missing: gateways pass challenges to each other's IP addresses",
                )
    if gateway.package is None:
        return
    if gateway.program is not None:
        yield ("gateway",), "give either package (what pip installs) or program (where nodegate is already)"
    elif gateway.own_extras is None and gateway.wheel is None and "/" not in gateway.package:
        yield (
            ("gateway", "package"),
            "no package index has nodegate: leave this out to install the version that runs here, or name a wheel or a URL",
        )


def _host_errors(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    for field in ("name", "address"):
        values = [getattr(host, field) for host in fleet.hosts]
        for number, value in enumerate(values):
            if values.count(value) > 1:
                yield ("hosts", number, field), f"{value!r} is named twice"
    for number, host in enumerate(fleet.hosts):
        yield from ((("hosts", number, key), message) for key, message in _answer_errors(host))
        parts = fleet.parts(host)
        for part in parts:
            if getattr(fleet, part) is None:
                yield ("hosts", number, "runs"), f"{part} needs a table [{part}]"
        if host.neighbours is not None and "node" not in parts:
            yield ("hosts", number, "neighbours"), "this host runs no node"
        if "keepalived" in parts and "gateway" not in parts:
            yield ("hosts", number, "runs"), "keepalived watches the gateway of its host: add gateway"
        if {"keepalived", "consul"} & set(parts) and own_address(host) is None:
            message = "is missing: address is a name, and keepalived and Consul need an IP address"
            yield ("hosts", number, "own"), message


def _answer_errors(host: Host) -> Iterator[tuple[str, str]]:
    for name in host.keep:
        if name.startswith("/") and not name.endswith(_KEPT_FILES):
            yield "keep", f"to keep {name}, leave what would replace it out of runs"
    for name in host.adopt:
        if not name.startswith("/"):
            yield "adopt", f"{name} is a port: keep it, or give it up"
    for name in host.give_up:
        if name in host.keep or name in host.adopt:
            yield "give_up", f"{name} is also kept or adopted"


def _node_errors(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    node = fleet.node
    if node is None:
        return
    if node.name == "root":
        yield ("node", "name"), "not root: the node runs as a user of its own"
    if node.kind == "iri" and node.jar is None:
        yield ("node", "jar"), "is missing: the file with IRI's jar"
    if node.kind == "iri" and (node.command or node.program):
        yield ("node", "kind"), 'a command needs kind = "command"'
    is_absolute = bool(node.command) and node.command[0].startswith("/")
    if not is_absolute and (node.kind == "command" or (node.kind != "iri" and node.command)):
        yield ("node", "command"), "should begin with the program's absolute path"
    if node.kind != "iri" and node.jar is not None:
        yield ("node", "jar"), 'a jar needs kind = "iri"'
    yield from _history_errors(node)
    yield from _neighbour_errors(fleet, node)
    if "NEIGHBORS" in node.environment:
        message = "neighbours have a key of their own: node.neighbours"
        yield ("node", "environment", "NEIGHBORS"), message


def _download_errors(fleet: Fleet) -> Iterator[tuple[KeyPath, str]]:
    seen = set()
    for number, download in enumerate(fleet.downloads):
        for name in download.names:
            if name in seen:
                yield ("downloads", number, "url"), f"{name} is downloaded twice"
            seen.add(name)


def _neighbour_errors(fleet: Fleet, node: Node) -> Iterator[tuple[KeyPath, str]]:
    tables: list[tuple[KeyPath, Node | Host]] = [(("node",), node)]
    tables += [(("hosts", number), host) for number, host in enumerate(fleet.hosts)]
    for key, table in tables:
        for number, neighbour in enumerate(table.neighbours or ()):
            if message := _unfit(node.kind, neighbour):
                yield (*key, "neighbours", number), message


def _history_errors(node: Node) -> Iterator[tuple[KeyPath, str]]:
    if node.kind != "rebased" and node.snapshot is not None:
        yield ("node", "snapshot"), 'a snapshot needs kind = "rebased"'
    if node.kind != "rebased" and node.archive:
        yield ("node", "archive"), 'an archive node needs kind = "rebased"'
    elif node.archive and node.snapshot is not None:
        yield ("node", "archive"), "an archive node must sync from genesis: remove node.snapshot"
    elif node.archive and CONFIG not in node.files:
        yield ("node", "archive"), f"needs {CONFIG} in node.files, in which it turns pruning off"


def _unfit(kind: str, neighbour: str) -> str | None:
    """The reason why the neighbour is invalid for this kind, or None."""
    if kind in {"rebased", "geth"}:
        return f"nodes of kind {kind} find their peers by themselves"
    if (PEER_ID in neighbour) != (kind == "hornet") and kind != "command":
        return (
            "HORNET's peers, and no others, have addresses such as /dns/peer.example.org/tcp/15600/p2p/12D3…"
        )
    return None


def own_address(host: Host) -> str | None:
    """The host's own IP address; None when only its name is known."""
    if host.own:
        return host.own
    if is_address(host.address):
        return str(ip_address(host.address))
    return None


def required_address(host: Host) -> str:
    """The IP address of a host that runs keepalived or Consul."""
    address = own_address(host)
    assert address is not None, "checked when the document was read"
    return address
