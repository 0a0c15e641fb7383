"""The health listener: plain HTTP for keepalived, cloud load balancers and DNS, served by HAProxy itself.

`GET /` counts the ready nodes of all pools, `GET /POOL` those of one; `?ready=N` requires at least N (default 1). The
status is 200 if there are enough, 503 if not, and 404 for an unknown pool.

A load balancer that sends the PROXY protocol with clients' traffic may or may not send it with its health checks.
HAProxy has no optional PROXY header, so a TCP frontend then adds one where it is missing, and passes the check to an
internal listener.
"""

from __future__ import annotations

from nodegate.haproxy.config.frontend.client_address import speaks_proxy_protocol
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_equals, if_found, set_var
from nodegate.haproxy.config.language.responses import TEXT, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import MAIN_LANE, backend_name

MAX_CONNECTIONS = 20
"""The connection limit of the health listener. Checks are infrequent, and a low limit keeps the listener from using up
clients' connections."""

BACKEND = "health:"
"""The name prefix of the backends that pass health checks to the internal HTTP listener. Their servers are not
nodes."""

_WITH_HEADER = f"{BACKEND}with-proxy-header"
_WITHOUT_HEADER = f"{BACKEND}without-proxy-header"

_HTTP_OPTIONS = ("http-ignore-probes", "idle-close-on-response", "disable-h2-upgrade")
"""Options from `defaults` that HAProxy warns about in a TCP frontend."""

TCP_MODE = (words("mode", "tcp"), *(words("no", "option", name) for name in _HTTP_OPTIONS))

_SIGNATURE_BYTES = 5
_SIGNATURES = (b"PROXY", b"\r\n\r\n\0")
"""The first bytes of a PROXY header of version 1 and 2. No HTTP request begins with them."""


def frontends(gateway: GatewaySpec) -> tuple[Frontend, ...]:
    options = gateway.settings.gateway
    if options.health is None:
        return ()
    rules = _http_lines(gateway)
    if not options.proxy_protocol:
        return (Frontend(name="health", lines=(words("bind", options.health), *rules)),)
    internal = words("bind", gateway.paths.health_socket, "mode", "600", "accept-proxy")
    return (
        Frontend(name="health:tcp", lines=_tcp_lines(options.health)),
        Frontend(name="health", lines=(internal, *rules)),
    )


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    """Return the TCP backends that pass health checks to the internal listener, if the PROXY protocol is on. They use
    `server-template`, because nodegate takes every `server` line for a node."""
    options = gateway.settings.gateway
    if options.health is None or not options.proxy_protocol:
        return ()
    tcp = words("mode", "tcp")
    server = words("server-template", "health", 1, f"unix@{gateway.paths.health_socket}")
    return (
        Backend(name=_WITH_HEADER, lines=(tcp, server)),
        Backend(name=_WITHOUT_HEADER, lines=(tcp, (*server, "send-proxy"))),
    )


def _tcp_lines(address: str) -> tuple[Words, ...]:
    """Return the lines of the TCP frontend that adds a PROXY header to health checks which lack one. If an address that
    is not listed in `gateway.proxy_protocol` sends a PROXY header, the frontend adds its own all the same. The sender's
    header is then parsed as HTTP, and rejected."""
    signatures = (each.hex() for each in _SIGNATURES)
    has_header = cond(f"req.payload(0,{_SIGNATURE_BYTES})", "-m", "bin", *signatures)
    return (
        *TCP_MODE,
        words("bind", address),
        words("maxconn", MAX_CONNECTIONS),
        words("timeout", "client", "5s"),
        words("tcp-request", "inspect-delay", "5s"),
        words("tcp-request", "content", "reject", "unless", *cond("req.len", "ge", _SIGNATURE_BYTES)),
        words("use_backend", _WITH_HEADER, "if", *speaks_proxy_protocol(), *has_header),
        words("default_backend", _WITHOUT_HEADER),
    )


def _http_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    ready = {pool: f"nbsrv({backend_name(pool, MAIN_LANE)})" for pool in gateway.pools}
    ready |= dict.fromkeys(sorted(gateway.guarded.closed), "int(0)")
    has_minimum = cond("url_param(ready)", "-m", "reg", "^[0-9]{1,6}$")
    return (
        words("maxconn", MAX_CONNECTIONS),
        words("timeout", "client", "5s"),
        words("timeout", "http-keep-alive", "1s"),
        words("http-request", "deny", "deny_status", 405, "unless", *cond("method", "GET", "HEAD")),
        set_var(Var.WANTED, "int(1)"),
        set_var(Var.WANTED, "url_param(ready)", *has_minimum),
        set_var(Var.READY, "int(0)", *cond("path", "/")),
        *(set_var(Var.READY, f"{count},add({Var.READY})", *cond("path", "/")) for count in ready.values()),
        *(set_var(Var.READY, count, *cond("path", f"/{pool}")) for pool, count in ready.items()),
        words("http-request", "deny", "deny_status", 404, "unless", *if_found(Var.READY)),
        set_var(Var.LEFT, f"var({Var.READY}),sub({Var.WANTED})"),
        _response(503, "if", *cond(f"var({Var.LEFT})", "lt", 0)),
        _response(200),
    )


def empty_get_lines() -> tuple[Words, ...]:
    """Return the rules that respond to `GET /` or `GET /health` in a JSON-RPC pool: 200 if a node is ready, otherwise
    503. Health checks for geth or IOTA's node send these requests. The guard refuses them, so the rules are in the
    backend that sends refusals, where they cost other requests nothing."""
    empty_get = (
        *if_equals(Var.RULE, "http-method", "key-required"),
        *cond("method", "GET", "HEAD"),
        *cond("path", "/", "/health"),
        *cond("req.body_size", "eq", 0),
        "!",
        *cond("req.hdr(upgrade)", "-m", "found"),
    )
    # Count the usable servers of the backend `pool_NAME`, which is the pool's lane for plain reads.
    ready = f"str({backend_name('', MAIN_LANE)}),concat(,{Var.POOL}),nbsrv"
    is_check = if_found(Var.READY)
    none_ready = cond(f"var({Var.READY})", "eq", 0)
    unavailable = return_action(503, {**UNCACHED, "X-Nodegate-Rule": "no-node", "Retry-After": 1})
    return (
        set_var(Var.READY, ready, *empty_get),
        *(words("http-request", f"unset-var({name})", "if", *is_check) for name in (Var.RULE, Var.REASON)),
        set_var(Var.RULE, "str(no-node)", *none_ready),
        words("http-request", *unavailable, "if", *none_ready),
        set_var(Var.VERDICT, "str(served)", *is_check),
        words("http-request", *return_action(200, UNCACHED), "if", *is_check),
    )


def _response(status: int, *condition: str) -> Words:
    text = f"%[var({Var.READY})] ready, %[var({Var.WANTED})] wanted"
    return words("http-request", *return_action(status, UNCACHED, TEXT, "lf-string", text), *condition)
