"""Backend selection: HAProxy takes the first matching `use_backend`, based on the variables that `request_rules`
set."""

from __future__ import annotations

import math
from collections.abc import Iterator

from nodegate.haproxy.config.backend.backends import SAFE_METHODS
from nodegate.haproxy.config.backend.credentials import acl_lines, lane_rules
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.firewall.refusals import refusals_name
from nodegate.haproxy.config.frontend import acme, registration
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    guard_flag,
    if_clause,
    if_equals,
    if_found,
    if_guard,
    if_lane,
    if_outcome,
    if_pools,
    pools_acl_lines,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import events, finalized, grpc, large_bodies, subscriptions
from nodegate.haproxy.config.retries import history, preference, pruned
from nodegate.haproxy.contract.decision import DecisionField, Outcome
from nodegate.haproxy.contract.paths import METHODS, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, MAIN_LANE, ONCE_LANE, SUBSCRIPTIONS_LANE, UPGRADE_LANE

DYNAMIC_POOL = f"pool_%[var({Var.POOL})]"
"""The name of the pool's backend as a log-format string, which HAProxy resolves per request. Unlike a literal name, it
is valid in `use_backend` even with the suffix of a lane that some pools lack."""


def destination_lines(gateway: GatewaySpec, *, speaks_grpc: bool, returned: bool) -> Iterator[Words]:
    """Yield a frontend's `use_backend` rules.

    - `speaks_grpc`: the frontend may get gRPC calls.
    - `returned`: its requests come from the relay. A gRPC call then does not go to the relay again, and if the relay is
      retrying it for pruned data, it goes to the nodes with the longest history.
    """
    settings = gateway.settings
    pools = gateway.pools
    pool = f"pool_{pools[0]}" if len(pools) == 1 else DYNAMIC_POOL
    yield from acl_lines(gateway)
    if settings.gateway.acme is not None:
        yield from acme.search_lines(settings.gateway)
        yield _to(acme.BACKEND, *acme.IS_CHALLENGE)
    if registration.is_enabled(settings):
        yield _to(registration.BACKEND, *registration.matches(settings))
    if speaks_grpc and returned:
        yield from lane_rules(gateway, DYNAMIC_POOL, HISTORY_LANE, *if_found(Var.GRPC), *grpc.if_admitted())
    elif speaks_grpc:
        yield from grpc.destination_lines(gateway)
    if gateway.policies:
        yield from _by_decision(gateway, pool, returned=returned)
    if gateway.guarded.plain:
        yield from _to_once_lane(gateway, pool)
    yield from lane_rules(gateway, pool, MAIN_LANE)


def _by_decision(gateway: GatewaySpec, pool: str, *, returned: bool) -> Iterator[Words]:
    """Yield the `use_backend` rules for requests under a policy, which follow the guard's decision. The rules for
    refused requests precede all that lead to a node. A request without a valid decision, as after an error in the
    guard, is refused too (fail closed). See docs/decisions/policy-enforcement.md."""
    under = [(policy, gateway.under(policy)) for policy in gateway.policies]
    crowded = [(name, if_equals(Var.POOL, name)) for name in sorted(gateway.guarded.crowded)]
    yield from _to_caches(gateway, returned=returned)
    for policy, here in under:
        yield _to(refusals_name(policy.name), *if_found(Var.RULE), *here)
    # Most requests take the lane `read`, so it is tested before the other lanes.
    yield from lane_rules(gateway, pool, MAIN_LANE, *if_guard("main"))
    for name, here in crowded:
        yield from lane_rules(gateway, f"pool_{name}", MAIN_LANE, *if_outcome(Outcome.OTHER_LANE), *here)
    yield from pruned.destination_lines(gateway)
    yield from pruned.state_lines(gateway)
    yield from pruned.fallback_lines(gateway)
    yield from history.destination_lines(gateway)
    for lane in _lanes_with_all_nodes(gateway):
        yield from lane_rules(gateway, pool, lane, *if_lane(lane))
    yield from lane_rules(gateway, pool, None, *if_outcome(Outcome.OTHER_LANE))
    # The next rules cover the requests that the relay handles, and those that the guard has refused.
    for policy, here in under:
        if preference.applies(gateway, policy):
            yield _to(preference.BACKEND + policy.name, *preference.if_handed_over(), *here)
        yield from _to_relay(policy, here, returned=returned)
    closed = sorted(name for name in gateway.pools if not gateway.settings.pool(name).websocket)
    yield from pools_acl_lines("no_websocket", closed)
    opened = ("!", "no_websocket") if closed else ()
    for policy, here in under:
        if policy.subscriptions:
            own = subscriptions.BACKEND + policy.name
            yield _to(own, *if_lane(SUBSCRIPTIONS_LANE), *here)
            yield _to(own, *if_outcome(Outcome.UPGRADE), *opened, *here)
    for policy, here in under:
        yield _to(refusals_name(policy.name), "!", *if_outcome(Outcome.EXTRA_RULES, Outcome.UPGRADE), *here)
    # The remaining requests are allowed and go to a node. They are WebSocket upgrades, and requests that left the fast
    # path for extra checks: per-method rate limits, API keys or header cleanup.
    for name, here in crowded:
        yield from lane_rules(gateway, f"pool_{name}", MAIN_LANE, *here)
    yield from lane_rules(gateway, DYNAMIC_POOL, UPGRADE_LANE, *if_outcome(Outcome.UPGRADE))
    yield from lane_rules(
        gateway,
        pool,
        None,
        *if_outcome(Outcome.EXTRA_RULES),
        *cond(guard_flag(DecisionField.OTHER_LANE), "-m", "str", 1),
    )


