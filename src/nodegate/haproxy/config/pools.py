"""Which pools there are, and what their backends are called."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.common.model.lanes import MAIN_LANE
from nodegate.common.settings import Settings
from nodegate.haproxy.config.firewall.policies import Guarded


def other_lanes(guarded: Guarded, pool: str) -> tuple[str, ...]:
    """The lanes of a pool that need a backend beside the pool's own, in order of name."""
    return tuple(sorted(set(guarded.lanes(pool)) - {MAIN_LANE}))


def pool_names(settings: Settings, pools: Iterable[str]) -> tuple[str, ...]:
    """All pools that need a backend, in order of name: those of the file and `pools`, those that nodes of
    the registry name. With none at all there is `main`, so that a first node needs no reload."""
    return tuple(sorted({*declared(settings), *pools} or {"main"}))


def declared(settings: Settings) -> frozenset[str]:
    """The pools that the file names."""
    return frozenset({*settings.pools, *(node.pool for node in settings.nodes)})
