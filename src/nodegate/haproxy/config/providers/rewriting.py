"""Request rewriting for nodes with their own path, headers or key, or whose Host header a lane cannot set.

HAProxy's rules finish before it chooses a server. So the servers of such nodes point to another frontend of the same
HAProxy, where `txn.node` is the chosen node's id and a map describes the rewrite. All of this can change at run time.
See docs/decisions/providers.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from enum import IntEnum
from itertools import product

from nodegate.haproxy.config import sizing
from nodegate.haproxy.config.backend.connections import Connections, ack_timeout_for
from nodegate.haproxy.config.frontend.listeners import CLEAR_HTTP2
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var, set_var_fmt, unless_found
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, milliseconds, words
from nodegate.haproxy.config.providers import host_header, key_mask, quotas
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import ADDRESS_HEADERS, CREDENTIAL_WORDS
from nodegate.model.runtime_maps import (
    HOST_ONLY,
    MAX_PATH_SEGMENTS,
    NO_NAME,
    SECRETS,
    WEBSOCKET_ENTRY,
    WHOLE_PATH,
    transport_name,
)

FRONTEND = "providers"

BACKEND = "providers:"
"""The name prefix of the backends that send rewritten requests to nodes, one for each combination of TLS and HTTP
version. Their servers are placeholders, not nodes."""


BY_HEADER = "by-header"
"""The name of one of the two listeners of the frontend that adds a node's own path, headers or key to a request. This
listener reads the chosen node's id from an internal header. The other reads it from Host, which works only for pools
that send each node its own Host header."""


DEFAULT_HEADERS = ("authorization", "x-api-key")
"""The headers whose value can be configured for a node without a reload, because their rules always exist."""

_PRIVATE_HEADERS = (
    f"^(referer|traceparent|tracestate)$|^(?!sec-websocket-key$|x-nodegate-).*({'|'.join(CREDENTIAL_WORDS)})"
)
"""A regular expression for the headers that are removed from requests to providers, because they are meant only for
this gateway and its own nodes."""

_VOLUNTEER = ".volunteer"
"""The name suffix of the backends that lead to volunteers' gateways. These backends also mask keys in responses."""

_NODE_ERRORS = (502, 503, 504)

_NO_TIMEOUT = "2000000s"
"""A timeout so long that it never expires. The pool's backend enforces the real timeouts."""


class Upstream(IntEnum):
    """The positions of the fields in `txn.upstream`, which describes how to reach a node and rewrite its requests."""

    ADDRESS = 1
    PORT = 2
    TRANSPORT = 3
    """The suffix of the backend that has the node's TLS and HTTP/2 options."""
    HOST = 4
    """The Host header for the node."""
    NAME = 5
    """The node's TLS server name (SNI), or the placeholder `NO_NAME` if none is sent."""
    PATH = 6
    SOCKET = 7
    """The node's path for WebSockets."""
    STRIP = 8
    """The number of leading path segments to replace with the node's own path, or `whole` to replace the entire path.
    For example, with 1 and the node's path `/v2/KEY`, `/rpc/status` becomes `/v2/KEY/status`. The value `HOST_ONLY`
    means that only the Host header is rewritten."""
    EXTERNAL = 9
    """1 for a provider's node or a public endpoint, which must not learn the client's identity."""
    SOCKET_PORT = 10
    """The node's port for WebSockets."""
    QUERY = 11


def upstream(field: Upstream) -> str:
    return f"var({Var.UPSTREAM}),field({field},|)"


