"""The fleet file with which `nodegate setup` hardens its own host, and the plan that it shows first. Pure."""

from __future__ import annotations

import fnmatch
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

import tomlkit

from nodegate.base.chains import ORIGINAL_KIND
from nodegate.host.provision.document import IRI_PEER_PORT
from nodegate.host.provision.kinds import KINDS
from nodegate.host.provision.rebased import Release
from nodegate.host.rules import WANTED
from nodegate.host.setup.answers import Answers

DEFAULT_SSH_PORT = 22
HEADING = "# This host's firewall and hardening. To apply a change: sudo nodegate provision /etc/nodegate/fleet.toml\n"
CONTAINER_INTERFACES = ("docker*", "br-*", "podman*", "cni-podman*", "lxdbr*", "incusbr*")
_NO_CONTAINERS = (
    'Containers lose it too, unless fleet.toml has trusted_interfaces = ["docker0", "br-*"] in [firewall].'
)

Nodes = Collection[tuple[str, int]]
"""The kind and the port of each node's API on this host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """The listening ports that the firewall keeps open, and those that it closes. Each is named like `8084/udp`."""

    kept: tuple[str, ...] = ()
    closed: tuple[str, ...] = ()


def ports_for(
    ports: Ports, *, nodes: Nodes, former_nodes: Nodes, listening: Collection[str], added: Collection[str]
) -> Ports:
    """Update the lists of ports that the firewall keeps open and closes, after the host's nodes have changed.

    The API ports of `nodes` are closed and their peer ports are opened. For `former_nodes`, both are undone. Peer ports
    are opened even if the node does not listen yet, as while it restores a snapshot.

    - `ports`: the lists so far. The owner's own entries are preserved.
    - `listening`: the ports on which programs currently listen.
    - `added`: further ports to keep open, unless they are already in `ports` or are a node's API.
    """
    apis, former_apis = _apis(nodes), _apis(former_nodes)
    peers, former_peers = _peers(nodes), _peers(former_nodes)
    undecided = [name for name in added if name not in (*ports.kept, *ports.closed)]
    closing = [name for name in (*ports.kept, *listening) if name in apis - former_apis]
    closing += [name for name in undecided if name in apis]
    opening = [name for name in ports.closed if name in former_apis - apis]
    unused = set(former_peers) - {*peers, *listening}
    kept = [*(name for name in peers if name not in former_peers), *ports.kept, *opening, *undecided]
    return Ports(
        kept=tuple(dict.fromkeys(name for name in kept if name not in {*closing, *unused})),
        closed=tuple(dict.fromkeys(name for name in (*ports.closed, *closing) if name not in opening)),
    )


def _apis(nodes: Nodes) -> set[str]:
    return {f"{each}/tcp" for kind, port in nodes for each in (port, *_other_api_ports(kind))}


def _peers(nodes: Nodes) -> list[str]:
    return [f"{port}/{protocol}" for kind, _ in nodes for port, protocol in _peer_ports(kind)]


def _other_api_ports(kind: str) -> list[int]:
    matching = (each for each in KINDS.values() if each.gateway == kind)
    return [port for each in matching for port in (each.grpc, *each.other_apis) if port is not None]


def _peer_ports(kind: str) -> tuple[tuple[int, str], ...]:
    if kind == ORIGINAL_KIND:
        return ((IRI_PEER_PORT, "tcp"),)
    return next((each.peers for each in KINDS.values() if each.gateway == kind), ())


def ssh_port_for(present: Collection[int]) -> int:
    """Choose SSH's port, given its `present` ones. If the owner has already moved it from 22, that port is kept."""
    return min(set(present) - {DEFAULT_SSH_PORT}, default=WANTED.ssh_port)


def container_interfaces(other_interfaces: Iterable[str]) -> list[str]:
    """The names of the bridges of Docker, Podman and LXD, including future ones. A pattern that also matches one of the
    `other_interfaces`, through which other hosts may come, is left out."""
    others = list(other_interfaces)
    return [pattern for pattern in CONTAINER_INTERFACES if not fnmatch.filter(others, pattern)]


