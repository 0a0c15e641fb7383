"""WebSockets, subscriptions and filters: HAProxy hands them to the relay (`nodegate.relay`), independent of any node.

The relay sends each WebSocket call back as an HTTP request, through the frontend `calls`. For subscriptions, it fetches
blocks and logs through a separate frontend, where nothing is validated or counted.
"""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.cluster import tips
from nodegate.haproxy.config.firewall.counters import TRACK_LONG, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import UNLIMITED, EnforcedPolicy, GuardedPools, limit
from nodegate.haproxy.config.frontend.proxy_headers import REQUEST_ID
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_found,
    if_lane,
    if_outcome,
    pools_acl_lines,
    set_var,
)
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import NO_REUSE, Backend, Frontend, words
from nodegate.haproxy.config.relay import restarts
from nodegate.haproxy.config.relay.handover import relay_backend, stopping_lines
from nodegate.haproxy.config.retries.referrals import record_line
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.decision import STAND_IN_METHOD, Outcome, Part, internal_call_line
from nodegate.haproxy.contract.headers import (
    ANNOUNCED,
    ANSWERED,
    BALANCED,
    CLIENT,
    CLIENT_NETWORK,
    NODE,
    ONCE,
    POLICY_VERSION,
    POOL,
    SERVER,
    SUBSCRIPTION_LIMIT,
    TRUSTED_ONLY,
    URGENT,
    WORKER,
)
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import SUBSCRIPTIONS_LANE, TRUSTED_SUFFIX, UPGRADE_LANE

BACKEND = "subscriptions:"
"""The name prefix of the backends that hand WebSockets and filter calls to the relay, one per policy."""

FRONTEND = frontends.READS
"""The frontend for the relay's own requests to nodes."""

MAX_CONNECTIONS = 1000

OWN_READ = internal_call_line(STAND_IN_METHOD, timeout=5000)
"""A fixed stand-in for the guard's decision, for the relay's own requests, which the guard does not validate. It makes
them free of charge and retryable on another node."""

OWN_WRITE = internal_call_line(STAND_IN_METHOD, timeout=5000, idempotent=False)
"""A fixed stand-in for the guard's decision, for the relay's own requests with the header X-Nodegate-Once. It makes
them free of charge, and forbids retries."""


def limit_key(policy: str) -> str:
    return f"{policy}/subscriptions"


def is_enabled(guarded: GuardedPools) -> bool:
    return any(policy.subscriptions for policy in guarded.used)


def pools(guarded: GuardedPools) -> tuple[str, ...]:
    return tuple(pool for pool, policy in guarded.names.items() if guarded.policies[policy].subscriptions)


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    return tuple(_backend(gateway, policy) for policy in gateway.policies if policy.subscriptions)


def _backend(gateway: GatewaySpec, policy: EnforcedPolicy) -> Backend:
    called = if_lane(SUBSCRIPTIONS_LANE)
    trusted = ("!", *cond(from_guard("account"), "-m", "found"))
    version = f"%[lua.nodegate_policy({policy.name})]"
    headers = {
        CLIENT_NETWORK: f"%[{from_guard(Part.CLIENT_ID)}]",
        POOL: f"%[var({Var.POOL})]",
        WORKER: "%pid",
        SUBSCRIPTION_LIMIT: f"%[{limit(f'str({limit_key(policy.name)})')}]",
    }
    lines = (
        words("timeout", "server", "30s"),
        # The relay pings each client every 30 s, so a live WebSocket never reaches this timeout.
        words("timeout", "tunnel", "10m"),
        # Clients do not share connections to the relay: after an upgrade of nodegate, the old and the new relay briefly
        # run together, and a kept connection could lead to the one without the client's subscriptions and filters.
        *NO_REUSE,
        *(
            words("http-request", f"sc-add-gpc(0,{tracked})", from_guard("cost"), "if", *called)
            for tracked in (TRACK_SHORT, TRACK_LONG)
        ),
        words("http-request", "set-header", SUBSCRIPTION_LIMIT, UNLIMITED, "if", *trusted),
        words("http-request", "set-header", POLICY_VERSION, version, "if", *if_outcome(Outcome.UPGRADE)),
        *error_responses.http_errors(policy.style, policy=policy.name),
    )
    relay = relay_backend(BACKEND + policy.name, gateway, headers, *lines)
    return restarts.surviving_restart(gateway, relay, restarts.repeat_lines_for_filters())


def reads(gateway: GatewaySpec) -> Iterable[Frontend]:
    """Yield the frontend for the relay's own requests to nodes, such as for blocks, logs and heads. A request may name
    its server; otherwise HAProxy chooses one. The relay also reads the state of a lane's nodes here, for failover
    decisions."""
    if not gateway.policies:
        return
    pool = f"pool_%[var({Var.POOL})]"
    client = f"req.hdr({CLIENT})"
    upgrade = cond("req.hdr(upgrade)", "-m", "found")
    is_urgent = cond(f"req.hdr({URGENT})", "-m", "found")
    has_lanes = ("!", "crowded") if gateway.guarded.crowded else ()
    yield Frontend(
        name=FRONTEND,
        lines=(
            words("bind", gateway.paths.reads_socket, "mode", "600"),
            words("maxconn", MAX_CONNECTIONS),
            words("unique-id-format", REQUEST_ID),
            *stopping_lines(),
            record_line(),
            words("http-request", "set-src", client),
            *(
                set_var(name, client)
                for name in (Var.SESS_CLIENT, Var.SESS_CLIENT_NETWORK, Var.CLIENT, Var.CLIENT_NETWORK)
            ),
            set_var(Var.POOL, f"req.hdr({POOL})"),
            set_var(Var.ANNOUNCED, f"req.hdr({ANNOUNCED})"),
            words("http-request", "lua.nodegate_announce", "if", *if_found(Var.ANNOUNCED)),
            *(
                tips.publishing_lines(gateway, "http-request", *if_found(Var.ANNOUNCED))
                if gateway.forwards
                else ()
            ),
            words("http-request", *return_action(204, {}), "if", *if_found(Var.ANNOUNCED)),
            set_var(Var.DECISION, f"str({OWN_READ})"),
            set_var(Var.DECISION, f"str({OWN_WRITE})", *cond(f"req.hdr({ONCE})", "-m", "found")),
            set_var(Var.NEXT_SERVER, f"req.hdr({SERVER})"),
            # Pin a request that must not be retried to the server that the relay names. `txn.next_server` alone is only
            # a preference, which later routing rules may overwrite.
            set_var(Var.PINNED, f"req.hdr({SERVER})", *cond(f"req.hdr({ONCE})", "-m", "found")),
            set_var(Var.OFFERED, "req.hdr(upgrade)"),
            set_var(Var.BALANCED, f"req.hdr({BALANCED})"),
            set_var(Var.TRUST, f"req.hdr({TRUSTED_ONLY})"),
            words("http-request", "set-priority-class", "int(-1)", "if", *is_urgent),
            words("http-request", "del-header", "x-nodegate-", "-m", "beg"),
            words("http-after-response", "set-header", NODE, f"%[{gateway.node}]"),
            words("http-after-response", "set-header", ANSWERED, "%[srv_id] %[srv_name]"),
            *pools_acl_lines("crowded", gateway.guarded.crowded),
            words("use_backend", f"{pool}:{UPGRADE_LANE}", "if", *upgrade, *has_lanes),
            words("use_backend", pool + TRUSTED_SUFFIX, "if", *if_found(Var.TRUST)),
            words("use_backend", pool),
        ),
    )
