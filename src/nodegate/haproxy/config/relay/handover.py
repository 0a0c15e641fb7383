"""Handover to the relay and back, for WebSocket calls, large bodies and the parts of split requests.

The relay sends these requests back to HAProxy, with internal headers that identify the client. HAProxy validates, rate
limits, logs and forwards them like that client's other requests. The headers can be trusted, because they arrive on
Unix sockets to which only the gateway can connect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from nodegate.haproxy.config.firewall.counters import METHODS, TRACK_LONG, TRACK_METHOD, TRACK_SHORT
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_found, set_var, unless_found
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.headers import (
    CACHED_CALLS,
    CHARGED,
    CLIENT,
    CONNECTION,
    DECISION,
    ID,
    PEER,
    POOLED,
    PROTO,
    RATED,
    ROUTE,
    RULE,
)
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.contract.variables import Var

CALLS = frontends.CALLS
"""The name of the frontend for the requests that the relay sends back to HAProxy."""

FALLBACK = "direct"
"""The name prefix of the server that takes requests in place of the relay while that is down. It leads straight back
into HAProxy, which then sends them to a node."""

COMPRESSION = (words("compression", "algo", "gzip"), words("compression", "type", "application/json"))
"""The directives that gzip uncompressed JSON responses from the relay, for clients that accept it. Pools' backends do
not use them and leave compression to the nodes, because the filter would slow down every request."""

_IS_FROM_RELAY = cond(f"req.hdr({POOLED})", "-m", "found")

_OPTIONAL_HEADERS = {
    CACHED_CALLS: Var.SPLIT,
    CHARGED: Var.CHARGED,
    CONNECTION: Var.CONNECTION,
    PROTO: Var.REPORTED_PROTO,
    RATED: Var.RATED,
}
"""The optional internal headers for the relay, and the variables with their values. Each is sent only if its variable
is set, which is rare. The relay treats an absent header like an empty one, and omitting it is cheaper."""


def relay_backend(
    name: str, gateway: GatewaySpec, headers: Mapping[str, str], *lines: Words, shared: bool = False
) -> Backend:
    """Build a backend that hands requests to the relay, with the headers that identify their client.

    - `headers`: further headers, as log-format strings.
    - `lines`: further directives.
    - `shared`: the requests need no state of the relay's main process, so its workers may take them.
    """
    socket = gateway.paths.requests_socket if shared else gateway.paths.subscriptions_socket
    return Backend(
        name=name,
        lines=(
            words("timeout", "connect", "1s"),
            words("retries", 5),
            # Clients must not be able to forge internal headers.
            words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
            peer_line(),
            *(
                _header_line(header, text)
                for header, text in {**identity_headers(gateway), **headers}.items()
            ),
            *lines,
            *COMPRESSION,
            *(words("http-response", "del-header", name) for name in ("Server", DECISION)),
            # This uses `server-template`, because nodegate takes every `server` line for a node.
            words("server-template", "service", 1, f"unix@{socket}"),
        ),
    )


def fallback_lines(socket: Path, frontend: Path) -> tuple[Words, ...]:
    """Return the lines that send a request to the relay at `socket`. If the relay refuses the connection or dies,
    HAProxy retries on its own internal `frontend`, which sends the request straight to a node. A health check would not
    do: requests would fail until it had noticed the outage."""
    return (
        words("balance", "first"),
        words("retry-on", "conn-failure", "empty-response"),
        # The connect timeout is short, because HAProxy also pauses this long before a retry.
        words("timeout", "connect", "100ms"),
        words("server-template", "service", 1, f"unix@{socket}"),
        words("server-template", FALLBACK, 1, f"unix@{frontend}", "pool-max-conn", 0),
    )


def with_fallback_lines(lines: Iterable[Words], socket: Path, frontend: Path) -> tuple[Words, ...]:
    """Return the lines of a `relay_backend`, with `fallback_lines` in place of its server."""
    replaced = {words("timeout", "connect"), words("server-template", "service")}
    return (*(line for line in lines if line[:2] not in replaced), *fallback_lines(socket, frontend))


def _header_line(header: str, text: str) -> Words:
    line = words("http-request", "add-header", header, text)
    if header in _OPTIONAL_HEADERS:
        return (*line, "if", *if_found(_OPTIONAL_HEADERS[header]))
    return line


def peer_line() -> Words:
    """Return the rule that saves the address which connected to the gateway, possibly a proxy's, in `txn.peer`, unless
    that is set already. It must precede the rules that pass this address to the relay or another gateway in a
    header."""
    return set_var(Var.PEER, f"var({Var.SESS_CLIENT})", *unless_found(Var.PEER))


def charge_hit_lines(*when: str) -> tuple[Words, ...]:
    """Return the rules that charge the client for a hit of the persistent cache, and count it for its method. Other
    requests are charged in their lane's backend, which a hit never reaches."""
    return (
        words("http-response", f"sc-add-gpc(0,{TRACK_SHORT})", from_guard(Part.COST), "if", *when),
        words("http-response", f"sc-add-gpc(0,{TRACK_LONG})", from_guard(Part.COST), "if", *when),
        words(
            "http-response", f"track-sc{TRACK_METHOD}", from_guard(Part.KEY), "table", METHODS, "if", *when
        ),
        words("http-response", f"sc-inc-gpc(0,{TRACK_METHOD})", "if", *when),
    )


