"""Server options, identical in the configuration file and in `add server`, and how to read them back from HAProxy."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from nodegate.base.memo import fleet_cache
from nodegate.base.net.addresses import bracketed, host_port
from nodegate.errors import Malformed, Unsafe
from nodegate.haproxy.config.backend.connections import Connections
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Server, ServerState

CHECK_INTERVAL = "30s"
"""Interval of HAProxy's own TCP check of a healthy server. It is long because the daemon probes the nodes too, and
clients' requests reveal failures at once. 10,000 servers cost 333 connections per second, measured at 2 % of a core.
HAProxy resets these connections before the handshake completes, so the node's software never sees them."""

LANE_CHECK_INTERVAL = "120s"
"""Interval of HAProxy's TCP check of a server in any lane but `read`. It is long, because the same node is checked more
often in the lane `read`."""

_FAST_RECHECK = ("fastinter", "1s", "downinter", "1s", "rise", "1", "fall", "2")
CHECK = (*_FAST_RECHECK, "observe", "layer4", "error-limit", "1", "on-error", "mark-down")
"""A server's health check options. The first refused connection marks the server down, and HAProxy's check brings it
back within a second of its recovery, even while the daemon is down."""

REWRITTEN_CHECK = (*_FAST_RECHECK, "observe", "layer7", "error-limit", "1", "on-error", "fastinter")
"""The health check options for a node that has its own path, headers or key, and so is reached through the internal
frontend that rewrites requests. Behind that frontend, a node that refuses connections looks like any other HTTP error.
So an error triggers an immediate check instead of marking the server down."""

NO_SNI = ("sni", f"var({Var.TLS_NAME})")
"""The server option that suppresses SNI, by taking the name from a variable that is unset.

Without `sni`, HAProxy 3.3 and newer would send the client's Host header, and expect it in the certificate. Older
versions do not know `no-sni-auto`.
"""

NO_OPENSSL = (
    "the bundled HAProxy needs the system's OpenSSL 3 for TLS: install it (Debian: apt install libssl3)"
)

