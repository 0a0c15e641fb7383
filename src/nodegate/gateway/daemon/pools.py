"""All pools, and what the parts of the gateway have to know of each. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from math import inf

from nodegate.common.model import (
    Criteria,
    Intent,
    Inventory,
    PoolView,
    Seconds,
    Standing,
    Verdict,
    probe_interval,
)
from nodegate.common.settings import Settings
from nodegate.core.facts import PassFacts
from nodegate.core.health import criteria_of
from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.firewall.generations import SeenPool
from nodegate.nodes.kinds import adapter_of, adapters

LANES_UP_TO = 1000
"""Larger pools have no lanes. A lane adds each node once more to HAProxy, to limit the concurrent requests of one node. With
more nodes than concurrent requests, balancing by least connections limits them already."""


def crowded_pools(inventory: Inventory) -> frozenset[str]:
    """Pools with more than `LANES_UP_TO` nodes."""
    sizes = Counter(node.pool for node in inventory.nodes)
    return frozenset(pool for pool, size in sizes.items() if size > LANES_UP_TO)


def pools_of(settings: Settings, inventory: Inventory) -> dict[str, str]:
    """All pools and their kinds: the declared ones and those that nodes name. `main` is one of them in any case, unless
    the registry may bring routes: then requests that none of these takes are for nobody."""
    pools = {name: pool.kind for name, pool in settings.pools.items()}
    leaving: dict[str, str | None] = {}
    for node in inventory.nodes:
        known = leaving if node.intent is Intent.REMOVE else pools
        if known.get(node.pool) is None:
            known[node.pool] = node.kind
    for name, kind in leaving.items():  # one that leaves may be of another kind than its pool
        pools[name] = pools.get(name) or kind
    always = {"main": "http"} if inventory.routes is None else {}
    return always | {name: kind or "http" for name, kind in pools.items()}


def criteria_of_pools(settings: Settings, inventory: Inventory) -> dict[str, Criteria]:
    """What the nodes of each pool must meet. Pools of a kind that is not installed have no criteria."""
    return {
        pool: criteria_of(adapter_of(kind).criteria, settings.pool(pool))
        for pool, kind in pools_of(settings, inventory).items()
        if kind in adapters()
    }


def pools_with_affinity(settings: Settings, inventory: Inventory) -> frozenset[str]:
    """The pools whose clients stay with one node."""
    return frozenset(
        pool
        for pool, kind in pools_of(settings, inventory).items()
        if kind in adapters() and has_affinity(settings.pool(pool), adapter_of(kind).traffic)
    )


def seen_pools(facts: PassFacts) -> dict[str, SeenPool]:
    """How far the pools with serving nodes are. Nodes that rest or are in reserve do not count: they meet hardly a
    client."""
    serving: dict[str, list[Verdict]] = {}
    paid = set()
    judgement = facts.judgement
    for node in facts.inventory.nodes:
        verdict = judgement.verdicts.get(node.id)
        if verdict is None or verdict.reserve or verdict.rests_until is not None:
            continue
        if verdict.status.is_healthy:
            serving.setdefault(node.pool, []).append(verdict)
            asked = verdict.standing not in {Standing.STANDBY, Standing.WAITS}
            if asked and node.provider is not None and node.provider.counts_calls:
                paid.add(node.pool)
    views = {pool: judgement.pools.get(pool) or PoolView(pool=pool) for pool in serving}
    return {
        pool: SeenPool(
            view=views[pool],
            level=all((verdict.height or 0) >= (views[pool].height or 0) for verdict in verdicts),
            paid=pool in paid,
            affine=pool in facts.affine,
        )
        for pool, verdicts in serving.items()
    }


def longest_interval(settings: Settings) -> Seconds:
    """Seconds between two probes that a very large fleet may have: no observation gets too old; 0 where an interval
    is set."""
    return Seconds(0.0 if "interval" in settings.probe.model_fields_set else settings.health.max_age / 4)


def observation_ages(inventory: Inventory, resting: Container[str], settings: Settings) -> dict[str, Seconds]:
    """For how many seconds the observations count of nodes with providers, which are asked seldom, and of those that are
    `resting`, which are not asked at all: for ever."""
    usual = Seconds(settings.probe.interval)
    return {
        node.id: Seconds(inf)
        if node.id in resting
        else Seconds(max(settings.health.max_age, 3 * probe_interval(node.provider, usual)))
        for node in inventory.nodes
        if node.provider is not None or node.id in resting
    }
