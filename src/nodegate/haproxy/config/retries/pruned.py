"""Routes lookups by hash in a pool where some nodes are pruned.

This always applies to node kinds that are defined in a file. For EVM transactions, it applies if the pruned nodes lack
only the transaction index, or while the least-pruned nodes are down.

A hash does not reveal its item's age, and most items are recent. So a lookup starts at the client's sticky node, and
the relay retries a "not found" at a least-pruned node. While the least-pruned nodes are down, pruned nodes still serve
the items that they keep, but the client gets an error instead of their "not found". A least-pruned node's "not found"
is not final either while it lags behind a pruned node, which may have given the client the hash.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.backend.credentials import lane_rules
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    acl_lines,
    cond,
    from_guard,
    guard_flag,
    if_equals,
    if_found,
    if_lane,
    if_outcome,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.retries import history
from nodegate.haproxy.contract.decision import ANY_BLOCK, DecisionField, Outcome, Part
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    HEAVY_LANE,
    MAIN_LANE,
    RECEIPTS_LANE,
    backend_name,
)
from nodegate.model.runtime_maps import (
    FALLBACK_FIRST,
    HIDES_PRUNING,
    LONGER_INDEXES,
    RECEIPTS_FALLBACK,
)

_LANES = (BLOCKS_LANE, RECEIPTS_LANE)

_IS_BY_HASH = cond(guard_flag(DecisionField.NEWEST_BLOCK), "-m", "str", f"{ANY_BLOCK:016}")

_IS_SINGLE = (*cond(from_guard(Part.BATCH_SIZE), "-m", "int", "eq", 1), *unless_found(Var.PICK))
"""The condition for diverting an EVM call. A batch's other calls could get incomplete results. If the relay has chosen
the node, as for a quorum, nothing would retry its "not found"."""


def _methods(gateway: GatewaySpec, pool: str) -> tuple[str, ...]:
    policy = gateway.guarded.of(pool)
    if policy is None or not gateway.guarded.lanes(pool):
        return ()
    return policy.hash_lookups or policy.outage_lookups


def destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Rules that divert lookups by hash from the least-pruned nodes to the lane `heavy`, which has the pruned nodes
    too: most hashes are recent.

    A "not found" must then be retried at a least-pruned node, which works only in a pool with sticky sessions and no
    third parties. Other pools divert the lookups only while the least-pruned nodes are down."""
    for pool in gateway.pools:
        if not (methods := _methods(gateway, pool)):
            continue
        traffic = gateway.traffic_of(pool)
        can_retry = has_affinity(gateway.settings.pool(pool), traffic) and not traffic.third_parties
        is_eligible: Words = ()
        if _has_fallback(gateway, pool):
            can_retry = False
            is_eligible = _IS_SINGLE
        # The methods go into a named ACL, because HAProxy limits the number of words in a line.
        acl = f"hash_lookup:{pool}"
        yield from acl_lines(acl, from_guard(Part.METHOD), "str", methods)
        is_lookup = (
            *if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES),
            *_IS_BY_HASH,
            *if_equals(Var.POOL, pool),
            acl,
            *is_eligible,
        )
        for lane in _LANES:
            if lane in gateway.guarded.lanes(pool):
                is_down = () if can_retry else cond(f"nbsrv({backend_name(pool, lane)})", "eq", 0)
                yield from lane_rules(
                    gateway, backend_name(pool), HEAVY_LANE, *is_lookup, *if_lane(lane), *is_down
                )


def state_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Rules that let pruned nodes serve state and traces by hash while the archive nodes are down. The hash may be
    recent, and for an old one the client gets the node's error."""
    for pool in gateway.pools:
        lanes = dict.fromkeys((HEAVY_LANE, *gateway.guarded.lanes(pool)))
        fallbacks = {archive: lane for lane in lanes for archive in _archives_of(gateway, pool, lane)}
        if not fallbacks:
            continue
        hides = f"hides_pruning:{pool}"
        yield words("acl", hides, history.entry(f"str({pool}{HIDES_PRUNING})"), "-m", "found")
        for archive, lane in fallbacks.items():
            yield from lane_rules(
                gateway,
                backend_name(pool),
                lane,
                *if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES),
                *_IS_BY_HASH,
                *if_lane(archive),
                *if_equals(Var.POOL, pool),
                *_IS_SINGLE,
                *cond(f"nbsrv({backend_name(pool, archive)})", "eq", 0),
                f"!{hides}",
            )


