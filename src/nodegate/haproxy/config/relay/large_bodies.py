"""Large request bodies, which exceed HAProxy's buffers: the relay reads them and has the guard validate them.

HAProxy's rules see only a request's headers and the start of its body, and larger buffers would slow down every
request. So the relay (`nodegate.relay.requests.dispatch`) sends such a request back with the guard's decision, through
the frontend `calls`. There all other rules apply, and HAProxy streams the body to a node. Requests that need several
calls to nodes take the same path, because HAProxy cannot split a request.
"""

from __future__ import annotations

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard
from nodegate.haproxy.config.language.syntax import NO_REUSE, Backend, words
from nodegate.haproxy.config.relay import finalized, restarts
from nodegate.haproxy.config.relay.handover import relay_backend
from nodegate.haproxy.config.retries import failover, preference
from nodegate.haproxy.contract.decision import Outcome, Part
from nodegate.haproxy.contract.headers import (
    CACHED_CALLS,
    CLIENT_NETWORK,
    FLOOR,
    HEIGHTS,
    LOGGED,
    METERED,
    RATED,
    SIZED,
)
from nodegate.haproxy.contract.variables import Var

BACKEND = "bodies:"
"""The name prefix of the backends that hand large bodies and split requests to the relay, one per policy."""

OUTCOMES = (Outcome.LARGE, Outcome.SPLIT, Outcome.SINGLE, Outcome.FAN_OUT)
"""The guard's outcomes that send a request to the relay: its body exceeds HAProxy's buffer, it is a batch that must be
split, or it needs other handling there, such as a broadcast."""

_SERVER_TIMEOUT = "2h"
"""How long HAProxy waits for the relay's response. The time is long, so that the lanes' own timeouts expire first."""


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    plain = [_backend(gateway, policy) for policy in gateway.policies]
    pairs = list(zip(gateway.policies, plain, strict=True))
    return (
        *(restarts.surviving_restart(gateway, relay, restarts.repeat_lines_for_reads()) for relay in plain),
        *(finalized.with_fallback(gateway, policy, relay) for policy, relay in pairs),
        *(preference.backend(gateway, *pair) for pair in pairs if preference.applies(gateway, pair[0])),
    )


def _backend(gateway: GatewaySpec, policy: EnforcedPolicy) -> Backend:
    headers = {
        CLIENT_NETWORK: f"%[{from_guard(Part.CLIENT_ID)}]",
        HEIGHTS: f"%[var({Var.POOL}),nodegate_heights]",
        FLOOR: f"%[var({Var.POOL}),concat(|,{Var.DECISION}),nodegate_floor_for_relay]",
        RATED: f"%[var({Var.RATED})]",
        CACHED_CALLS: f"%[var({Var.SPLIT})]",
    }
    if metered := sorted(name for name in gateway.pools if gateway.traffic_of(name).metered):
        headers[METERED] = ",".join(metered)
    if policy.sized_responses:
        headers[SIZED] = "1"
    logged = cond(f"res.hdr({LOGGED})", "-m", "found")
    lines = (
        words("timeout", "server", _SERVER_TIMEOUT),
        *NO_REUSE,
        # A request that the relay has sent back through HAProxy is logged there, with its method and node, and not
        # again here.
        words("http-response", "set-log-level", "silent", "if", *logged),
        words("http-response", "del-header", LOGGED),
        *failover.relay_lines(),
        *finalized.hit_lines(),
        *error_responses.http_errors(policy.style, policy=policy.name),
    )
    return relay_backend(BACKEND + policy.name, gateway, headers, *lines, shared=True)
