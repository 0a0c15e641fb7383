"""The pools and lanes that need a backend."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.model.lanes import MAIN_LANE
from nodegate.settings.sections import Settings


def other_lanes(guarded: GuardedPools, pool: str) -> tuple[str, ...]:
    """Return the sorted names of a pool's lanes, except for the default lane `read`."""
    return tuple(sorted(set(guarded.lanes(pool)) - {MAIN_LANE}))


def pool_names(settings: Settings, pools: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted names of the pools in the settings and in `pools`. If there are none, return the default pool
    `main`, so that its backend exists and adding the first node needs no reload."""
    return tuple(sorted({*declared(settings), *pools} or {"main"}))


def declared(settings: Settings) -> frozenset[str]:
    """Return the pools that the settings name, directly or as the pool of a node."""
    return frozenset({*settings.pools, *(node.pool for node in settings.nodes)})