def _archives_of(gateway: GatewaySpec, pool: str, lane: str) -> tuple[str, ...]:
    """Return the lanes of the pool's archive nodes whose calls `lane` can take, because it has the pruned nodes too."""
    lanes = gateway.guarded.lanes(pool) if _has_fallback(gateway, pool) else {}
    candidates = (*((ARCHIVE_LANE,) if lane == HEAVY_LANE else ()), f"{lane}.{ARCHIVE_LANE}")
    return tuple(filter(lanes.__contains__, candidates))


def fallback_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Rules that divert calls for receipts and logs to a fallback lane, away from the nodes with the longest
    transaction index. Those may be a single slow node or a paid backup.

    The daemon names the fallback lane in a map. That lane's nodes have all receipts and logs, but a shorter index, so
    only their "not found" must be retried. Calls are diverted if the daemon has set `FALLBACK_FIRST`, or while the
    nodes with the longest index are down.
    """
    for pool in gateway.pools:
        lanes = gateway.guarded.lanes(pool)
        if not _has_fallback(gateway, pool) or RECEIPTS_LANE not in lanes:
            continue
        is_for_receipts = (
            *if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES),
            *if_lane(RECEIPTS_LANE),
            *if_equals(Var.POOL, pool),
            *unless_found(Var.PICK),
        )
        fallback = history.entry(f"str({pool}{RECEIPTS_FALLBACK})")
        reasons = (
            cond(history.entry(f"str({pool}{FALLBACK_FIRST})"), "-m", "found"),
            cond(f"nbsrv({backend_name(pool, RECEIPTS_LANE)})", "eq", 0),
        )
        for lane in filter(lanes.__contains__, (BLOCKS_LANE, HEAVY_LANE)):
            is_named = cond(fallback, "-m", "str", lane)
            for reason in reasons:
                yield from lane_rules(gateway, backend_name(pool), lane, *is_for_receipts, *is_named, *reason)


def _has_fallback(gateway: GatewaySpec, pool: str) -> bool:
    policy = gateway.guarded.of(pool)
    return policy is not None and bool(policy.outage_lookups)


def _diverted_from(gateway: GatewaySpec, pool: str, lane: str) -> tuple[str, ...]:
    """Return the lanes whose calls HAProxy may divert to `lane`."""
    archives = _archives_of(gateway, pool, lane)
    if lane == HEAVY_LANE and _methods(gateway, pool):
        return (*_LANES, *archives)
    return (RECEIPTS_LANE,) if lane == BLOCKS_LANE and _has_fallback(gateway, pool) else archives


def request_lines(gateway: GatewaySpec, pool: str, lane: str) -> Iterator[Words]:
    """Rules for a call that HAProxy has diverted from the least-pruned nodes to `lane`. They save the original lane for
    a retry, and write `lane` into the guard's decision. They must be the lane's first request rules."""
    if not (origins := _diverted_from(gateway, pool, lane)):
        return
    has_left = cond(from_guard(Part.LANE), "-m", "str", *origins)
    yield set_var(Var.HISTORY_LANE, from_guard(Part.LANE), *has_left)
    in_this_lane = f'regsub("(lane.:.)({"|".join(origins)})","\\1{lane}")'
    yield set_var(Var.DECISION, f"var({Var.DECISION}),{in_this_lane}", *has_left)


def _may_have_longer_index(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    """Whether a node outside `lane` may have a longer transaction index than the lane's nodes. That never holds for the
    main lane, because lookups use another lane as soon as the pool's nodes keep different ranges of blocks."""
    return lane != MAIN_LANE and _has_fallback(gateway, pool)


def lookup_lines(gateway: GatewaySpec, pool: str, lane: str) -> Iterator[Words]:
    """Rules that flag a lookup by hash if some node has a longer transaction index than the nodes that keep the most
    blocks. The relay then reviews a "not found". They must follow the rule that sets `Var.LOOKUPS`."""
    if _may_have_longer_index(gateway, pool, lane):
        entry = history.entry(f"str({pool}{LONGER_INDEXES})")
        yield set_var(Var.LONGER_INDEXES, entry, *if_found(Var.LOOKUPS))


def review_conditions(gateway: GatewaySpec, pool: str, lane: str) -> Iterator[Words]:
    """The conditions under which a lookup's "not found" may be due to pruning: the lookup was diverted from the
    least-pruned nodes' lane, or another node has a longer index."""
    if _diverted_from(gateway, pool, lane):
        yield (*if_found(Var.HISTORY_LANE), *if_found(Var.LOOKUPS))
    if _may_have_longer_index(gateway, pool, lane):
        yield if_found(Var.LONGER_INDEXES)
