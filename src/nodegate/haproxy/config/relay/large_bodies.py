"""Bodies that do not fit into HAProxy's buffers: a service beside it reads them whole and has them judged.

HAProxy's rules see a request's head and the beginning of its body. Larger buffers would cost each request, however short.
So the service (`nodegate.relay.requests.dispatch`) sends such a request back with the guard's verdict, through the listener for
the parts of batches. There all other rules apply, and HAProxy passes the body on to a node as it comes. Calls for which nodes
are asked more than once take the same way: HAProxy has no rule that takes a request apart.
"""

from __future__ import annotations

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.policies import Enforcement
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Backend, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.relay.handover import own_service
from nodegate.haproxy.config.relay.headers import DIVIDED, HEIGHTS, LOGGED, RATED, WHO
from nodegate.haproxy.guard.verdict import Outcome

BACKEND = "bodies:"
"""What the names of the service's backends begin with, one for each policy. Their servers are no nodes."""

OUTCOMES = (Outcome.LARGE, Outcome.SPLIT, Outcome.SINGLE, Outcome.SEVERAL)
"""What the guard says of requests whose body is not whole, and of those for which nodes are asked more than once."""

_LONGEST = "2h"
"""The lanes' own time limits end a request before."""


def backends(gateway: Gateway) -> tuple[Backend, ...]:
    """The service, once for each policy."""
    return tuple(_backend(gateway, policy) for policy in gateway.policies)


def _backend(gateway: Gateway, policy: Enforcement) -> Backend:
    headers = {
        WHO: f"%[var({gateway.who})]",
        HEIGHTS: f"%[var({Var.POOL}),lua.nodegate_heights]",
        RATED: f"%[var({Var.RATED})]",
        DIVIDED: f"%[var({Var.DIVIDED})]",
    }
    logged = cond(f"res.hdr({LOGGED})", "-m", "found")
    lines = (
        words("timeout", "server", _LONGEST),
        words("http-reuse", "never"),
        # Not even for the same client: if the relay dies on a reused connection, HAProxy closes the client's without a response.
        words("option", "http-server-close"),
        # Its line has what the guard found, and the node.
        words("http-response", "set-log-level", "silent", "if", *logged),
        words("http-response", "del-header", LOGGED),
        *error_responses.http_errors(policy.style, policy=policy.name),
    )
    return own_service(BACKEND + policy.name, gateway, headers, *lines)