def frontend(gateway: GatewaySpec) -> Frontend:
    traffic = gateway.traffic
    paths = gateway.paths
    has_lua = bool(gateway.policies)
    headers = sorted({*DEFAULT_HEADERS, *(name for each in traffic.values() for name in each.headers)})
    external = cond(upstream(Upstream.EXTERNAL), "-m", "str", "1")
    name = upstream(Upstream.NAME)
    upgrade = cond("req.hdr(upgrade)", "-m", "found")
    coded = list(dict.fromkeys(entry for each in traffic.values() for entry in each.coded_errors))
    return Frontend(
        name=FRONTEND,
        lines=(
            words("bind", paths.providers_socket, "mode", "600"),
            words("bind", paths.providers_by_header_socket, "mode", "600", "name", BY_HEADER),
            # The limit doubles if all requests of a pool pass this frontend, because it must then also cover the lanes'
            # idle connections.
            words("maxconn", sizing.trips_of(traffic) * gateway.settings.gateway.maxconn),
            words("timeout", "client", _NO_TIMEOUT),
            *([CLEAR_HTTP2] if any(each.http2 for each in traffic.values()) else []),
            *_no_error_pages(),
            set_var(Var.NODE, "req.hdr(host),field(1,:)"),
            set_var(Var.NODE, f"req.hdr({SERVER}),field(1,:)", *cond("so_name", "-m", "str", BY_HEADER)),
            words("http-request", "del-header", SERVER),
            set_var(Var.UPSTREAM, f"var({Var.NODE}),map_str({map_reference(SECRETS)})"),
            words("http-request", "reject", "if", *unless_found(Var.UPSTREAM)),
            set_var(Var.UPSTREAM, _entry(WEBSOCKET_ENTRY), *upgrade),
            words("http-request", "set-dst", upstream(Upstream.ADDRESS)),
            words("http-request", "set-dst-port", upstream(Upstream.PORT)),
            words("http-request", "set-dst-port", upstream(Upstream.SOCKET_PORT), "if", *upgrade),
            words("http-request", "set-header", "Host", f"%[{upstream(Upstream.HOST)}]"),
            set_var(Var.TLS_NAME, name, "!", *cond(name, "-m", "str", NO_NAME)),
            set_var_fmt(Var.NODE_BACKEND, f"{BACKEND}%[{upstream(Upstream.TRANSPORT)}]"),
            *(_host_only_lines() if gateway.rewrites_host else ()),
            *quotas.request_lines(
                map_reference(SECRETS), gateway.settings.gateway.client_timeout, has_lua=has_lua
            ),
            *quotas.response_lines(external, coded, has_lua=has_lua),
            *key_mask.frontend_lines(map_reference(SECRETS)),
            *_path(),
            *_query(),
            words("http-request", "del-header", "X-Forwarded-", "-m", "beg", "if", *external),
            words(
                "http-request",
                "del-header",
                f"{_PRIVATE_HEADERS}|{ADDRESS_HEADERS}",
                "-m",
                "reg",
                "if",
                *external,
            ),
            *map(_header, headers),
            *_destination_lines(gateway),
        ),
    )


def _host_only_lines() -> tuple[Words, ...]:
    """Return the rules for pools whose Host header this frontend sets. A request whose node needs no other rewriting
    skips all later rules."""
    is_host_only = cond(upstream(Upstream.STRIP), "-m", "str", HOST_ONLY)
    return (
        *host_header.frontend_lines(),
        words("http-request", "allow", "if", *is_host_only),
        words("http-response", "allow", "if", *is_host_only),
    )


