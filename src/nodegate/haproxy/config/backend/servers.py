"""One server: its options, the same in the configuration file and in `add server`, and what HAProxy can
tell of it afterwards."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from nodegate.common.addresses import host_port
from nodegate.common.errors import Malformed, Unsafe
from nodegate.common.model import Server, ServerState
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.config.language.syntax import Words, words

CHECK_INTERVAL = "30s"
"""HAProxy's own TCP check of a server that works: rare, since nodegate probes and traffic tells at once.
10,000 servers cost 333 connections a second, which were seen to take 2 % of a core. HAProxy resets them
before the handshake ends, so that the node's software never hears of them."""

LANE_CHECK_INTERVAL = "120s"
"""The same in other lanes than a pool's main one: it is the same node, which is watched often enough there."""

_OFTEN = ("fastinter", "1s", "downinter", "1s", "rise", "1", "fall", "2")
CHECK = (*_OFTEN, "observe", "layer4", "error-limit", "1", "on-error", "mark-down")
"""The first refused connection takes the server out; the check brings it back within a second, even
while nodegate is dead."""

REWRITTEN_CHECK = (*_OFTEN, "observe", "layer7", "error-limit", "1", "on-error", "fastinter")
"""The same where requests are rewritten on their way: there a refused connection looks like any other failure, so that it
is only a reason to check at once."""

_HOST_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")
_ADDRESS = re.compile(r"[0-9A-Fa-f:.]+")
_TRAITS = re.compile(r"(?P<tls>plain|verify|noverify)(?:/(?P<sni>[^/]+|(?=/)))?(?:/(?P<id>[^/]+))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Authorities:
    """Whose signature a pool's nodes need: a PEM file; `private` when the operator named it for the pool,
    so that being signed by it says already that the node is one of ours."""

    file: str
    private: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Transport:
    """How the servers of a backend are spoken to. Without `authorities` no certificate can be verified."""

    authorities: Authorities | None = None
    http2: bool = False
    providers: str = "providers.sock"
    """Where requests are rewritten that need it."""


Transports = Mapping[str, Transport]
"""By backend."""


class Traits(NamedTuple):
    """Of a server what `traits` writes; `node_id` is None where the server is called by it."""

    tls: bool
    verify: bool
    sni: str | None
    node_id: str | None


def server_line(server: Server, transport: Transport) -> Words:
    """The words after `server` in the configuration file. Raises Unsafe as `server_options` does.

    A server that is not ready is written as disabled: after a start it carries nothing that would have
    to be drained.
    """
    disabled = () if server.state is ServerState.READY else ("disabled",)
    return words(server_name(server), place(server, transport), *server_options(server, transport), *disabled)


def place(server: Server, transport: Transport) -> str:
    """Where HAProxy sends the server's requests. Raises Unsafe as `address_of`."""
    address = address_of(server)
    return f"unix@{transport.providers}" if server.rewritten else address


def address_of(server: Server) -> str:
    """Where the node is. Raises Unsafe for what is not an IP address: HAProxy would take other words
    (`unix@…`, `fd@…`, an environment variable) as addresses too."""
    if _ADDRESS.fullmatch(server.address) is None or not 0 < server.port < 65536:
        raise Unsafe(
            f"node {server.name}: {server.address!r} port {server.port} is not an IP address and port"
        )
    return host_port(server.address, server.port)


def server_options(server: Server, transport: Transport) -> Words:
    """Weight, bounds, protocol and checks.

    Raises Unsafe when the certificate is to be verified and nothing could verify it.
    """
    limit = () if server.maxconn is None else ("maxconn", server.maxconn)
    protocol = ("alpn" if server.tls else "proto", "h2") if transport.http2 else ()
    return words(
        *("weight", server.weight, *limit, *_check(server)),
        *(("backup",) if server.backup else ()),
        *(*_tls(server, transport.authorities), *protocol),
        *("cookie", traits(server)),
    )


def _check(server: Server) -> Words:
    interval = LANE_CHECK_INTERVAL if ":" in server.backend else CHECK_INTERVAL
    if server.rewritten:
        node = ("addr", server.address, "port", server.port)
        return words("check", *node, "inter", interval, *REWRITTEN_CHECK)
    return words("check", "inter", interval, *CHECK)


def traits(server: Server) -> str:
    """What HAProxy does not report of a server, in a word that it does report: the server's cookie.

    No backend uses cookies, so the word has no other effect. It lets a nodegate that adopts a running
    HAProxy compare TLS settings with the wanted ones, and tells whose server it is where it is not called by the
    node's id.
    """
    kind = "plain" if not server.tls else "verify" if server.verify else "noverify"
    sni = server.sni if server.tls and server.sni else ""
    if server.host is not None:
        return f"{kind}/{sni}/{server.name}"
    return f"{kind}/{sni}" if sni else kind


@lru_cache(maxsize=65_536)  # a fleet's worth: every look at HAProxy reads them again
def read_traits(word: str) -> Traits:
    """What the word says that `traits` wrote. Raises Malformed for any other word."""
    match = _TRAITS.fullmatch(word)
    if match is None:
        raise Malformed(f"HAProxy reports a server with cookie {word!r}, which nodegate did not give it")
    return Traits(match["tls"] != "plain", match["tls"] != "noverify", match["sni"] or None, match["id"])


def _tls(server: Server, trust: Authorities | None) -> Words:
    if not server.tls:
        return ()
    if server.sni is not None and _HOST_NAME.fullmatch(server.sni) is None:
        raise Unsafe(f"node {server.name}: {server.sni!r} is not a host name")
    name = () if server.sni is None else ("sni", f"str({server.sni})", "check-sni", server.sni)
    if not server.verify:
        return words("ssl", "verify", "none", *name)
    if trust is None:
        raise Unsafe(
            f"node {server.name}: there are no authorities to verify its certificate with; "
            "set tls_ca of its pool, or tls_verify = false of the node"
        )
    if not trust.private and server.sni is None:
        # HAProxy compares names only: any certificate of any public authority would pass.
        raise Unsafe(
            f"node {server.name}: its https URL has an IP address, so its certificate cannot be verified "
            "against public authorities; use its host name, set tls_ca of its pool, or tls_verify = false"
        )
    return words("ssl", "verify", "required", "ca-file", trust.file, *name)
