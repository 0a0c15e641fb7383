"""Everything that HAProxy does with a request before it goes to a node, in order.

HAProxy's rules cannot jump. They can only end, with a response or with an `allow` that skips the frontend's remaining
rules. So the order matters, and each position has a reason. Features that a gateway does not use add no lines.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.backend import credentials
from nodegate.haproxy.config.cluster import forwarding
from nodegate.haproxy.config.firewall import api_keys, closed_pools, open_requests, rules, uploads
from nodegate.haproxy.config.frontend import acme, log_format, pool_lookup, registration
from nodegate.haproxy.config.frontend.destinations import destination_lines
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    IS_GRPC_POOL,
    cond,
    if_equals,
    if_found,
    pools_acl_lines,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import events, grpc, unbuffered
from nodegate.haproxy.config.retries import failover, preference
from nodegate.haproxy.config.service_routes.rules import forwarding_lines
from nodegate.haproxy.contract.variables import Var


def request_rules(
    gateway: GatewaySpec, *, speaks_grpc: bool, returned: bool = False, forwarded: bool = False
) -> Iterator[Words]:
    """Yield all request rules of a frontend, in order. The frontend must already have identified the client.

    - `speaks_grpc`: requests may be gRPC calls.
    - `returned`: requests come back from the relay, with their route and possibly the guard's decision.
    - `forwarded`: requests come from another gateway, with their route.
    """
    is_routed = returned or forwarded
    settings = gateway.settings
    options = gateway.settings.gateway
    # Requests from the relay or another gateway have already passed the limits on open requests.
    is_limited = bool(gateway.policies) and not is_routed
    buffers_first = _buffers_first(gateway, speaks_grpc=speaks_grpc)
    yield from uploads.wait_lines(gateway) if buffers_first and not is_limited else ()
    if gateway.proxied and (
        is_routed or not options.trusted_proxies
    ):  # Default to the connection's client, unless it has already been read from a trusted proxy's header.
        yield set_var(Var.CLIENT, f"var({Var.SESS_CLIENT})")
    # The log's rules come early, so that the request is logged whichever rule ends it.
    yield from log_format.log_lines(gateway, returned=is_routed)
    yield from _upload_lines(gateway, buffers_first=buffers_first) if is_limited else ()
    if not gateway.all_guarded:
        yield words("http-request", "deny", "deny_status", 405, "if", *cond("method", "CONNECT", "TRACE"))
    # ACME challenges and the registration page have no pool and no policy.
    yield from acme.frontend_lines(options)
    yield from registration.frontend_lines(settings)
    # The pool lookup precedes validation: it selects the policy, and strips the pool's prefix from the path, so that
    # the guard checks the path that nodes will get.
    yield from pool_lookup.lookup_lines(gateway, returned=is_routed)
    yield from pools_acl_lines(IS_GRPC_POOL, gateway.grpc)
    yield from closed_pools.refusal_lines(gateway)
    if returned and gateway.policies:
        yield from failover.pick_lines(gateway)
    yield from api_keys.unguarded_lines(gateway)
    if gateway.policies:
        yield from api_keys.settling_lines(returned=returned)
    if speaks_grpc:
        yield from grpc.call_lines()
    if gateway.policies:
        # The CORS rules come before validation, so that a web page from an allowed origin can also read why its request
        # was refused.
        yield from rules.cors_lines(gateway)
    if speaks_grpc:
        yield grpc.exposed_headers_line()
    yield from credentials.cache_lines(gateway)
    yield from _admission_lines(gateway, speaks_grpc=speaks_grpc, returned=returned, forwarded=forwarded)
    # These rules replace the forwarding headers, so they must follow the last rule that reads the originals.
    yield from forwarding_lines(gateway)
    if gateway.policies:
        yield from rules.admitted_lines(gateway, returned=returned)
    yield from _method_lines(gateway)
    if not is_routed:
        yield from forwarding.destination_lines(gateway)
    yield from destination_lines(gateway, speaks_grpc=speaks_grpc, returned=returned)


def _upload_lines(gateway: GatewaySpec, *, buffers_first: bool) -> Iterator[Words]:
    """Yield the rules that refuse an address with too many open requests. If `buffers_first` is set, they also wait for
    the request's body, before the pool lookup."""
    yield from open_requests.response_lines(gateway)
    if buffers_first:
        yield from uploads.wait_lines(gateway, *unless_found(Var.POSTPONED))
        yield from log_format.arrival_lines(gateway, *if_found(Var.UPLOAD))
    # Always wait for the body of a request for the registration page, so that slow uploads cannot occupy the page's few
    # connections.
    if registration.is_enabled(gateway.settings):
        yield from uploads.wait_lines(gateway, *registration.matches(gateway.settings))


