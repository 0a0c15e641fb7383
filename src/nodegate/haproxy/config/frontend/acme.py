"""The questions of an ACME server (RFC 8555, HTTP-01), which HAProxy hands to the ACME client of this machine."""

from __future__ import annotations

from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.config.language.variables import Var

BACKEND = "challenges"
"""Its server is the ACME client: no node, and nothing for the planner."""

ACME_CLIENT = ("127.0.0.1", 1002)
"""Where the client answers while it requests a certificate. Only root may listen below port 1024: with any other port,
every user of the machine could get certificates for its name."""

CONNECTIONS = 20
"""An ACME server asks from a few places at once; the clients' share is left alone."""

MEANT = cond("path_beg", "/.well-known/acme-challenge/")
"""The condition that a request is such a question."""


def listener(gateway: GatewaySettings) -> tuple[Frontend, ...]:
    """The address in plain HTTP, if `gateway.acme` asks for one that is not the clients' own."""
    if gateway.acme is None or gateway.acme in gateway.listen:
        return ()
    return (
        Frontend(
            name="acme",
            lines=(
                words("bind", gateway.acme),
                words("maxconn", CONNECTIONS),
                words("timeout", "client", "5s"),
                words("http-request", "deny", "deny_status", 404, "unless", *MEANT),
                words("default_backend", BACKEND),
            ),
        ),
    )


def frontend_lines(gateway: GatewaySettings) -> tuple[Words, ...]:
    """On the clients' addresses: a port before them may lead here, or a redirect from port 80."""
    if gateway.acme is None:
        return ()
    return (set_var(Var.VERDICT, "str(served)", *MEANT), words("http-request", "allow", "if", *MEANT))


def backends(gateway: GatewaySettings) -> tuple[Backend, ...]:
    """The backend of the ACME client. `server-template`, because lines of `server` are those of nodes."""
    if gateway.acme is None:
        return ()
    host, port = ACME_CLIENT
    lines = (words("retries", 0), words("server-template", "client", 1, f"{host}:{port}"))
    return (Backend(name=BACKEND, lines=lines),)
