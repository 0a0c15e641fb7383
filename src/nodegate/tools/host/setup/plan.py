"""The fleet file with which `nodegate setup` hardens its own host, and the plan that it shows first. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

import tomlkit

from nodegate.tools.host.provision.document import IRI_PEER_PORT
from nodegate.tools.host.provision.kinds import KINDS
from nodegate.tools.host.provision.rebased import Release
from nodegate.tools.host.rules import WANTED
from nodegate.tools.host.setup.answers import Answers

DEFAULT_SSH_PORT = 22
HEADING = "# This host's firewall and hardening. To apply a change: sudo nodegate provision /etc/nodegate/fleet.toml\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """What the firewall does with the ports that programs listen on now. Each is named like `8084/udp`."""

    kept: tuple[str, ...] = ()
    closed: tuple[str, ...] = ()


def ports_for(listening: Iterable[str], node_ports: Collection[tuple[str, int]]) -> Ports:
    """Close the APIs of the local nodes, given by kind and port, and keep everything else open.

    A node's usual peer ports stay open even if it does not listen there yet, as while it restores a snapshot."""
    apis = {f"{each}/tcp" for kind, port in node_ports for each in (port, *_other_api_ports(kind))}
    names = dict.fromkeys(listening)
    peers = [f"{port}/{protocol}" for kind, _ in node_ports for port, protocol in _peer_ports(kind)]
    return Ports(
        kept=tuple(dict.fromkeys([*peers, *(name for name in names if name not in apis)])),
        closed=tuple(name for name in names if name in apis),
    )


def _other_api_ports(kind: str) -> list[int]:
    matching = (each for each in KINDS.values() if each.gateway == kind)
    return [port for each in matching for port in (each.grpc, *each.other_apis) if port is not None]


def _peer_ports(kind: str) -> tuple[tuple[int, str], ...]:
    if kind == "iri":
        return ((IRI_PEER_PORT, "tcp"),)
    return next((each.peers for each in KINDS.values() if each.gateway == kind), ())


def ssh_port_for(present: Collection[int]) -> int:
    """An owner who has already moved SSH keeps that port."""
    return min(set(present) - {DEFAULT_SSH_PORT}, default=WANTED.ssh_port)


def fleet_text(*, address: str, admin: str, ssh_port: int, ports: Ports, release: Release | None) -> str:
    """A new fleet file. It has no `[gateway]`, because `install` manages that. With `release`, it installs a node."""
    host = {"name": "local", "address": address, "local": True, "keep": ports.kept, "give_up": ports.closed}
    text = HEADING + tomlkit.dumps({"ssh": {"user": admin, "port": ssh_port}, "hosts": [host]})
    if release is None:
        return text
    return f'{text}\n[node]\nkind = "rebased"\n{release.toml()}\n'


def with_open_ports(fleet: str, ports: Iterable[int]) -> str:
    """Add to `firewall.open` those of the gateway's ports that it lacks. Everything else stays as it is."""
    document = tomlkit.parse(fleet)
    openings = document.setdefault("firewall", tomlkit.table()).setdefault("open", tomlkit.array())
    present = {each.get("port") for each in openings if each.get("protocol", "tcp") == "tcp"}
    for port in sorted(set(ports) - present):
        openings.append({"port": port})
    return tomlkit.dumps(document)


def plan_lines(
    answers: Answers,
    *,
    url: str,
    admin: str,
    ssh_port: int,
    ports: Ports,
    release: Release | None,
    has_grpc: bool = False,
) -> Iterator[str]:
    if release is not None:
        yield f"Download IOTA's node {release.version} for {release.network}, and start it from the latest snapshot."
    yield f"Run the gateway as a service, at {url}"
    if has_grpc:
        yield "Publish the node's gRPC at the same address, also as gRPC-Web for browsers."
    if answers.domain is not None:
        yield f"Get a certificate for {answers.domain} from Let's Encrypt. This accepts its terms of service."
    yield f"Turn on the firewall. It keeps open: {', '.join(('SSH', 'the gateway', *ports.kept))}."
    if ports.closed:
        yield f"Close the node's own API to other hosts: {', '.join(ports.closed)}."
    yield "Turn on automatic security upgrades, time synchronisation and log rotation."
    yield f"Let {admin} log in with a key on port {ssh_port}. Your present login stays until you have tried that."
    if answers.pool is not None:
        yield f"Join the pool at {answers.pool}"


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
