"""Companions: the derived pool and nodes through which a pool with `grpc = true` serves its nodes' gRPC API. Pure.

Each API has its own health, lanes and policy, so each needs a pool. The operator declares only the JSON-RPC pool. See
docs/guides/iota-grpc.md."""

from __future__ import annotations

import zlib
from functools import cache
from urllib.parse import urlsplit

from msgspec import Struct

from nodegate.base.chains import COMPANION_KIND, facts_of
from nodegate.base.net.addresses import host_port, url_host_port

LABEL = "grpc"
"""The node label with the port or the URL of the node's gRPC API."""

SUFFIX = ".grpc"
MAX_NAME_CHARS = 63


class Companion(Struct, frozen=True, forbid_unknown_fields=True):
    """The table `companion` of the companion kind's `facts.toml`."""

    services: tuple[str, ...] = ()
    """The path prefixes of the gRPC services. Calls are routed by path rather than content type, because a browser's
    preflight request has no content type."""
    counterparts: dict[str, str] = {}
    """The gRPC method that does the same as a JSON-RPC method."""


@cache
def companion_facts() -> Companion:
    return facts_of(COMPANION_KIND, "companion", Companion, Companion())


def companion_name(name: str) -> str:
    """The name of the derived pool or node that serves the gRPC API of the pool or node `name`. It is `NAME.grpc`,
    shortened with a checksum if that is too long."""
    if len(name + SUFFIX) <= MAX_NAME_CHARS:
        return name + SUFFIX
    ending = f"-{zlib.crc32(name.encode()):08x}{SUFFIX}"
    return name[: MAX_NAME_CHARS - len(ending)] + ending


def url_at_port(url: str, port: int) -> str:
    """Build the URL of a node's gRPC API from the node's JSON-RPC `url` and its gRPC `port`.

    If `url` has the same port, a proxy serves both APIs, so the scheme is kept. Any other port is assumed to have no
    TLS."""
    host, own_port = url_host_port(url)
    if port == own_port:
        return urlsplit(url)._replace(path="", query="").geturl()
    return f"http://{host_port(host, port)}"
