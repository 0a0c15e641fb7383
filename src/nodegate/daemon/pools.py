"""Per-pool values derived from the settings and the inventory. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from math import inf

from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.caching.epochs import current_epoch
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.health.facts import ReconcileFacts
from nodegate.health.rules import criteria_of
from nodegate.kinds import adapter_of, adapters
from nodegate.model import (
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
from nodegate.model.standby import with_standby_quota
from nodegate.settings.companions import companion_pools
from nodegate.settings.sections import Settings

MAX_NODES_WITH_LANES = 1000
"""Pools with more nodes than this get no lanes. Each lane lists every node in HAProxy once more, to limit its
concurrent requests. With more nodes than concurrent requests, least-connections balancing has that effect anyway."""

MAX_NODES_UNTIL_RELOAD = 1500
"""A pool that outgrows `MAX_NODES_WITH_LANES` keeps its lanes until HAProxy next reloads, unless it also exceeds this
size. With 5,000 nodes, lanes make each reconciliation several times as slow."""


def crowded_pools(inventory: Inventory, limit: int = MAX_NODES_WITH_LANES) -> frozenset[str]:
    return frozenset(pool for pool, nodes in by_pool(inventory.nodes).items() if len(nodes) > limit)


def pools_of(settings: Settings, inventory: Inventory) -> Mapping[str, str]:
    """The kind of each pool, by name: the pools in the settings, and those that nodes name.

    An empty default pool `main` is added if there is no other pool, or if service discovery will fill it. It is not
    added if the registry can supply routes. Without `main`, a request for an unknown path gets 404."""
    pools = {name: pool.kind for name, pool in settings.pools.items()}
    leaving: dict[str, str | None] = {}
    for node in inventory.nodes:
        known = leaving if node.intent is Intent.REMOVE else pools
        if known.get(node.pool) is None:
            known[node.pool] = node.kind
    # A node that is being removed decides its pool's kind only as a last resort, because it may be of another kind.
    for name, kind in leaving.items():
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
    """Return the pools' health `criteria`, with each companion pool (which serves another pool's nodes over gRPC)
    required to be on that other pool's chain. A companion may have too few nodes to determine its chain by majority."""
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
    """Summarise the heights of each pool that has serving nodes, for the head cache. Nodes that get little traffic,
    because they are deprioritised or in a provider's cooldown, are ignored."""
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
    """How far the probe interval may be stretched for a very large fleet without probe results expiring. It is 0, for
    no stretching, if the operator has set the interval."""
    if "interval" in settings.probe.model_fields_set:
        return Seconds(0.0)
    return Seconds(settings.health.max_age / 4)


def observation_ages(
    inventory: Inventory, in_cooldown: Collection[str], settings: Settings
) -> dict[str, Seconds]:
    """The seconds for which a probe result stays valid, by node id, for the nodes that need longer than usual.
    Providers' nodes are probed rarely. Nodes `in_cooldown` are not probed at all, so their results never expire."""
    interval = Seconds(settings.probe.interval)
    ages = {}
    for node in inventory.nodes:
        if node.id in in_cooldown:
            ages[node.id] = Seconds(inf)
            continue
        limits = node.provider
        if node.is_provider and node.tier > 1:
            # A provider's backup node is probed very rarely on standby. Allow for that even while it serves, or its
            # last probe result would expire just as it takes over.
            limits = with_standby_quota(node).provider
        if limits is not None:
            ages[node.id] = Seconds(max(settings.health.max_age, 3 * probe_interval(limits, interval)))
    return ages
