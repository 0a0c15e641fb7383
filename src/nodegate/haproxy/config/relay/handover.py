"""The way to the gateway's own service beside HAProxy, and back: calls of WebSockets, long bodies, the parts of what is divided.

What comes back is judged, priced, limited, logged and sent on like any other request of the same client. Headers say who that
client is. Nobody but the gateway can write to those listeners.
"""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import set_var
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.relay.headers import CLIENT, CONNECTION, ID, ROUTE

CALLS = "calls"
"""The frontend for what comes back."""


def own_service(name: str, gateway: Gateway, headers: Mapping[str, str], *lines: Words) -> Backend:
    """A backend that is the service. It hears in headers whose request it is, and what `headers` say."""
    return Backend(
        name=name,
        lines=(
            words("timeout", "connect", "1s"),
            words("retries", 5),
            words("http-request", "del-header", "x-nodegate-", "-m", "beg"),  # the client's
            *(
                words("http-request", "set-header", header, text)
                for header, text in {**identity(gateway), **headers}.items()
            ),
            *lines,
            words("http-response", "del-header", "Server"),
            # `server-template`, because lines of `server` are those of nodes.
            words("server-template", "service", 1, f"unix@{gateway.paths.subscriptions_socket}"),
        ),
    )


def identity(gateway: Gateway) -> dict[str, str]:
    """The headers that tell whose a request is, there and on its way back. All are always set: clients could send them."""
    policy = gateway.policies[0].name if gateway.uniform else f"%[var({Var.POLICY})]"
    return {
        CLIENT: f"%[var({gateway.client})]",
        ID: "%[unique-id]",
        ROUTE: f"%[var({Var.POOL})]/0/{policy}",
        CONNECTION: f"%[var({Var.CONNECTION})]",
    }


def client_lines() -> tuple[Words, ...]:
    """Whose call it is: what the frontend for clients knows from the connection."""
    return (
        # Some ways to pick a node look at the connection's address.
        words("http-request", "set-src", f"req.hdr({CLIENT})"),
        set_var(Var.SESS_CLIENT, f"req.hdr({CLIENT})"),
        set_var(Var.SESS_WHO, f"var({Var.SESS_CLIENT}),ipmask(32,64),concat()"),
        set_var(Var.ROUTE, f"req.hdr({ROUTE})"),
        set_var(Var.REQUEST_ID, f"req.hdr({ID})"),
        set_var(Var.CONNECTION, f"req.hdr({CONNECTION})"),
        words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
    )
