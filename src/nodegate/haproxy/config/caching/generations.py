"""Cache invalidation. A new generation invalidates all of a pool's cached responses. Some also expire when the head
moves, which the library learns from the responses to clients as well. A node's entries go when it is no longer trusted.
Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b

from nodegate.common.model import FleetHealth, Node, PoolView

MAX_LEAD_SECONDS = 60.0
DEFAULT_BLOCK_TIME = 0.1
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
    """The cache generations of all pools. `restarts` counts each pool's reorgs that do not raise its head, resets and
    chain changes, which invalidate everything. `since` (Unix time) distinguishes runs of nodegate, as a new run may have
    missed such events."""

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
    old = before.consensus
    new = view.consensus
    if old.identity and new.identity != old.identity:
        return True
    if old.head and new.head and new.head.height == old.head.height and new.head.hash != old.head.hash:
        return True
    return before.height is not None and view.height is not None and view.height < before.height


@dataclass(frozen=True, slots=True, kw_only=True)
class Cacheable:
    """What a pool may cache: the responses of these `nodes` (ids), and no other EVM chain id than `chain` (0 if unknown)."""

    chain: int
    nodes: frozenset[str]


def cacheable_of(nodes: Iterable[Node], fleet_health: FleetHealth) -> dict[str, Cacheable]:
    """By pool. A node is trusted while it is healthy and, where nodes are compared, on the majority's chain."""
    trusted: dict[str, set[str]] = {pool: set() for pool in fleet_health.pools}
    for node in nodes:
        health = fleet_health.nodes.get(node.id)
        view = fleet_health.pools.get(node.pool)
        if health is None or view is None or not health.status.is_healthy:
            continue
        if view.consensus.head is None or node.id in view.consensus.verified:
            trusted[node.pool].add(node.id)
    return {
        pool: Cacheable(chain=_chain_id(fleet_health.pools[pool].chain or ""), nodes=frozenset(ids))
        for pool, ids in trusted.items()
    }


def _chain_id(chain: str) -> int:
    """Other kinds of node have names for their chains. The guard reads 63 bits."""
    if chain.isascii() and chain.isdigit() and len(chain) < 19:
        return int(chain)
    return 0
