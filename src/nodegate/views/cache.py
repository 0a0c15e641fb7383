"""The caches as documents of the admin API: hit rates, sizes, and the calls and money saved. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Literal

from pydantic import Field

from nodegate.model import Intent, Snapshot, Standing
from nodegate.views.costs import cost
from nodegate.views.models import View


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistentFigures:
    """The raw statistics of the persistent cache."""

    shared: bool = False
    fault: str = ""
    """Why the cache is bypassed; empty while it works."""
    limit: int = 0
    """The cache's size limit in bytes."""
    sizes: Mapping[tuple[str, str], tuple[int, int]] = field(default_factory=dict)
    """The cache's (entries, bytes), by pool and method."""
    counts: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """The cache's (hits, misses), by pool."""
    finalized: Mapping[str, int | None] = field(default_factory=dict)
    """The highest cacheable block of each pool; None while its nodes do not agree on one."""
    mismatches: Mapping[str, int] = field(default_factory=dict)
    """By pool, how often a cached result was fetched again from a node for verification, and turned out to differ."""


class PoolCacheRow(View):
    """One pool's statistics for either the head cache or the persistent cache."""

    pool: str
    cache: Literal["head", "persistent"]
    hits: int = Field(description="calls saved: served without a node")
    misses: int = Field(description="cacheable calls that went to a node")
    entries: int
    bytes: int
    saved: Mapping[str, str] = Field(
        description="money saved, by currency: the hits at the mean price of the nodes that serve now"
    )

    @property
    def hit_rate(self) -> str:
        if self.hits + self.misses:
            return f"{self.hits / (self.hits + self.misses):.1%}"
        return ""

    @property
    def money(self) -> str:
        return ", ".join(
            f"{Decimal(amount):,.2f} {currency}".strip() for currency, amount in self.saved.items()
        )


class PersistentCacheView(View):
    """The state of the persistent cache."""

    shared: bool = Field(description="it is in Valkey or Redis; sizes then cover all gateways")
    fault: str | None = Field(description="why it is bypassed")
    bytes: int
    max_bytes: int = Field(description="the configured limit, or less if space is short")
    finalized: Mapping[str, int | None] = Field(
        description="the highest cacheable block by pool; null while the nodes do not agree on one"
    )
    mismatches: Mapping[str, int] = Field(
        default_factory=dict,
        description="by pool, how often a recheck has found an entry that differs from a node's result",
    )


class CacheSummary(View):
    """Statistics of the head cache and the persistent cache, by pool."""

    pools: tuple[PoolCacheRow, ...] = ()
    persistent: PersistentCacheView | None = Field(None, description="null: it is disabled")

    @property
    def persistent_text(self) -> str:
        view = self.persistent
        if view is None:
            return "disabled"
        if view.fault:
            return f"bypassed: {view.fault}"
        place = "in the shared server" if view.shared else "on disk"
        parts = [f"{format_size(view.bytes)} of {format_size(view.max_bytes)} {place}"]
        for pool, height in view.finalized.items():
            if height is None:
                parts.append(f"{pool} has no agreed finalized block")
            else:
                parts.append(f"{pool} is final up to {height:,}")
        return "; ".join(parts)


class CacheRow(View):
    """One method's statistics, summed over the head cache and the persistent cache."""

    kind: str
    method: str
    requests: int = Field(description="calls since HAProxy began counting, including cache misses")
    hits: int = Field(description="cache hits among them")
    answers: int = Field(description="current cache entries")
    bytes: int = Field(description="their size, including keys")


class CacheDocument(CacheSummary):
    """Statistics of the head cache and the persistent cache, by pool and by method."""

    answers: int = Field(description="entries of both")
    bytes: int
    methods: tuple[CacheRow, ...] = Field(description="methods with hits or entries, most hits first")


class CachePurged(View):
    """The number of purged cache entries."""

    purged: int