def _to_caches(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    if returned:
        yield _to(finalized.REPORTS_BACKEND, *if_found(Var.HITS))
    if cache.is_enabled(gateway):
        yield _to(cache.BACKEND, *cache.if_state("hit", "stale"))
        # The backend that caches large responses sends a request through HAProxy again. Two kinds of request from the
        # relay must skip it: a miss of the persistent cache, which is already on its second trip, and a retry, which
        # would lose its list of failed attempts.
        undecided = (*unless_found(Var.DECIDED), *unless_found(Var.TRIED)) if returned else ()
        yield _to(cache.FILL_BACKEND, *cache.IF_FILL, *undecided)


def _to_relay(policy: EnforcedPolicy, here: Words, *, returned: bool) -> Iterator[Words]:
    """Yield the `use_backend` rules that send a policy's requests to the relay. A request that a single node could
    serve takes a backend which bypasses the relay while it is down."""
    if events.is_enabled(policy):
        yield _to(events.BACKEND + policy.name, *events.IF_HANDED_OVER, *here)
    with_fallback = finalized.BACKEND + policy.name
    yield _to(with_fallback, *finalized.if_finalized(), *here)
    if policy.is_rest and not returned:
        yield _to(with_fallback, *finalized.if_broadcast(), *here)
    yield _to(large_bodies.BACKEND + policy.name, *if_outcome(*large_bodies.OUTCOMES), *here)


def _lanes_with_all_nodes(gateway: GatewaySpec) -> tuple[str, ...]:
    """Return the lanes that get a `use_backend` rule of their own on a single-pool gateway, highest concurrency first.

    A generic rule builds the backend's name from the lane's name for each request. A rule for a fixed lane takes a
    sixth of that CPU time, so the lanes that include all nodes, and thus get most calls, each have one. The lanes for
    plain reads and WebSockets are left out, because they already have their own rules.
    """
    lanes = {
        name: lane_config.concurrency or math.inf
        for name, lane_config in gateway.guarded.lanes(gateway.sole_pool).items()
        if name not in {MAIN_LANE, UPGRADE_LANE} and not lane_config.feature
    }
    return tuple(sorted(lanes, key=lambda name: (-lanes[name], name)))


def _to_once_lane(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Yield the rules that send non-idempotent requests to a separate lane, which never sends a request twice. They are
    for pools without a policy, where the guard does not choose the lane."""
    known = f"var({Var.POOL}),concat(/,{Var.METHOD}),map_str({map_reference(METHODS)})"
    others = [name for name in gateway.pools if name not in gateway.guarded.plain]
    for here in if_pools(others):
        yield from lane_rules(gateway, pool, MAIN_LANE, *here)
    is_unlisted = ("!", *cond(known, "-m", "found")) if gateway.method_keys else ()
    yield from lane_rules(gateway, pool, ONCE_LANE, "!", *cond("method", *SAFE_METHODS), *is_unlisted)


def _to(backend: str, *when: str) -> Words:
    return words("use_backend", backend, *if_clause(when))
