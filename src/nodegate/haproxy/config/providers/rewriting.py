"""Requests to nodes with a path, headers or a key of their own: these are rewritten after the node is chosen.

HAProxy's rules end before it chooses a server. So the servers of such nodes lead to a frontend of the same HAProxy, where
`txn.node` is the id of the node that was chosen, and a map says what its requests look like. All of it changes at run time.
docs/decisions/0025-providers.md tells why it is so.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from nodegate.common.model.runtime_maps import (
    DEEPEST,
    NO_NAME,
    SECRETS,
    WHOLE,
    way,
)
from nodegate.haproxy.config.backend.backends import milliseconds
from nodegate.haproxy.config.frontend.listeners import CLEAR_HTTP2
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference
from nodegate.haproxy.config.providers import key_mask, quotas
from nodegate.haproxy.config.relay.headers import SERVER

FRONTEND = "providers"
"""The frontend that rewrites requests."""

BACKEND = "providers:"
"""What the names of its backends begin with, one for each way to speak to nodes. Their servers are no nodes."""


BY_HEADER = "by-header"
"""The name of the listener for pools whose nodes get no names of their own as Host header."""


USUAL_HEADERS = ("authorization", "x-api-key")
"""Names of headers that nodes can get without a reload, whoever comes."""

_CLIENTS_OWN = ("Authorization", "Cookie", "X-API-Key", "Forwarded")
"""What is between the client and this gateway."""

_CLIENTS_PLACE = "(^cf-.*|ip|ipv[46]|addr|address|forwarded-for)$"
"""Names of headers in which proxies tell the client's address, such as `True-Client-IP`; Cloudflare's tell its country too."""

_LONGEST = "2000000s"
"""The pool's own backend has the time limits."""


class Upstream(IntEnum):
    """Fields of what the map says of a node."""

    ADDRESS = 1
    PORT = 2
    WAY = 3  # how it is spoken to: the end of the backend's name
    HOST = 4  # the Host header
    NAME = 5  # the one in the TLS handshake, or NO_NAME
    PATH = 6
    SOCKET = 7  # the path for WebSockets
    CUT = 8  # how many segments of the path that came are those of the pool's other nodes, or WHOLE
    STRANGER = 9  # 1: it is not told who the client is
    SOCKET_PORT = 10  # the port for WebSockets


def upstream(field: Upstream) -> str:
    """The sample of one of these fields."""
    return f"var({Var.UPSTREAM}),field({field},|)"


def frontend(gateway: Gateway) -> Frontend:
    """Where requests for such nodes are rewritten."""
    traffic, paths, programs = gateway.traffic, gateway.paths, bool(gateway.policies)
    headers = sorted({*USUAL_HEADERS, *(name for each in traffic.values() for name in each.headers)})
    stranger, name = cond(upstream(Upstream.STRANGER), "-m", "str", "1"), upstream(Upstream.NAME)
    upgrade, backend = cond("req.hdr(upgrade)", "-m", "found"), f"{BACKEND}%[{upstream(Upstream.WAY)}]"
    return Frontend(
        name=FRONTEND,
        lines=(
            words("bind", paths.providers_socket, "mode", "600"),
            words("bind", paths.providers_by_header_socket, "mode", "600", "name", BY_HEADER),
            words("maxconn", gateway.settings.gateway.maxconn),
            words("timeout", "client", _LONGEST),
            *([CLEAR_HTTP2] if any(each.http2 for each in traffic.values()) else []),
            *_silent(),
            set_var(Var.NODE, "req.hdr(host),field(1,:)"),
            set_var(Var.NODE, f"req.hdr({SERVER}),field(1,:)", *cond("so_name", "-m", "str", BY_HEADER)),
            words("http-request", "del-header", SERVER),
            set_var(Var.UPSTREAM, f"var({Var.NODE}),map_str({map_reference(SECRETS)})"),
            words("http-request", "reject", "if", *unless_found(Var.UPSTREAM)),
            *quotas.request_lines(map_reference(SECRETS), programs=programs),
            *quotas.response_lines(stranger, programs=programs),
            *key_mask.frontend_lines(map_reference(SECRETS)),
            words("http-request", "set-dst", upstream(Upstream.ADDRESS)),
            words("http-request", "set-dst-port", upstream(Upstream.PORT)),
            words("http-request", "set-dst-port", upstream(Upstream.SOCKET_PORT), "if", *upgrade),
            words("http-request", "set-header", "Host", f"%[{upstream(Upstream.HOST)}]"),
            set_var(Var.TLS_NAME, name, "!", *cond(name, "-m", "str", NO_NAME)),
            *_path(),
            *(words("http-request", "del-header", header, "if", *stranger) for header in _CLIENTS_OWN),
            words("http-request", "del-header", "X-Forwarded-", "-m", "beg", "if", *stranger),
            words("http-request", "del-header", _CLIENTS_PLACE, "-m", "reg", "if", *stranger),
            *map(_header, headers),
            words("use_backend", backend + key_mask.MASKED, "if", *if_found(Var.KEY_FORMS)),
            words("use_backend", backend),
        ),
    )