_HOST_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")
_ADDRESS = re.compile(r"[0-9A-Fa-f:.]+")
_TRAITS = re.compile(r"(?P<tls>plain|verify|noverify)(?:/(?P<sni>[^/]+|(?=/)))?(?:/(?P<id>[^/]+))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class CaBundle:
    """The PEM file of the CAs that verify a pool's nodes."""

    file: str
    private: bool
    """Whether the operator configured the bundle for this pool. If so, any certificate from these CAs is accepted for a
    node that has only an IP address. With the system's public CAs, a node needs a host name to verify."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transport:
    """How HAProxy connects to a backend's servers. Without `ca_bundle`, no certificate can be verified."""

    ca_bundle: CaBundle | None = None
    has_openssl: bool = True
    http2: bool = False
    providers: str = "providers.sock"
    """The Unix socket of the internal frontend that adds a node's own path, headers or key to its requests."""
    connections: Connections = field(default_factory=Connections)


Transports = Mapping[str, Transport]
"""How HAProxy connects to the servers of each backend, by backend name."""


class Traits(NamedTuple):
    """A server's TLS settings and node id, as decoded from its cookie value (see `format_traits`)."""

    tls: bool
    verify: bool
    sni: str | None
    node_id: str | None
    """The node's id, or None if it equals the server's name."""


def server_line(server: Server, transport: Transport) -> Words:
    """Return the words after `server` in the configuration file. Raises Unsafe for an invalid name, address or TLS
    setting.

    A server that is draining or in maintenance is written as `disabled`, because a newly started HAProxy has no
    connections to drain.
    """
    line = words(server_name(server), target_address(server, transport), *server_options(server, transport))
    if server.state is ServerState.READY:
        return line
    return (*line, "disabled")


def target_address(server: Server, transport: Transport) -> str:
    """Return the address to which HAProxy sends the server's requests: normally the node's. If the node needs its own
    path, headers or key, it is the socket of the internal frontend that adds them. Raises Unsafe for an invalid
    address."""
    address = address_of(server)
    if not server.rewritten:
        return address
    return f"unix@{transport.providers}"


def address_of(server: Server) -> str:
    """Return the server's `IP:PORT`. Raises Unsafe for any other address, because HAProxy would also accept `unix@…`,
    `fd@…` or a variable."""
    if _ADDRESS.fullmatch(server.address) is None or not 0 < server.port < 65536:
        raise Unsafe(
            f"node {server.name}: {server.address!r} port {server.port} is not an IP address and port"
        )
    return host_port(server.address, server.port)


def server_options(server: Server, transport: Transport) -> Words:
    """Return a server's options: weight, limits, protocol and checks. Raises Unsafe if its certificate must be verified
    but cannot be."""
    options: list[object] = ["weight", server.weight]
    if server.maxconn is not None:
        options += ("maxconn", server.maxconn)
    options += _check(server)
    options += transport.connections.server_options()
    if server.backup:
        options.append("backup")
    options += _tls(server, transport)
    if transport.http2:
        keyword = "alpn" if server.tls else "proto"
        options += (keyword, "h2")
    return words(*options, "cookie", format_traits(server))


def _check(server: Server) -> Words:
    interval = LANE_CHECK_INTERVAL if ":" in server.backend else CHECK_INTERVAL
    if server.rewritten:
        node = ("addr", bracketed(server.address), "port", server.port)
        return words("check", *node, "inter", interval, *REWRITTEN_CHECK)
    return words("check", "inter", interval, *CHECK)


def format_traits(server: Server) -> str:
    """Encode what HAProxy does not report about a server in a value that it does report: the server's cookie.

    No backend uses cookies, so this has no other effect. When nodegate adopts a running HAProxy, it uses the value to
    compare TLS settings, and to find the node of a server that is not named by the node id.
    """
    kind = "plain"
    sni = ""
    if server.tls:
        kind = "verify" if server.verify else "noverify"
        sni = server.sni or ""
    if server.host is not None:
        return f"{kind}/{sni}/{server.name}"
    if sni:
        return f"{kind}/{sni}"
    return kind


# The results are cached, because every read of HAProxy's state parses the cookies of all servers.
@fleet_cache
def parse_traits(word: str) -> Traits:
    """Parse the output of `format_traits`. Raises Malformed for anything else."""
    match = _TRAITS.fullmatch(word)
    if match is None:
        raise Malformed(f"HAProxy reports a server with cookie {word!r}, which nodegate did not set")
    return Traits(match["tls"] != "plain", match["tls"] != "noverify", match["sni"] or None, match["id"])


def _tls(server: Server, transport: Transport) -> Words:
    if not server.tls:
        return ()
    if not transport.has_openssl:
        raise Unsafe(f"node {server.name}: {NO_OPENSSL}")
    ca = transport.ca_bundle
    if server.sni is not None and _HOST_NAME.fullmatch(server.sni) is None:
        raise Unsafe(f"node {server.name}: {server.sni!r} is not a host name")
    name = NO_SNI if server.sni is None else ("sni", f"str({server.sni})", "check-sni", server.sni)
    if not server.verify:
        return words("ssl", "verify", "none", *name)
    if ca is None:
        raise Unsafe(
            f"node {server.name}: no CA bundle to verify its certificate; "
            "set tls_ca of its pool, or tls_verify = false of the node"
        )
    if not ca.private and server.sni is None:
        # HAProxy matches certificates only against host names. For a node with only an IP address, it would accept any
        # certificate from any public CA.
        raise Unsafe(
            f"node {server.name}: its https URL has an IP address, so its certificate cannot be verified "
            "against public CAs; use its host name, set tls_ca of its pool, or tls_verify = false"
        )
    return words("ssl", "verify", "required", "ca-file", ca.file, *name)
