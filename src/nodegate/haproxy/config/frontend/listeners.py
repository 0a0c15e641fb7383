"""The frontends: for clients, for what comes back from the service beside HAProxy, and for metrics."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodegate.common.errors import Unsafe
from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.firewall import history
from nodegate.haproxy.config.firewall.counters import connection_lines
from nodegate.haproxy.config.frontend import proxy_headers
from nodegate.haproxy.config.frontend.request_rules import request_rules
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Frontend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import CERTIFICATE
from nodegate.haproxy.config.relay import grpc, handover
from nodegate.haproxy.config.relay.headers import STREAM, VERDICT

RESERVED_CONNECTIONS = 50
"""Connections on top of `gateway.maxconn`, so that a full gateway can still be measured."""

KEPT_IDLE = 0.75
"""Share of `gateway.maxconn` up to which clients may keep their connections after an answer."""

CLEAR_HTTP2 = words("no", "option", "disable-h2-upgrade")
"""A frontend takes HTTP/2 without TLS: HAProxy knows its preface."""

_UNMAPPED = r'regsub("^::ffff:([0-9.]+)$","\1")'
"""The converter that turns an IPv4-mapped IPv6 address (`::ffff:192.0.2.1`) into that IPv4 address, as text."""

_HOST = re.compile(r"\*|[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]")


def clients(gateway: Gateway) -> Frontend:
    """Where clients come in."""
    options = gateway.settings.gateway
    return Frontend(
        name="clients",
        lines=(
            *(_bind(options, place) for place in options.listen),
            words("maxconn", options.maxconn),
            CLEAR_HTTP2,
            *_client_address(gateway),
            *connection_lines(gateway),
            *proxy_headers.id_lines(gateway),
            *_identity(options, proxy_headers.id_text(gateway)),
            *request_rules(gateway, speaks_grpc=bool(gateway.grpc)),
            _room(options.maxconn),
        ),
    )


def _room(maxconn: int) -> Words:
    """Keep no connection idle once many are taken: those who wait to be let in have more to ask than who has his answer."""
    return words(
        "http-after-response", "set-header", "Connection", "close",
        "if", "{", "fe_conn", "gt", int(maxconn * KEPT_IDLE), "}", "!{", "status", 101, "}",
    )  # fmt: skip


def calls(gateway: Gateway) -> Frontend:
    """Where the parts of batches come in again, and long bodies with their verdict. Their client is the one that sent the
    whole, and so are their ids."""
    options = gateway.settings.gateway
    return Frontend(
        name=handover.CALLS,
        lines=(
            words("bind", gateway.paths.calls_socket, "mode", "600"),
            words("maxconn", options.maxconn),
            *_identity(options, f"%[var({Var.REQUEST_ID})]"),
            set_var(Var.LINE, f"req.fhdr({VERDICT}),b64dec"),
            *handover.client_lines(),
            *request_rules(gateway, speaks_grpc=False, returned=True),
        ),
    )


def grpc_calls(gateway: Gateway) -> Frontend:
    """Where gRPC calls come in again from the service that has them."""
    options = gateway.settings.gateway
    return Frontend(
        name=grpc.FRONTEND,
        lines=(
            words("bind", gateway.paths.grpc_socket, "mode", "600"),
            words("bind", gateway.paths.grpc_streams_socket, "mode", "600", "name", STREAM),
            words("maxconn", options.maxconn),
            *_identity(options, f"%[var({Var.REQUEST_ID})]"),
            *grpc.return_lines(gateway),
            *handover.client_lines(),
            *request_rules(gateway, speaks_grpc=True, returned=True),
        ),
    )


def history_reads(gateway: Gateway) -> Frontend:
    """Where reads come in again that a node had nothing for, and get a 404 for nothing. They were judged and counted before."""
    return Frontend(
        name=history.FRONTEND,
        lines=(
            words("bind", gateway.paths.history_socket, "mode", "600"),
            words("maxconn", gateway.settings.gateway.maxconn),
            *handover.client_lines(),
            set_var(Var.CLIENT, f"var({Var.SESS_CLIENT})"),
            set_var(Var.POOL, f"var({Var.ROUTE})"),
            set_var(Var.ASKED, "method", *cond("method", "POST")),
            *history.nothing_lines(),
            words("http-response", "set-status", 404, "if", *if_found(Var.NOTHING)),
            words("use_backend", f"pool_%[var({Var.POOL})]:{HISTORY_LANE}"),
        ),
    )


def _client_address(gateway: Gateway) -> Iterator[Words]:
    """Who asks, worked out once for each connection. An IPv4 address that came through an IPv6 listener is that
    IPv4 address. `sess.who` is how it is counted."""
    rule, plain = ("tcp-request", "connection"), f",{_UNMAPPED}" if gateway.mapped else ""
    yield words(*rule, f"set-var({Var.SESS_CLIENT})", f"src,concat(){plain}")
    if gateway.policies:
        yield words(*rule, f"set-var({Var.SESS_WHO})", f"var({Var.SESS_CLIENT}),ipmask(32,64),concat()")


def _bind(gateway: GatewaySettings, place: str) -> Words:
    """The listener at `place`."""
    host, _, _ = place.rpartition(":")
    if _HOST.fullmatch(host) is None:
        raise Unsafe(f"gateway.listen: {place!r} is not an address or host name with a port")
    tls = ("ssl", "crt", CERTIFICATE, "alpn", "h2,http/1.1") if gateway.tls_certificate else ()
    return words("bind", place, *tls)


def _identity(options: GatewaySettings, text: str) -> Iterator[Words]:
    """An id of our own, or of a trusted proxy (`origin`): one that clients choose would let them forge each other's
    traces. Nodes get it from their pool's backend."""
    header = options.request_id_header
    if header or options.access_log:
        yield words("unique-id-format", text)
    if header:
        yield words("http-after-response", "set-header", header, "%[unique-id]")


def exporter(gateway: Gateway) -> Frontend:
    """HAProxy's own metrics, for the admin API alone: it asks for a token, this socket cannot. And which
    version of a policy the thread that answers obeys."""

    def answer(path: str, kind: str, text: str) -> Words:
        content = ("status", 200, "content-type", "text/plain", kind, text)
        return words("http-request", "return", *content, "if", *cond("path", path))

    return Frontend(
        name="exporter",
        lines=(
            words("bind", gateway.paths.exporter_socket, "mode", "600"),
            words("maxconn", RESERVED_CONNECTIONS // 2),
            words("http-request", "use-service", "prometheus-exporter", "if", *cond("path", "/metrics")),
            answer("/healthz", "string", "ok"),
            *(
                answer(f"/policy/{policy.name}", "lf-string", f"%[lua.nodegate_policy({policy.name})]")
                for policy in gateway.policies
            ),
            words("http-request", "deny", "deny_status", 404),
        ),
    )
