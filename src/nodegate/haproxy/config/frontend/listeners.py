"""The frontends: for clients, for requests that return from the relay, and for metrics."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodegate.errors import Unsafe
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.cluster import forwarding
from nodegate.haproxy.config.firewall import open_requests
from nodegate.haproxy.config.firewall.connections import closing_line, connection_lines
from nodegate.haproxy.config.frontend import client_address, proxy_headers
from nodegate.haproxy.config.frontend.request_rules import request_rules
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.responses import TEXT, return_action
from nodegate.haproxy.config.language.syntax import Frontend, Words, milliseconds, words
from nodegate.haproxy.config.relay import finalized, grpc, handover
from nodegate.haproxy.config.retries import failover, preference, referrals
from nodegate.haproxy.contract.headers import DECISION, STREAM
from nodegate.haproxy.contract.paths import certificate_name
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.sections import GatewaySettings

CLIENTS = "clients"
"""The frontend of the public listeners."""

RESERVED_CONNECTIONS = 50
"""Connections that HAProxy allows on top of `gateway.maxconn`, so that the metrics of a full gateway can still be
read."""

CLEAR_HTTP2 = words("no", "option", "disable-h2-upgrade")
"""Makes a frontend accept HTTP/2 without TLS (h2c), which HAProxy detects by its preface."""

RETIRED_ACL, RETIRED = 1_000_000, "retired"
"""The id of an ACL that serves as a switch, and the pattern that turns it on. The daemon adds the pattern to make an
old HAProxy worker reject all further requests. A variable would be simpler, but HAProxy's command to set one is
experimental."""

_HOST = re.compile(r"\*|[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]")


def clients(gateway: GatewaySpec) -> Frontend:
    options = gateway.settings.gateway
    return Frontend(
        name=CLIENTS,
        lines=(
            *(_bind(options, address) for address in options.client_addresses),
            words("maxconn", options.maxconn),
            words("timeout", "http-keep-alive", milliseconds(options.keep_alive_timeout)),
            CLEAR_HTTP2,
            *((words("option", "h1-case-adjust-bogus-client"),) if gateway.spelled_headers else ()),
            *client_address.proxy_protocol_lines(options),
            *_client_address(gateway),
            *connection_lines(gateway),
            *open_requests.early_lines(gateway),
            *proxy_headers.id_lines(gateway),
            *_request_id(options, proxy_headers.id_format(gateway)),
            *client_address.header_lines(gateway),
            *open_requests.proxied_lines(gateway),
            _reject_when_retired(),
            closing_line(gateway),
            *grpc.pause_lines(gateway),
            *request_rules(gateway, speaks_grpc=bool(gateway.grpc)),
        ),
    )


def _reject_when_retired() -> Words:
    """Return the rule that rejects all requests in an old worker once the daemon has retired it. An HTTP/2 client can
    ignore the GOAWAY of a reload, and would otherwise keep the old policy for as long as it likes."""
    is_retired = cond(f"str({RETIRED})", "-u", RETIRED_ACL, "-m", "str", "serving")
    return words("http-request", "reject", "if", *cond("stopping"), *is_retired)


def calls(gateway: GatewaySpec) -> Frontend:
    """Build the frontend for clients' calls that the relay sends back to HAProxy on their way to a node, such as the
    parts of a split batch, or a large body that it has validated. They keep the client and id of the original
    request."""
    options = gateway.settings.gateway
    return Frontend(
        name=handover.CALLS,
        lines=(
            words("bind", gateway.paths.calls_socket, "mode", "600"),
            words("maxconn", options.maxconn),
            *_request_id(options, f"%[var({Var.REQUEST_ID})]"),
            set_var(Var.DECISION, f"req.fhdr({DECISION}),b64dec"),
            set_var(Var.DECIDED, "bool(1)", *if_found(Var.DECISION)),
            *finalized.report_lines(),
            *failover.header_lines(),
            *referrals.header_lines(),
            *preference.header_lines(gateway),
            *cache.fill_header_lines(gateway),
            *handover.client_lines(),
            *finalized.source_lines(gateway),
            *request_rules(gateway, speaks_grpc=False, returned=True),
        ),
    )


def forwarded(gateway: GatewaySpec) -> Frontend:
    """Build the frontend for requests that other gateways forward here, because this gateway is their clients' home."""
    options = gateway.settings.gateway
    return Frontend(
        name=forwarding.FRONTEND,
        lines=(
            words("bind", gateway.paths.forwarded_socket, "mode", "600"),
            words("maxconn", options.maxconn),
            CLEAR_HTTP2,
            *_request_id(options, f"%[var({Var.REQUEST_ID})]"),
            *forwarding.arrival_lines(gateway),
            *handover.client_lines(),
            *request_rules(gateway, speaks_grpc=bool(gateway.grpc), forwarded=True),
        ),
    )


