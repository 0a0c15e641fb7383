"""Per-pool values derived from the settings and the inventory. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from math import inf

from nodegate.common.model import (
    Criteria,
    Intent,
    Inventory,
    Node,
    NodeHealth,
    PoolView,
    Seconds,
    Standing,
    by_pool,
    probe_interval,
)
from nodegate.common.model.standby import with_standby_quota
from nodegate.common.settings import Settings
from nodegate.common.settings.companions import companion_pools
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health import criteria_of
from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.caching.epochs import current_epoch
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.nodes.kinds import adapter_of, adapters

MAX_NODES_WITH_LANES = 1000
"""Larger pools have no lanes. A lane adds every node to HAProxy once more, to limit each node's concurrent requests. With
more nodes than concurrent requests, least-connections balancing already limits them."""

MAX_NODES_UNTIL_RELOAD = 1500
"""A pool that grows beyond the limit above keeps its lanes until a reload, but only up to this size. With 5,000 nodes
they made each reconciliation several times as slow."""


def crowded_pools(inventory: Inventory, limit: int = MAX_NODES_WITH_LANES) -> frozenset[str]:
    return frozenset(pool for pool, nodes in by_pool(inventory.nodes).items() if len(nodes) > limit)


def pools_of(settings: Settings, inventory: Inventory) -> Mapping[str, str]:
    """All pools with their kinds: the declared ones, and those that nodes name. An empty `main` is added where
    nodes are expected in it, unless the registry can supply routes. Without it, an unknown path has no pool and gets 404."""
    pools = {name: pool.kind for name, pool in settings.pools.items()}
    leaving: dict[str, str | None] = {}
    for node in inventory.nodes:
        known = leaving if node.intent is Intent.REMOVE else pools
        if known.get(node.pool) is None:
            known[node.pool] = node.kind
    for name, kind in leaving.items():  # a node being removed may differ in kind from its pool
        pools[name] = pools.get(name) or kind
    expected = not pools or any(source.pool == "main" for source in settings.sources)
    kinds = {name: kind or "http" for name, kind in pools.items()}
    if expected and inventory.routes is None:
        return {"main": "http"} | kinds
    return kinds


def criteria_of_pools(settings: Settings, kinds: Mapping[str, str]) -> dict[str, Criteria]:
    """Each pool's health criteria. Pools of a kind that is not installed have none."""
    return {
        pool: criteria_of(adapter_of(kind).criteria, settings.pool(pool))
        for pool, kind in kinds.items()
        if kind in adapters()
    }


def with_primary_chains(
    criteria: Mapping[str, Criteria], settings: Settings, views: Mapping[str, PoolView]
) -> dict[str, Criteria]:
    """The criteria, in which each companion pool must be on its pool's chain. It may have too few nodes to elect that."""
    result = dict(criteria)
    for pool, companion in companion_pools(settings).items():
        if pool in views and companion in result and result[companion].chain is None:
            result[companion] = replace(result[companion], chain=views[pool].chain)
    return result


def pools_with_affinity(settings: Settings, kinds: Mapping[str, str]) -> frozenset[str]:
    return frozenset(
        pool
        for pool, kind in kinds.items()
        if kind in adapters() and has_affinity(settings.pool(pool), adapter_of(kind).traffic)
    )


def seen_pools(facts: ReconcileFacts) -> dict[str, PoolSnapshot]:
    """The heights of pools with serving nodes, ignoring deprioritised and cooldown nodes (little traffic)."""
    providers = by_pool(facts.index.providers)
    seen = {}
    for pool, nodes in facts.index.pools.items():
        excluded = {node.id for node in providers.get(pool, ()) if node.transactions_only}
        serving = {
            health.node_id: health
            for health in facts.healthy(nodes)
            if not health.deprioritised and health.rests_until is None and health.node_id not in excluded
        }
        if not serving:
            continue
        view = facts.health.pools.get(pool) or PoolView(pool=pool)
        observations = {name: facts.observations[name] for name in serving if name in facts.observations}
        seen[pool] = PoolSnapshot(
            view=view,
            level=all((health.height or 0) >= (view.height or 0) for health in serving.values()),
            paid=any(_is_paid(node, serving.get(node.id)) for node in providers.get(pool, ())),
            affine=pool in facts.affine,
            epoch=current_epoch(observations, view.trust, facts.clock_error),
            caches_changing_state=facts.settings.pool(pool).cache_changing_state,
        )
    return seen


def _is_paid(node: Node, health: NodeHealth | None) -> bool:
    """True if the node gets traffic, and its provider counts the calls."""
    if health is None or health.standing in {Standing.STANDBY, Standing.WAITS}:
        return False
    return node.paid_plan is not None and node.paid_plan.counts_calls


def max_probe_interval(settings: Settings) -> Seconds:
    """The maximum probe interval for a very large fleet, so that no observation goes stale; 0 if an interval is set."""
    if "interval" in settings.probe.model_fields_set:
        return Seconds(0.0)
    return Seconds(settings.health.max_age / 4)


def observation_ages(
    inventory: Inventory, in_cooldown: Collection[str], settings: Settings
) -> dict[str, Seconds]:
    """Maximum ages in seconds for provider nodes (rarely probed) and cooldown nodes (not probed: never expire)."""
    interval = Seconds(settings.probe.interval)
    ages = {}
    for node in inventory.nodes:
        if node.id in in_cooldown:
            ages[node.id] = Seconds(inf)
            continue
        limits = node.provider
        if node.is_provider and node.tier > 1:  # also in service, or it would expire as it takes over
            limits = with_standby_quota(node).provider
        if limits is not None:
            ages[node.id] = Seconds(max(settings.health.max_age, 3 * probe_interval(limits, interval)))
    return ages
