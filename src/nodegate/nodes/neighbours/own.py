"""Clients for the neighbours of a gateway's own nodes. They reach a node in the same way as its probes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from nodegate.base.chains import facts_of
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.net.addresses import host_port, with_query
from nodegate.base.net.http_client import Response, fetch
from nodegate.errors import BadDocument, Refused, Unavailable
from nodegate.model import Node, Ownership, Source
from nodegate.nodes.neighbours import clients
from nodegate.nodes.neighbours.api import TIMEOUT, Access
from nodegate.nodes.neighbours.rebased import Peers, RebasedMetrics
from nodegate.nodes.neighbours.values import NodeKind, validate_token
from nodegate.nodes.probe.target import Target, upstreams_of
from nodegate.settings.sections import Settings

_IF_REFUSED = {
    NodeKind.IRI: "add this gateway's address to the node's REMOTE_TRUSTED_API_HOSTS, or run `nodegate neighbours` on its host",
    NodeKind.HORNET: "set the node's option `jwt_file` to a file on this gateway with a token from `hornet tool jwt-api`",
}


def is_own(node: Node) -> bool:
    return node.effective_ownership is Ownership.OWN


def has_neighbour_api(node: Node) -> bool:
    """Whether the gateway may list and change this node's neighbours."""
    return is_own(node) and node.kind in tuple(NodeKind)


def has_peer_metrics(node: Node) -> bool:
    """Whether the gateway may read this node's peers from its metrics."""
    return is_own(node) and bool(_metrics_port(node))


def _metrics_port(node: Node) -> int:
    return facts_of(node.kind, "metrics_port", int, 0)


async def client_for(node: Node, settings: Settings, address: str | None) -> clients.Node:
    """A client for the neighbour API of an IRI or HORNET node that the operator runs. `address` is the IP address
    at which probes have reached the node; None uses the node's configured host.

    Raises Refused for any other node, and Unavailable or BadDocument if the node's token file cannot be used.
    """
    if not has_neighbour_api(node):
        raise Refused(f"{node.id} is not an own IRI or HORNET node")
    kind = NodeKind(node.kind)
    target = Target.of(node, upstreams_of(settings).get(node.pool))
    jwt = await asyncio.to_thread(_token, node)
    access = Access(
        send=partial(_fetch_from, target, address or target.connect_host),
        if_unreachable="check that it runs",
        if_refused=_IF_REFUSED[kind],
    )
    # Leave the path and the query out of the client's URL: error messages show it, and they may hold an API key.
    return clients.node(
        kind, f"{target.scheme}://{host_port(target.host, target.port)}", jwt=jwt, access=access
    )


async def rebased_peers(node: Node, address: str | None) -> Peers:
    """Read the peers of an IOTA Rebased node from its metrics, at the IP `address` if one is given. Raises Refused if
    the operator does not run the node, and Unavailable or Malformed if the metrics cannot be read."""
    if not is_own(node):
        raise Refused(f"{node.id} is not an own node")
    port = int(node.options.get("metrics_port", _metrics_port(node)))
    url = f"http://{host_port(address or Target.of(node).connect_host, port)}"
    advice = (
        "let this gateway reach the node's `metrics-address`, and name its port in the option `metrics_port`"
    )
    client = RebasedMetrics(url, headers={}, timeout=TIMEOUT, access=Access(if_unreachable=advice))
    return await client.peers()


def _token(node: Node) -> str | None:
    """Read the file that the option `jwt_file` names. Blocks."""
    if "jwt_file" not in node.options:
        return None
    if node.source not in {Source.FILE, Source.REGISTRY}:
        # Without this check, anyone who can register a service could have a local file sent to their own server.
        raise Refused("`jwt_file` counts only for a node from nodegate.toml or from a command")
    path = Path(str(node.options["jwt_file"]))
    try:
        return validate_token(read_text(path))
    except UnusableFile as error:
        raise Unavailable(f"{path}: {error}") from error
    except ValueError as error:
        raise BadDocument.at(str(path), str(error)) from error


async def _fetch_from(
    target: Target, address: str, method: str, url: str, *, headers: Mapping[str, str], **options: Any
) -> Response:
    """Send a request to one address of a node, with the node's path, query, headers and TLS settings."""
    path = target.path_of(urlsplit(url).path.removesuffix("/")) or "/"
    # The client's headers win, because one of them has HORNET's token.
    sent = {name.lower(): value for name, value in (*target.headers.items(), *headers.items())}
    return await fetch(
        method,
        f"{target.scheme}://{host_port(address, target.port)}{with_query(path, target.query)}",
        headers=sent | {"host": target.host_header},
        ssl=target.tls,
        server_hostname=target.host if target.scheme == "https" else None,
        **options,
    )
