"""ACME challenges (RFC 8555, HTTP-01), which HAProxy forwards to the ACME client that waits for them."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.base.net.addresses import ipv4_part
from nodegate.haproxy.config.frontend.client_address import proxy_protocol_lines
from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.sections import GatewaySettings

BACKEND = "challenges"
"""The name of the backend that leads to the local ACME client, such as certbot. The daemon leaves its servers alone,
because they are not nodes."""

QUEUE_BACKEND = f"{BACKEND}-queue"
"""The name of the backend that queues ACME challenges, so that only one at a time is tried on the cluster's gateways. A
challenge reaches every gateway through retries in round-robin order. Concurrent challenges would advance the same round
robin, and so each would skip some gateways."""

SEARCH_BACKEND = f"{BACKEND}-search"
"""The name of the backend that tries the local ACME client and the other gateways in turn, until one has the
challenge."""

FORWARDED_HEADER = "X-Nodegate-Challenge"
"""Marks a challenge that another gateway has forwarded. It is not forwarded again."""

ACME_CLIENT_PORT = 1002
"""The loopback port on which the ACME client listens while it requests a certificate. Only root can bind ports below
1024; with a higher port, any local user could get certificates for this host."""

MAX_CONNECTIONS = 20
"""The connection limit of the ACME listener. An ACME server needs only a few, and a low limit keeps the listener from
using up clients' connections."""

IS_CHALLENGE = cond("path_beg", "/.well-known/acme-challenge/")


def listener(gateway: GatewaySettings) -> tuple[Frontend, ...]:
    """Return the plain HTTP frontend for ACME challenges, unless ACME is off or a client listener already has its
    address."""
    if gateway.acme is None or gateway.acme in gateway.listen:
        return ()
    # Add no ACME listener if a dual-stack client listener, such as `[::]:80`, already covers its IPv4 address. The more
    # specific bind would take all IPv4 connections away from the client listener.
    if gateway.acme in map(ipv4_part, gateway.listen):
        return ()
    return (
        Frontend(
            name="acme",
            lines=(
                words("bind", gateway.acme),
                *proxy_protocol_lines(gateway),
                words("maxconn", MAX_CONNECTIONS),
                words("timeout", "client", "5s"),
                words("http-request", "deny", "deny_status", 404, "unless", *IS_CHALLENGE),
                *search_lines(gateway),
                words("default_backend", BACKEND),
            ),
        ),
    )


def search_lines(gateway: GatewaySettings) -> tuple[Words, ...]:
    """Return the rule that tries an ACME challenge on the other gateways too. It must precede the rule that selects the
    local ACME client's backend."""
    if not gateway.acme_peers:
        return ()
    is_new = ("!", *cond(f"req.hdr({FORWARDED_HEADER})", "-m", "found"))
    return (words("use_backend", QUEUE_BACKEND, "if", *IS_CHALLENGE, *is_new),)


def frontend_lines(gateway: GatewaySettings) -> tuple[Words, ...]:
    """Return the rules that accept ACME challenges on the clients' listeners too, because port forwarding or a redirect
    from port 80 may send the CA's requests there."""
    if gateway.acme is None:
        return ()
    return (
        set_var(Var.VERDICT, "str(served)", *IS_CHALLENGE),
        words("http-request", "allow", "if", *IS_CHALLENGE),
    )


def search_frontend(gateway: GatewaySettings, paths: Paths) -> tuple[Frontend, ...]:
    """Return the internal frontend that passes queued ACME challenges on to the backend which tries each gateway, if
    there are other gateways."""
    if not gateway.acme_peers:
        return ()
    lines = (
        words("bind", paths.challenges_socket, "mode", "600"),
        words("timeout", "client", "5s"),
        words("default_backend", SEARCH_BACKEND),
    )
    return (Frontend(name="acme-search", lines=lines),)


def backends(gateway: GatewaySettings, paths: Paths) -> tuple[Backend, ...]:
    """Return the backends for ACME challenges. They use `server-template`, because nodegate takes every `server` line
    for a node."""
    if gateway.acme is None:
        return ()
    # The ACME client listens on either IPv4 or IPv6 loopback, so a refused connection is retried on the other.
    client = (
        words("server-template", "client", 1, f"127.0.0.1:{ACME_CLIENT_PORT}"),
        words("server-template", "ipv6-client", 1, f"[::1]:{ACME_CLIENT_PORT}"),
    )
    local = Backend(name=BACKEND, lines=(words("balance", "roundrobin"), words("retries", 1), *client))
    if not gateway.acme_peers:
        return (local,)
    queue = (
        words("option", "http-server-close"),
        words("timeout", "queue", "10s"),
        words("timeout", "server", "30s"),
        words("server-template", "search", 1, f"unix@{paths.challenges_socket}", "maxconn", 1),
    )
    peers = [
        words("server-template", f"peer{number}-", 1, address)
        for number, address in enumerate(gateway.acme_peers)
    ]
    return local, Backend(name=QUEUE_BACKEND, lines=queue), _search_backend([*client, *peers])


def _search_backend(servers: Sequence[Words]) -> Backend:
    lines = (
        words("balance", "static-rr"),
        words("option", "redispatch", 1),
        words("option", "http-server-close"),
        words("retries", len(servers) - 1),
        # Try the next server on any sign that this one lacks the ACME challenge. certbot just closes the connection,
        # which arrives as an empty response, or as a 502 if it runs on another gateway.
        words("retry-on", "conn-failure", "empty-response", "response-timeout", 404, 502, 503, 504),
        words("timeout", "connect", "1s"),
        words("timeout", "server", "3s"),
        words("http-request", "set-header", FORWARDED_HEADER, "forwarded"),
        *servers,
    )
    return Backend(name=SEARCH_BACKEND, lines=lines)
