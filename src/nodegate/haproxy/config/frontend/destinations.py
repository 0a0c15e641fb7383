"""Where a request goes: HAProxy takes the first line that fits. The rules before them (`request_rules`) have left word in variables."""

from __future__ import annotations

import math
from collections.abc import Iterator

from nodegate.common.model.lanes import HISTORY_LANE, MAIN_LANE, ONCE_LANE, SUBSCRIPTIONS_LANE, UPGRADE_LANE
from nodegate.haproxy.config.backend.backends import SAFE_METHODS
from nodegate.haproxy.config.firewall import cache
from nodegate.haproxy.config.firewall.refusals import refusals_name
from nodegate.haproxy.config.frontend import acme, registration
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    decided,
    if_found,
    if_lane,
    if_said,
    if_text,
    of_line,
    place,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import METHODS, map_reference
from nodegate.haproxy.config.relay import grpc, large_bodies, subscriptions
from nodegate.haproxy.guard.verdict import Outcome, Place

NAMED = f"pool_%[var({Var.POOL})]"
"""The pool's backend by a variable, for lanes that not every pool has: HAProxy takes no other name without a backend."""

POOLS_ON_A_LINE = 50
"""Names of pools in one condition: a line has at most `syntax.MAX_WORDS` words."""


def destination_lines(gateway: Gateway, *, speaks_grpc: bool, returned: bool) -> Iterator[Words]:
    """The choices of a frontend; `speaks_grpc` and `returned` are those of `request_rules`. What the service for gRPC has had does not go
    there again, but may be for the nodes with the longest history."""
    settings, pools = gateway.settings, gateway.pools
    pool = f"pool_{pools[0]}" if len(pools) == 1 else NAMED
    if settings.gateway.acme is not None:
        yield _to(acme.BACKEND, *acme.MEANT)
    if registration.is_on(settings):
        yield _to(registration.BACKEND, *registration.meant(settings))
    if speaks_grpc and returned:
        yield _to(f"{NAMED}:{HISTORY_LANE}", *if_found(Var.GRPC), *grpc.passes())
    elif speaks_grpc:
        yield _to(grpc.BACKEND, *if_found(Var.GRPC))
    if gateway.policies:
        yield from _judged(gateway, pool)
    if gateway.guarded.plain:
        yield from _once(gateway, pool)
    yield _to(pool)


def _judged(gateway: Gateway, pool: str) -> Iterator[Words]:
    """By the guard's verdict. What did not pass goes to the refusals before any pool, also when a rule failed to evaluate: the
    default is a refusal. docs/decisions/0007-enforcement.md tells why it is so."""
    under = [(policy, gateway.under(policy)) for policy in gateway.policies]
    crowded = [(name, if_text(Var.POOL, name)) for name in sorted(gateway.guarded.crowded)]
    if cache.are_there(gateway):
        yield _to(cache.BACKEND, *cache.says("hit", "stale"))
    for policy, here in under:
        yield _to(refusals_name(policy.name), *if_found(Var.RULE), *here)
    # Most requests go here: the guard has nothing more to say of them.
    yield _to(pool, *if_said("main"))
    for name, here in crowded:
        yield _to(f"pool_{name}", *decided(Outcome.ASIDE), *here)
    for lane in _open_lanes(gateway):
        yield _to(f"{pool}:{lane}", *if_lane(lane))
    yield _to(f"{pool}:%[{of_line('lane')}]", *decided(Outcome.ASIDE))
    # What no node gets as it is, and what is refused.
    for policy, here in under:
        yield _to(large_bodies.BACKEND + policy.name, *decided(*large_bodies.OUTCOMES), *here)
    closed = sorted(name for name in gateway.pools if not gateway.settings.pool(name).websocket)
    opened = ("!", *if_text(Var.POOL, *closed)) if closed else ()
    for policy, here in under:
        if policy.subscriptions:
            own = subscriptions.BACKEND + policy.name
            yield _to(own, *if_lane(SUBSCRIPTIONS_LANE), *here)
            yield _to(own, *decided(Outcome.UPGRADE), *opened, *here)
    for policy, here in under:
        yield _to(refusals_name(policy.name), "!", *decided(Outcome.FURTHER, Outcome.UPGRADE), *here)
    # What has met the rules for rates, keys and headers, and goes to a node after all.
    for name, here in crowded:
        yield _to(f"pool_{name}", *here)
    yield _to(f"{NAMED}:{UPGRADE_LANE}", *decided(Outcome.UPGRADE))
    yield _to(
        f"{pool}:%[{of_line('lane')}]", *decided(Outcome.FURTHER), *cond(place(Place.ASIDE), "-m", "str", 1)
    )


def _open_lanes(gateway: Gateway) -> tuple[str, ...]:
    """Lanes of a gateway's one pool that take all nodes, and so most calls: to compare a name costs a sixth of putting one
    together. Those that take the most at once come first."""
    lanes = {
        name: shape.concurrency or math.inf
        for name, shape in gateway.guarded.lanes(gateway.sole).items()
        if name not in {MAIN_LANE, UPGRADE_LANE} and not shape.feature
    }
    return tuple(sorted(lanes, key=lambda name: (-lanes[name], name)))


def _once(gateway: Gateway, pool: str) -> Iterator[Words]:
    """What must not be sent twice has a lane of its own in pools without a guard that knows it."""
    known = f"var({Var.POOL}),concat(/,{Var.METHOD}),map_str({map_reference(METHODS)})"
    others = [name for name in gateway.pools if name not in gateway.guarded.plain]
    for start in range(0, len(others), POOLS_ON_A_LINE):
        yield _to(pool, *if_text(Var.POOL, *others[start : start + POOLS_ON_A_LINE]))
    named = ("or", *cond(known, "-m", "found")) if gateway.method_keys else ()
    yield words("use_backend", f"{pool}:{ONCE_LANE}", "unless", *cond("method", *SAFE_METHODS), *named)


def _to(backend: str, *when: str) -> Words:
    return words("use_backend", backend, *(("if", *when) if when else ()))