def format_size(size: int) -> str:
    if size >= 2**20:
        return f"{size / 2**20:,.1f} MiB"
    return f"{size / 2**10:,.1f} KiB"


def summary(
    head: Mapping[str, tuple[int, int, int, int]], persistent: PersistentFigures | None, snapshot: Snapshot
) -> CacheSummary:
    """Build the statistics of the head cache and the persistent cache for each pool.

    - `head`: the head cache's (hits, misses, entries, bytes), by pool."""
    figures: dict[tuple[str, Literal["head", "persistent"]], tuple[int, ...]]
    figures = {(pool, "head"): numbers for pool, numbers in head.items()}
    if persistent is not None:
        for pool in persistent.finalized:
            sizes = [size for (name, _), size in persistent.sizes.items() if name == pool]
            totals = sum(entries for entries, _ in sizes), sum(size for _, size in sizes)
            figures[pool, "persistent"] = (*persistent.counts.get(pool, (0, 0)), *totals)
    prices = _mean_prices(snapshot)
    rows = tuple(
        PoolCacheRow(
            pool=pool,
            cache=cache,
            hits=hits,
            misses=misses,
            entries=entries,
            bytes=size,
            saved={currency: str(cost(hits, price)) for currency, price in prices.get(pool, {}).items()},
        )
        for (pool, cache), (hits, misses, entries, size) in sorted(figures.items())
    )
    return CacheSummary(pools=rows, persistent=_persistent_view(persistent))


def _persistent_view(figures: PersistentFigures | None) -> PersistentCacheView | None:
    if figures is None:
        return None
    return PersistentCacheView(
        shared=figures.shared,
        fault=figures.fault or None,
        bytes=sum(size for _, size in figures.sizes.values()),
        max_bytes=figures.limit,
        finalized=figures.finalized,
        mismatches=figures.mismatches,
    )


def method_rows(
    sizes: Iterable[tuple[str, str, int, int]], counts: Mapping[tuple[str, str], tuple[int, int]]
) -> tuple[CacheRow, ...]:
    """Build the cache statistics for each method, the one with the most hits first.

    - `sizes`: (kind, method, entries, bytes). Several items for one method are added up.
    - `counts`: (requests, hits), by kind and method."""
    totals: defaultdict[tuple[str, str], tuple[int, int]] = defaultdict(lambda: (0, 0))
    for kind, method, entries, size in sizes:
        totals[kind, method] = totals[kind, method][0] + entries, totals[kind, method][1] + size
    rows = []
    for key in {*totals, *(key for key, (_, hits) in counts.items() if hits)}:
        (requests, hits) = counts.get(key, (0, 0))
        (entries, size) = totals[key]
        rows.append(
            CacheRow(kind=key[0], method=key[1], requests=requests, hits=hits, answers=entries, bytes=size)
        )
    return tuple(sorted(rows, key=lambda row: (-row.hits, row.kind, row.method)))


def _mean_prices(snapshot: Snapshot) -> dict[str, dict[str, Decimal]]:
    """Return the mean price of 1,000,000 calls in each pool, by currency, assuming that the calls are spread over the
    pool's serving nodes by weight."""
    weights: defaultdict[str, int] = defaultdict(int)
    sums: defaultdict[str, defaultdict[str, Decimal]] = defaultdict(lambda: defaultdict(Decimal))
    for node in snapshot.nodes:
        health = snapshot.health.nodes.get(node.id)
        serves = (
            health and health.status.is_healthy and health.standing in {Standing.SERVES, Standing.REPLACES}
        )
        if serves and node.intent is Intent.SERVE and node.weight:
            weights[node.pool] += node.weight
            if node.provider is not None and node.provider.price is not None:
                sums[node.pool][node.provider.currency] += node.provider.price * node.weight
    return {
        pool: {currency: round(total / weights[pool], 6) for currency, total in totals.items()}
        for pool, totals in sums.items()
    }