def _destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that choose the backend for a rewritten request. The choice depends on the node's TLS and HTTP
    options, on whether it has a key or is a volunteer's gateway, and on the lane's `host_header.Link`."""
    backend = f"var({Var.NODE_BACKEND})"
    keyed = if_found(Var.KEY_FORMS)
    yield set_var(Var.NODE_BACKEND, f"{backend},concat({key_mask.MASKED})", *keyed)
    if _has_volunteers(gateway):
        to_volunteer = f"{BACKEND}%[{upstream(Upstream.TRANSPORT)}]{_VOLUNTEER}"
        yield set_var_fmt(Var.NODE_BACKEND, to_volunteer, *keyed, *quotas.IF_VOLUNTEER)
    if gateway.rewrites_host:
        # Use the backend for the lane's connection options (`host_header.Link`) only if it exists. After a reload, an
        # old worker's lane may name one that is gone.
        by_link = f"{backend},concat(.,{Var.LINK})"
        yield words("use_backend", f"%[{by_link}]", "if", *cond(f"{by_link},nbsrv", "gt", 0))
    yield words("use_backend", f"%[{backend}]")


def _has_volunteers(gateway: GatewaySpec) -> bool:
    return any(each.metered and each.third_parties for each in gateway.traffic.values())


def _path() -> tuple[Words, ...]:
    """Set the path to the node's own path, followed by the request's path without the pool's base path. A request for
    `/` adds no trailing slash, unless the node has no path."""
    whole = cond(upstream(Upstream.STRIP), "-m", "str", WHOLE_PATH)
    path = upstream(Upstream.PATH)
    socket = f"%[{upstream(Upstream.SOCKET)}]"
    longer = (*cond(f"var({Var.NEW_PATH})", "-m", "len", "1:"), "or", *cond(path, "-m", "len", 0))
    return (
        *(
            set_var(
                Var.NEW_PATH, f"path,field({cut + 2},/,0)", *cond(upstream(Upstream.STRIP), "-m", "str", cut)
            )
            for cut in range(MAX_PATH_SEGMENTS + 1)
        ),
        words("http-request", "set-path", f"%[{path}]", "unless", *longer),
        words("http-request", "set-path", f"%[{path},rtrim(/)]/%[var({Var.NEW_PATH})]", "if", *longer),
        words("http-request", "set-path", socket, "if", *whole, *cond("req.hdr(upgrade)", "-m", "found")),
    )


def _query() -> tuple[Words, ...]:
    """Return the rules that put the query string of the node's URL, such as `apikey=…`, in front of the client's."""
    own = f"%[{upstream(Upstream.QUERY)}]"
    has_own = cond(upstream(Upstream.QUERY), "-m", "len", "1:")
    return (
        words("http-request", "set-query", f"{own}&%[query]", "if", *cond("query", "-m", "found"), *has_own),
        words("http-request", "set-query", own, "if", *has_own, "!", *cond("query", "-m", "found")),
    )


def _entry(name: str) -> str:
    return f"var({Var.NODE}),concat(/{name}),map_str({map_reference(SECRETS)})"


def _header(name: str) -> Words:
    value = _entry(name)
    return words("http-request", "set-header", name, f"%[{value}]", "if", *cond(value, "-m", "found"))


def _no_error_pages(statuses: Iterable[int] = _NODE_ERRORS) -> Iterable[Words]:
    """Return the lines that make the internal frontend for providers close the connection if a node fails, instead of
    sending an error page. The pool's backend, which is its client, then retries on another node, or sends an error in
    the format of the pool's API."""
    return (words("errorfile", status, "/dev/null") for status in statuses)


def backends(gateway: GatewaySpec, links: Mapping[str, Set[host_header.Link]]) -> tuple[Backend, ...]:
    """Return the backends that send rewritten requests to nodes.

    Each combination of TLS mode, CA file and HTTP version needs its own backend, because these are server options. Each
    backend comes in up to three variants: a plain one, one that masks the node's API key in responses, and one for
    third parties that run nodegate too.

    - `links`: the lanes' connection options, for each pool whose Host header is set here. Each link gets its own copy
      of the backends that its pool may use.
    """
    settings = gateway.settings
    transports = _transports(gateway)
    slowest = max(
        (pool.connect_timeout for pool in settings.pools.values()), default=settings.pool("").connect_timeout
    )
    variants = ("", key_mask.MASKED, *([_VOLUNTEER] if _has_volunteers(gateway) else []))
    connections = Connections(ack_timeout=ack_timeout_for(slowest), has_streams=True)
    found = {}
    for (name, options), variant in product(transports.items(), variants):
        lines = (*_variant_lines(variant), *_websocket_lines(options))
        found[name + variant] = _backend_lines(options, slowest, connections, lines)
    for pool, own_links in links.items():
        http2 = gateway.traffic_of(pool).http2
        for name, variant, link in product(
            _transport_names(gateway, pool) & transports.keys(), variants, own_links
        ):
            unreached = tuple(host_header.unreached_lines(link, http2=http2))
            lines = (*_variant_lines(variant, unreached), *host_header.backend_lines(link))
            found[f"{name}{variant}.{link.name}"] = _backend_lines(
                transports[name], link.connect_timeout, link.connections, lines
            )
    return tuple(Backend(name=BACKEND + name, lines=found[name]) for name in sorted(found))


