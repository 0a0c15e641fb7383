"""Invalidation of the head cache. Pure.

Each pool has a generation number, and a new one invalidates all its cached responses. Some responses also expire when a
new block appears, which the guard learns from the daemon's probes or from nodes' responses to clients. A node's entries
are dropped when it becomes unhealthy or leaves the majority's chain.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b

from nodegate.haproxy.config.caching.epochs import Epoch
from nodegate.model import FleetHealth, Node, PoolView

MAX_LEAD_SECONDS = 60.0
"""How far a block in a node's response may be ahead of the pool's height at the last reconciliation, for the head cache
to accept it as the new head. It is in seconds: with 12 s blocks, 60 allows five blocks. Without this limit, a node with
a bogus height would invalidate the other nodes' cached responses."""
DEFAULT_BLOCK_TIME = 0.1
"""Seconds per block that are assumed until a pool's block time is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSnapshot:
    """The state of a pool that the head cache needs, as of the last reconciliation."""

    view: PoolView
    level: bool
    """Whether all serving nodes are at the pool's head."""
    paid: bool = False
    """Whether the pool's calls go to a metered provider."""
    affine: bool = False
    """Whether the pool has sticky sessions."""
    epoch: Epoch | None = None
    caches_changing_state: bool = False
    """Whether results that change within an epoch may be cached for longer than half a second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generations:
    """The state from which each pool's cache generation is derived. A new generation invalidates all of the pool's
    cached responses."""

    since: int
    """A Unix time that identifies this run of the daemon. A new value invalidates the head cache of all pools, because
    a reorg may have happened while the daemon was down."""
    pools: Mapping[str, PoolSnapshot] = field(default_factory=dict)
    restarts: Mapping[str, int] = field(default_factory=dict)
    """How often each pool's cache was invalidated: by a reorg that did not raise the head, a reset, or a change of
    chain."""

    def updated(self, pools: Mapping[str, PoolSnapshot]) -> Generations:
        before = {name: pool.view for name, pool in self.pools.items()}
        restarts = {
            name: self.restarts.get(name, 0) + _restarted(before.get(name, pool.view), pool.view)
            for name, pool in pools.items()
        }
        return replace(self, pools=dict(pools), restarts=restarts)

    def numbers(self) -> dict[str, tuple[int, ...]]:
        """Return, by pool, the tuple that the daemon sends to the guard's head cache. Its items are:

        - the generation, a number whose change invalidates the pool's entries;
        - the pool's height at the last reconciliation;
        - the most blocks by which a head in a response may exceed that height;
        - the block time in ms, or 0 if unknown;
        - three flags: all serving nodes are at the head, sessions are sticky, and calls go to a metered provider.
        """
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
    """The restrictions on which responses of a pool the head cache may store."""

    chain: int
    """The pool's EVM chain id. A response to `eth_chainId` with another id is not cached. 0 if the id is unknown, which
    disables that check."""
    nodes: frozenset[str]
    """The ids of the nodes whose responses may be cached."""


def cacheable_of(nodes: Iterable[Node], fleet_health: FleetHealth) -> dict[str, Cacheable]:
    """Return, by pool, the nodes whose responses may be cached: those that are healthy and, where nodes are compared,
    on the majority's chain."""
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
    """Parse an EVM chain id. Return 0 for the chain names of other kinds, and for a number that may exceed the 63 bits
    which the guard reads."""
    if chain.isascii() and chain.isdigit() and len(chain) < 19:
        return int(chain)
    return 0