def fleet_text(
    *, address: str, admin: str, ssh_port: int, kept_files: Sequence[str] = (), interfaces: Sequence[str] = ()
) -> str:
    """A new fleet file. It has no `[gateway]`, because `install` manages that."""
    host = {"name": "local", "address": address, "local": True, "keep": list(kept_files), "give_up": []}
    document: dict[str, object] = {"ssh": {"user": admin, "port": ssh_port}, "hosts": [host]}
    if interfaces:
        document["firewall"] = {"trusted_interfaces": list(interfaces)}
    return HEADING + tomlkit.dumps(document)


def plan_lines(
    answers: Answers,
    *,
    nodes: Sequence[str],
    url: str,
    admin: str,
    ssh_port: int,
    ports: Ports,
    release: Release | None,
    has_grpc: bool = False,
    trusts_containers: bool = False,
    changes: Sequence[str] = (),
) -> Iterator[str]:
    """Yield the plan's sentences. `nodes` describe the published nodes; `changes` are differences from the last run."""
    yield from changes
    if release is not None:
        yield f"Download IOTA's node {release.version} for {release.network}, and start it from the latest snapshot."
    yield f"Run the gateway as a service, at {url}"
    yield f"Publish {' and '.join(nodes) or 'its registered nodes'} through it."
    if has_grpc:
        yield "Publish the node's gRPC at the same address, also as gRPC-Web for browsers."
    if answers.domain is not None:
        yield f"Get a certificate for {answers.domain} from Let's Encrypt. This accepts its terms of service."
    yield f"Turn on the firewall. It keeps open: {', '.join(('SSH', 'the gateway', *ports.kept))}."
    if ports.closed:
        containers = (
            "Programs and containers on this server keep their access."
            if trusts_containers
            else _NO_CONTAINERS
        )
        yield f"Close the node's own API to other hosts: {', '.join(ports.closed)}. {containers}"
    yield "Turn on automatic security upgrades, time synchronisation and log rotation."
    yield f"Let {admin} log in with a key on port {ssh_port}. Your present login stays until you have tried that."
    if answers.pool is not None:
        yield f"Join the pool at {answers.pool}"


def withdrawals(before: Answers, now: Answers, *, has_https: bool) -> Iterator[str]:
    """Yield sentences for the owner that say what `setup` will undo, because its answers changed since `before`."""
    if before.domain is not None and now.domain is None and has_https:
        yield "Keep HTTPS, because you have changed its settings in nodegate.toml."
    elif before.domain not in {None, now.domain}:
        https = "" if now.domain else ", and close ports 80 and 443. The package certbot stays"
        yield f"Stop serving {before.domain}, and delete its certificate{https}."
    if before.pool not in {None, now.pool}:
        yield f"Leave the pool at {before.pool}"
    elif before.pool is not None and (before.domain, before.email) != (now.domain, now.email):
        yield "Register with the pool again. It mails you a link, and your node's probation restarts."


def certificate_advice(domain: str, resolved: Collection[str], own: Collection[str], output: str) -> str:
    """Explain why certbot has failed with `output`. `resolved` are the domain's addresses, and `own` this host's.

    Behind NAT, the right address is none of the host's own, so a difference alone proves nothing."""
    if not resolved or "DNS problem" in output:
        example = f", such as {min(own)}" if own else ""
        return (
            f"{domain} has no address yet. At your DNS provider, add an A record with this server's public "
            f"address{example}. That can take an hour to work."
        )
    closed_port = (
        "allow TCP ports 80 and 443 in your hosting provider's firewall, or forward them in your router"
    )
    if "Detail:" not in output:  # the CA has not tried to connect
        return "certbot has failed: " + " ".join(output.strip().splitlines()[-4:])
    if others := sorted(set(resolved) - set(own)):
        return (
            f"{domain} points to {', '.join(others)}, but this server has {', '.join(sorted(own)) or 'no such address'}. "
            f"Correct that at your DNS provider. If it is your server's public address, {closed_port}."
        )
    return f"Let's Encrypt cannot reach port 80 of {domain}: {closed_port}."