def _variant_lines(variant: str, unreached: Sequence[Words] = ()) -> tuple[Words, ...]:
    """Return the lines with which a backend masks keys and reports failures.

    - `variant`: the suffix of the backend's name; empty for the plain backend, which masks nothing.
    - `unreached`: the lines that report a failed connection, if the lane expects such a report.
    """
    if variant == _VOLUNTEER:
        unreached = quotas.unreachable_lines()
    reported = {int(line[2]) for line in unreached if line[0] == "http-error"}
    silent = _no_error_pages(status for status in _NODE_ERRORS if status not in reported)
    return (*([key_mask.FILTER] if variant else []), *silent, *unreached)


def _transport_names(gateway: GatewaySpec, pool: str) -> set[str]:
    """Return the names of the combinations of TLS mode, CA file and HTTP version that a pool's nodes may use."""
    pool_with_ca = pool if gateway.pool(pool).tls_ca else None
    http2 = gateway.traffic_of(pool).http2
    modes = ((False, False), (True, False), (True, True))
    return {transport_name(tls=tls, verify=verify, pool=pool_with_ca, http2=http2) for tls, verify in modes}


def _transports(gateway: GatewaySpec) -> dict[str, Words]:
    """Return the server options for each combination of TLS mode, CA file and HTTP version, by its name."""
    settings = gateway.settings
    transports = dict[str, Words]()
    for http2 in sorted({False, *(each.http2 for each in gateway.traffic.values())}):
        protocol: Words = ()
        tls: Words = ("ssl", "sni", f"var({Var.TLS_NAME})")
        if http2:
            protocol = ("proto", "h2")
            tls += ("alpn", "h2")
        transports[transport_name(tls=False, verify=False, pool=None, http2=http2)] = protocol
        transports[transport_name(tls=True, verify=False, pool=None, http2=http2)] = (*tls, "verify", "none")
        trusted = {None: gateway.paths.ca_bundle} | {
            name: pool.tls_ca for name, pool in settings.pools.items()
        }
        transports |= {
            transport_name(tls=True, verify=True, pool=pool, http2=http2): (
                *tls,
                "verify",
                "required",
                "ca-file",
                str(file),
            )
            for pool, file in trusted.items()
            if file is not None
        }
    return transports


def _backend_lines(
    options: Words, connect_timeout: float, connections: Connections, own_lines: Iterable[Words]
) -> tuple[Words, ...]:
    return (
        words("timeout", "connect", milliseconds(connect_timeout)),
        words("timeout", "server", _NO_TIMEOUT),
        words("timeout", "tunnel", _NO_TIMEOUT),
        # Retries are left to the pool's backend, which has other nodes to try.
        words("retries", 0),
        *connections.keepalive_lines(),
        *own_lines,
        # This is a `server-template`, because nodegate takes every `server` line for a node. `set-dst` supplies the
        # address.
        words("server-template", "node", 1, "0.0.0.0:0", *options, *connections.server_options()),
    )


def _websocket_lines(options: Words) -> tuple[Words, ...]:
    """Return the lines that give WebSockets a server without the short TCP acknowledgement timeout, because they cannot
    be retried."""
    return (
        words("use-server", "websocket1", "if", *cond("req.hdr(upgrade)", "-m", "found")),
        words("server-template", "websocket", 1, "0.0.0.0:0", *options, "weight", 0),
    )