def grpc_calls(gateway: GatewaySpec) -> Frontend:
    """Build the frontend through which the relay sends clients' gRPC calls back to HAProxy, on their way to a node."""
    options = gateway.settings.gateway
    return Frontend(
        name=grpc.FRONTEND,
        lines=(
            words("bind", gateway.paths.grpc_socket, "mode", "600"),
            words("bind", gateway.paths.grpc_streams_socket, "mode", "600", "name", STREAM),
            words("maxconn", options.maxconn),
            *_request_id(options, f"%[var({Var.REQUEST_ID})]"),
            *grpc.pause_lines(gateway),
            *grpc.return_lines(gateway),
            *preference.header_lines(gateway),
            *handover.client_lines(),
            *request_rules(gateway, speaks_grpc=True, returned=True),
        ),
    )


def _client_address(gateway: GatewaySpec) -> Iterator[Words]:
    """Save the client's address and network once per connection. IPv4-mapped IPv6 addresses become IPv4."""
    rule = client_address.connection_rule(gateway.settings.gateway)
    plain = f",{client_address.UNMAPPED}" if gateway.has_ipv6 else ""
    yield words(*rule, f"set-var({Var.SESS_CLIENT})", f"src,concat(){plain}")
    if gateway.policies:
        yield words(
            *rule, f"set-var({Var.SESS_CLIENT_NETWORK})", f"var({Var.SESS_CLIENT}),ipmask(32,64),concat()"
        )


def _bind(gateway: GatewaySettings, address: str) -> Words:
    host, _, _ = address.rpartition(":")
    if _HOST.fullmatch(host) is None:
        raise Unsafe(f"gateway.listen: {address!r} is not an address or host name with a port")
    # The first certificate is the default; SNI selects among all of them.
    files = (
        word for number in range(len(gateway.all_certificates)) for word in ("crt", certificate_name(number))
    )
    tls = ("ssl", *files, "alpn", "h2,http/1.1") if address in gateway.https_addresses else ()
    return words("bind", address, *tls)


def _request_id(options: GatewaySettings, text: str) -> Iterator[Words]:
    """Set the request id to the log-format string `text`, and return it in a response header.

    Only the gateway or a trusted proxy (`proxy_headers`) chooses the id, because clients could forge each other's
    traces. The pool's backend forwards it to nodes.
    """
    header = options.request_id_header
    if header or options.access_log:
        yield words("unique-id-format", text)
    if header:
        yield words("http-after-response", "set-header", header, "%[unique-id]")


def exporter(gateway: GatewaySpec) -> Frontend:
    """Build the frontend that serves HAProxy's own metrics, and the policy version that the responding thread enforces.
    Its socket is private: users go through the admin API, which can require a token."""

    def respond(path: str, kind: str, text: str) -> Words:
        return words("http-request", *return_action(200, {}, TEXT, kind, text), "if", *cond("path", path))

    return Frontend(
        name="exporter",
        lines=(
            words("bind", gateway.paths.exporter_socket, "mode", "600"),
            words("maxconn", RESERVED_CONNECTIONS // 2),
            words("http-request", "use-service", "prometheus-exporter", "if", *cond("path", "/metrics")),
            respond("/healthz", "string", "ok"),
            *(
                respond(f"/policy/{policy.name}", "lf-string", f"%[lua.nodegate_policy({policy.name})]")
                for policy in gateway.policies
            ),
            words("http-request", "deny", "deny_status", 404),
        ),
    )