def unbilled_error_line(*when: str) -> Words:
    """Return the rule that keeps the gateway's own error responses from counting towards an API key's usage, whatever
    their status. Backends that send a request through HAProxy a second time need it, because an error from that trip
    looks like a node's response."""
    is_error = cond(f"res.hdr({RULE})", "-m", "found")
    return words("http-after-response", f"unset-var({Var.VERDICT})", "if", *when, *is_error)


def identity_headers(gateway: GatewaySpec) -> dict[str, str]:
    """Return the internal headers that identify a request and its client to the relay, as log-format strings. The
    caller must first delete any headers of these names that the client has sent."""
    policy = gateway.policies[0].name if gateway.uniform else f"%[var({Var.POLICY})]"
    return {
        CLIENT: f"%[var({gateway.client})]",
        PEER: f"%[var({Var.PEER})]",
        PROTO: f"%[var({Var.REPORTED_PROTO})]",
        ID: "%[unique-id]",
        ROUTE: f"%[var({Var.POOL})]/0/{policy}",
        CONNECTION: f"%[var({Var.CONNECTION})]",
        CHARGED: f"%[var({Var.CHARGED}),field(1,|,2)]",
    }


def client_lines() -> tuple[Words, ...]:
    """Return the rules that restore the client's address, route and request id from the internal headers of the relay
    or another gateway, and then remove those headers."""
    return (
        # Make the client's address the request's source, because `balance source` hashes it.
        words("http-request", "set-src", f"req.hdr({CLIENT})"),
        set_var(Var.SESS_CLIENT, f"req.hdr({CLIENT})"),
        set_var(Var.SESS_CLIENT_NETWORK, f"var({Var.SESS_CLIENT}),ipmask(32,64),concat()"),
        set_var(Var.PEER, f"req.hdr({PEER})"),
        set_var(Var.REPORTED_PROTO, f"req.hdr({PROTO})", *cond(f"req.hdr({PROTO})", "-m", "len", "1:")),
        set_var(Var.ROUTE, f"req.hdr({ROUTE})"),
        set_var(Var.REQUEST_ID, f"req.hdr({ID})"),
        set_var(Var.CONNECTION, f"req.hdr({CONNECTION})"),
        *stopping_lines(),
        # If the client's original request was already charged to its API key, this header is `charged:RESERVATION`.
        # Keep the word `charged`, which prevents a second charge. Drop the quota reservation, which only the original
        # request may add to the key's usage.
        set_var(Var.CHARGED, f"req.hdr({CHARGED}),field(1,:)"),
        set_var(
            Var.UNBUFFERED,
            "int(1)",
            *cond("req.hdr_val(content-length)", "gt", MAX_BUFFERED_BODY_BYTES),
            *_IS_FROM_RELAY,
        ),
        words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
    )


def stopping_lines() -> tuple[Words, ...]:
    """Return the rules by which an old HAProxy worker refuses the relay's requests on kept-alive connections. After a
    reload, the worker no longer learns of new blocks, nodes and policies. The relay repeats the requests on a new
    connection."""
    is_stale = (*cond("stopping"), *_IS_FROM_RELAY, "!", *cond("http_first_req"))
    return (
        words("http-request", "set-log-level", "silent", "if", *is_stale),
        words("http-request", *return_action(503, {"Connection": "close"}), "if", *is_stale),
    )