def _buffers_first(gateway: GatewaySpec, *, speaks_grpc: bool) -> bool:
    """Whether the frontend waits for every request's body before it runs any other rule. It does if the guard must
    validate bodies, or the access log includes them.

    A frontend with gRPC calls waits later, unless bodies are logged. The guard validates a gRPC call by its path alone,
    and waiting for a stream that the client keeps open would delay a refusal. The body of an allowed call is buffered
    after validation, so that it can be retried.
    """
    if gateway.settings.gateway.log_bodies:
        return True
    return bool(gateway.policies) and not speaks_grpc


def _admission_lines(
    gateway: GatewaySpec, *, speaks_grpc: bool, returned: bool, forwarded: bool
) -> Iterator[Words]:
    """Wait for the body, validate the request, and apply the client's limits."""
    late = bool(gateway.policies) and not _buffers_first(gateway, speaks_grpc=speaks_grpc)
    if late:
        yield from uploads.wait_lines(gateway, "!", IS_GRPC_POOL, *unless_found(Var.POSTPONED))
    if gateway.policies:
        yield from rules.validation_lines(gateway, returned=returned)
        if not (returned or forwarded):
            yield from uploads.postponed_lines(gateway)
            yield from log_format.arrival_lines(gateway, *if_found(Var.UPLOAD if late else Var.POSTPONED))
        yield from events.handover_lines(gateway, returned=returned)
        yield from _origin_lines(gateway, speaks_grpc=speaks_grpc, returned=returned, forwarded=forwarded)
    if speaks_grpc and not returned:
        yield from api_keys.moving_lines() if gateway.policies else ()
        # A gRPC call that needs the relay goes there before the client's rate limits are checked. It is counted and
        # checked when the relay sends it back to HAProxy, and would otherwise count twice.
        yield from grpc.relay_lines(gateway)
    if gateway.policies:
        yield from rules.limit_lines(gateway)
        yield from credentials.trust_lines(gateway)
        yield from preference.handover_lines(gateway, returned=returned)
    if late:
        yield from uploads.wait_lines(gateway, IS_GRPC_POOL, *grpc.if_admitted())
    if not returned:
        yield from unbuffered.handover_lines(gateway)


def _origin_lines(
    gateway: GatewaySpec, *, speaks_grpc: bool, returned: bool, forwarded: bool
) -> Iterator[Words]:
    """Yield the rules for a validated request that depend on where it comes from: the relay, a gateway or a client."""
    if returned and speaks_grpc:
        yield failover.free_repeat_line(Var.RESUMED)
        yield grpc.resumed_limits_line()
    elif returned:
        yield failover.free_repeat_line(Var.TRIED)
    elif forwarded:
        yield from forwarding.receiver_lines(gateway)
    else:
        yield from forwarding.sender_lines(gateway)


def _method_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Extract the method from the JSON body, in pools that have no policy but choose a lane by method."""
    for pool, key in gateway.method_keys.items():
        here = if_equals(Var.POOL, pool)
        yield from uploads.wait_lines(gateway, *here)
        yield set_var(Var.METHOD, f"req.body,json_query('$.{key}')", *here)
