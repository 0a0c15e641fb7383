"""ACME challenges (RFC 8555, HTTP-01), which HAProxy forwards to the ACME client that waits for them."""

from __future__ import annotations

from nodegate.common.addresses import ipv4_part
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.frontend.client_address import proxy_protocol_lines
from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.contract.variables import Var

BACKEND = "challenges"
"""Its server is the ACME client, not a node, so the planner ignores it."""

SEARCH_BACKEND = "challenge-search"
"""Tries the local client and the other gateways in turn, until one of them has the challenge."""

FORWARDED_HEADER = "X-Nodegate-Challenge"
"""Marks a challenge that another gateway has forwarded. It is not forwarded again."""

SEARCH_ROUNDS = 5
"""How often each server may be tried. Concurrent challenges share the round robin, so one round can skip a server."""

ACME_CLIENT_PORT = 1002
"""Where the client listens on loopback while it requests a certificate. Only root can bind ports below 1024; with a higher port, any
local user could get certificates for this host."""

MAX_CONNECTIONS = 20
"""An ACME server connects from only a few addresses at once. This leaves the clients' connections alone."""

IS_CHALLENGE = cond("path_beg", "/.well-known/acme-challenge/")


def listener(gateway: GatewaySettings) -> tuple[Frontend, ...]:
    """The plain HTTP listener, if `gateway.acme` is not one of the client addresses."""
    if gateway.acme is None or gateway.acme in gateway.listen:
        return ()
    if gateway.acme in map(ipv4_part, gateway.listen):  # its own listener would take all IPv4 clients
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
    """The rule that offers a challenge to the other gateways too. It goes before the rule for `BACKEND`."""
    if not gateway.acme_peers:
        return ()
    is_new = ("!", *cond(f"req.hdr({FORWARDED_HEADER})", "-m", "found"))
    return (words("use_backend", SEARCH_BACKEND, "if", *IS_CHALLENGE, *is_new),)


def frontend_lines(gateway: GatewaySettings) -> tuple[Words, ...]:
    """Allow challenges on the client listeners too: port forwarding or a redirect from port 80 may lead there."""
    if gateway.acme is None:
        return ()
    return (
        set_var(Var.VERDICT, "str(served)", *IS_CHALLENGE),
        words("http-request", "allow", "if", *IS_CHALLENGE),
    )


def backends(gateway: GatewaySettings) -> tuple[Backend, ...]:
    """The ACME client's backend. It uses `server-template`, because `server` lines are reserved for nodes."""
    if gateway.acme is None:
        return ()
    # The client listens on one of the two, so a refused connection is retried at the other.
    client = (
        words("server-template", "client", 1, f"127.0.0.1:{ACME_CLIENT_PORT}"),
        words("server-template", "ipv6-client", 1, f"[::1]:{ACME_CLIENT_PORT}"),
    )
    local = Backend(name=BACKEND, lines=(words("balance", "roundrobin"), words("retries", 1), *client))
    if not gateway.acme_peers:
        return (local,)
    peers = (
        words("server-template", f"peer{number}-", 1, address, "maxconn", MAX_CONNECTIONS // 2)
        for number, address in enumerate(gateway.acme_peers)
    )
    search = (
        words("balance", "roundrobin"),
        words("option", "redispatch", 1),
        words(
            "option", "http-server-close"
        ),  # after a kept connection, a failure would drop the client's too
        words("retries", SEARCH_ROUNDS * (len(client) + len(gateway.acme_peers))),
        # certbot closes the connection if it lacks the challenge, which another gateway reports as 502.
        words("retry-on", "conn-failure", "empty-response", "response-timeout", 404, 502, 503, 504),
        words("timeout", "connect", "1s"),
        words("timeout", "server", "3s"),
        words("http-request", "set-header", FORWARDED_HEADER, "forwarded"),
        *client,
        *peers,
    )
    return local, Backend(name=SEARCH_BACKEND, lines=search)
