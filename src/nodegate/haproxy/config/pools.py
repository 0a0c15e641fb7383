"""The pools and lanes that need a backend."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.common.model.lanes import MAIN_LANE
from nodegate.common.settings import Settings
from nodegate.haproxy.config.firewall.policies import GuardedPools


def other_lanes(guarded: GuardedPools, pool: str) -> tuple[str, ...]:
    """A pool's lanes other than the main one, sorted by name."""
    return tuple(sorted(set(guarded.lanes(pool)) - {MAIN_LANE}))


def pool_names(settings: Settings, pools: Iterable[str]) -> tuple[str, ...]:
    """The configured and the registry's `pools`, sorted; by default `main`, so the first node needs no reload."""
    return tuple(sorted({*declared(settings), *pools} or {"main"}))


def declared(settings: Settings) -> frozenset[str]:
    return frozenset({*settings.pools, *(node.pool for node in settings.nodes)})
