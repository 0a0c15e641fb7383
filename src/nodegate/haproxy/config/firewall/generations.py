"""Cache invalidation. A new generation invalidates all of a pool's cached responses. Some also expire when the head
moves, which the library learns from the responses to clients as well. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b

from nodegate.common.model import PoolView

MAX_LEAD_SECONDS, DEFAULT_BLOCK_TIME = 60.0, 0.1
"""How far a head served to a client may lead the last reconciliation's, in seconds of blocks, and the block time assumed
until the pool's is known. Without this limit, a node with a bogus height would invalidate the other nodes' responses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSnapshot:
    """A pool as of the last reconciliation. `level`: all serving nodes are at its head. `paid`: calls go to a metered
    provider. `affine`: it has sticky sessions."""

    view: PoolView
    level: bool
    paid: bool = False
    affine: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Generations:
    """The cache generations of all pools. `restarts` counts each pool's reorgs to a lower height and chain changes, which
    invalidate everything. `since` (Unix time) distinguishes runs of nodegate, as a new run may have missed such events."""

    since: int
    pools: Mapping[str, PoolSnapshot] = field(default_factory=dict)
    restarts: Mapping[str, int] = field(default_factory=dict)

    def updated(self, pools: Mapping[str, PoolSnapshot]) -> Generations:
        before = {name: pool.view for name, pool in self.pools.items()}
        restarts = {
            name: self.restarts.get(name, 0) + _restarted(before.get(name, pool.view), pool.view)
            for name, pool in pools.items()
        }
        return replace(self, pools=dict(pools), restarts=restarts)

    def numbers(self) -> dict[str, tuple[int, ...]]:
        """By pool: generation, reconciled height, blocks by which a served head may lead it, block time (ms, 0 if unknown),
        and the flags `level`, `affine` and `paid`."""
        found: dict[str, tuple[int, ...]] = {}
        for name, pool in self.pools.items():
            view = pool.view
            seed = f"{self.since} {self.restarts[name]} {view.chain}".encode()
            generation = int.from_bytes(blake2b(seed, digest_size=6).digest())
            lead = math.ceil(MAX_LEAD_SECONDS / (view.step or DEFAULT_BLOCK_TIME))
            block = 0 if view.step is None else max(1, round(view.step * 1000))
            flags = (int(pool.level), int(pool.affine), int(pool.paid))
            found[name] = (generation, view.height or 0, lead, block, *flags)
        return found


def _restarted(before: PoolView, view: PoolView) -> bool:
    if before.chain is not None and view.chain != before.chain:
        return True
    return before.height is not None and view.height is not None and view.height < before.height
