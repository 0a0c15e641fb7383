"""WebSockets, subscriptions and filters end at the gateway: HAProxy hands them to a service beside it
(`nodegate.relay`), whatever node serves the client.

The service sends each call of a WebSocket back as a request by HTTP, through the listener for the parts of batches. It
asks nodes for blocks and logs through a listener of its own, where nothing is judged or counted.
"""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.common.model.lanes import SUBSCRIPTIONS_LANE, UPGRADE_LANE
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.counters import TRACK_LONG, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import UNLIMITED, Enforcement, Guarded, limit
from nodegate.haproxy.config.frontend.proxy_headers import REQUEST_ID
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, if_lane, if_text, of_line, set_var
from nodegate.haproxy.config.language.syntax import Backend, Frontend, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.relay.handover import own_service
from nodegate.haproxy.config.relay.headers import ANSWERED, CLIENT, MOST, NODE, POOL, TOLD, WHO, WORKER
from nodegate.haproxy.guard.verdict import own_call

BACKEND = "subscriptions:"
"""What the names of the service's backends begin with, one for each policy. Their servers are no nodes."""

FRONTEND = "reads"
"""The frontend for what the service asks nodes itself."""

CONNECTIONS = 1000
"""Requests of the service's own at once."""

OWN_READ = own_call("eth_blockNumber", timeout=5000)
"""The verdict on the service's own requests: they cost nobody anything, and may be sent to a second node."""


def most_key(policy: str) -> str:
    """The key of the number of subscriptions that a client may have, in the map of limits."""
    return f"{policy}/subscriptions"


def are_there(guarded: Guarded) -> bool:
    """Whether any pool has subscriptions."""
    return any(policy.subscriptions for policy in guarded.used)


def pools(guarded: Guarded) -> tuple[str, ...]:
    """The pools that have subscriptions."""
    return tuple(pool for pool, policy in guarded.names.items() if guarded.policies[policy].subscriptions)


def backends(gateway: Gateway) -> tuple[Backend, ...]:
    """The service, once for each policy that has subscriptions."""
    return tuple(_backend(gateway, policy) for policy in gateway.policies if policy.subscriptions)


def _backend(gateway: Gateway, policy: Enforcement) -> Backend:
    called = if_lane(SUBSCRIPTIONS_LANE)
    trusted = ("!", *cond(of_line("account"), "-m", "found"))
    headers = {
        WHO: f"%[var({gateway.who})]",
        POOL: f"%[var({Var.POOL})]",
        WORKER: "%pid",
        MOST: f"%[{limit(f'str({most_key(policy.name)})')}]",
    }
    lines = (
        words("timeout", "server", "30s"),
        words("timeout", "tunnel", "10m"),  # the service speaks to each client every half minute
        # After an upgrade there are two services for a moment: a client's calls stay with the one that has it.
        words("http-reuse", "never"),
        # Not even for the same client: if the relay dies on a reused connection, HAProxy closes the client's without a response.
        words("option", "http-server-close"),
        *(
            words("http-request", f"sc-add-gpc(0,{tracked})", of_line("cost"), "if", *called)
            for tracked in (TRACK_SHORT, TRACK_LONG)
        ),
        words("http-request", "set-header", MOST, UNLIMITED, "if", *trusted),
        *error_responses.http_errors(policy.style, policy=policy.name),
    )
    return own_service(BACKEND + policy.name, gateway, headers, *lines)


def reads(gateway: Gateway) -> Iterable[Frontend]:
    """Where the service asks nodes for blocks and logs. What it says of the client decides which node answers."""
    if not are_there(gateway.guarded):
        return
    pool, client = f"pool_%[var({Var.POOL})]", f"req.hdr({CLIENT})"
    upgrade = cond("req.hdr(upgrade)", "-m", "found")
    crowded = ("!", *if_text(Var.POOL, *sorted(gateway.guarded.crowded))) if gateway.guarded.crowded else ()
    yield Frontend(
        name=FRONTEND,
        lines=(
            words("bind", gateway.paths.reads_socket, "mode", "600"),
            words("maxconn", CONNECTIONS),
            words("unique-id-format", REQUEST_ID),
            words("http-request", "set-src", client),
            *(set_var(name, client) for name in (Var.SESS_CLIENT, Var.SESS_WHO, Var.CLIENT, Var.WHO)),
            set_var(Var.POOL, f"req.hdr({POOL})"),
            set_var(Var.TOLD, f"req.hdr({TOLD})"),
            words("http-request", "lua.nodegate_told", "if", *if_found(Var.TOLD)),
            words("http-request", "return", "status", 204, "if", *if_found(Var.TOLD)),
            set_var(Var.LINE, f"str({OWN_READ})"),
            words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
            words("http-after-response", "set-header", NODE, f"%[{gateway.node}]"),
            words("http-after-response", "set-header", ANSWERED, "%[srv_id] %[srv_name]"),
            words("use_backend", f"{pool}:{UPGRADE_LANE}", "if", *upgrade, *crowded),
            words("use_backend", pool),
        ),
    )