def _path() -> tuple[Words, ...]:
    """The node's own path, and behind it what clients ask for behind that of the pool's other nodes. A bare root has a slash
    only where there is nothing else."""
    whole, path = cond(upstream(Upstream.CUT), "-m", "str", WHOLE), upstream(Upstream.PATH)
    socket = f"%[{upstream(Upstream.SOCKET)}]"
    longer = (*cond(f"var({Var.REST})", "-m", "len", "1:"), "or", *cond(path, "-m", "len", 0))
    return (
        *(
            set_var(Var.REST, f"path,field({cut + 2},/,0)", *cond(upstream(Upstream.CUT), "-m", "str", cut))
            for cut in range(DEEPEST + 1)
        ),
        words("http-request", "set-path", f"%[{path}]", "unless", *longer),
        words("http-request", "set-path", f"%[{path}]/%[var({Var.REST})]", "if", *longer),
        words("http-request", "set-path", socket, "if", *whole, *cond("req.hdr(upgrade)", "-m", "found")),
    )


def _header(name: str) -> Words:
    value = f"var({Var.NODE}),concat(/{name}),map_str({map_reference(SECRETS)})"
    return words("http-request", "set-header", name, f"%[{value}]", "if", *cond(value, "-m", "found"))


def _silent() -> Iterable[Words]:
    """A node that cannot be reached has no answer here either: the pool's backend sends the request to another one, and
    knows how its clients want to be told."""
    return (words("errorfile", status, "/dev/null") for status in (502, 503, 504))


def backends(gateway: Gateway) -> tuple[Backend, ...]:
    """Two for each way to speak to nodes, as the authorities of a certificate are a server's own: one for nodes with a key, and
    one without the filter for all others."""
    settings, ways = gateway.settings, dict[str, Words]()
    for http2 in sorted({False, *(each.http2 for each in gateway.traffic.values())}):
        protocol = ("proto", "h2") if http2 else ()
        tls = ("ssl", "sni", f"var({Var.TLS_NAME})", *(("alpn", "h2") if http2 else ()))
        ways[way(tls=False, verify=False, pool=None, http2=http2)] = protocol
        ways[way(tls=True, verify=False, pool=None, http2=http2)] = (*tls, "verify", "none")
        trusted = {None: gateway.paths.ca_bundle} | {
            name: pool.tls_ca for name, pool in settings.pools.items()
        }
        ways |= {
            way(tls=True, verify=True, pool=pool, http2=http2): (
                *tls,
                "verify",
                "required",
                "ca-file",
                str(file),
            )
            for pool, file in trusted.items()
            if file is not None
        }
    slowest = max(
        (pool.connect_timeout for pool in settings.pools.values()), default=settings.pool("").connect_timeout
    )
    return tuple(
        _backend(name, options, slowest, masked=masked)
        for name, options in ways.items()
        for masked in (False, True)
    )


def _backend(name: str, options: Words, connect_timeout: float, *, masked: bool) -> Backend:
    return Backend(
        name=BACKEND + name + (key_mask.MASKED if masked else ""),
        lines=(
            *([key_mask.FILTER] if masked else []),
            words("timeout", "connect", milliseconds(connect_timeout)),
            words("timeout", "server", _LONGEST),
            words("timeout", "tunnel", _LONGEST),
            words("retries", 0),  # the pool's backend has other nodes to try
            *_silent(),
            # `server-template`, because lines of `server` are those of nodes. The address is that of `set-dst`.
            words("server-template", "node", 1, "0.0.0.0:0", *options),
        ),
    )
