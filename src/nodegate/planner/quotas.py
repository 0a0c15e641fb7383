"""Provider quotas: each gateway's share of the remaining calls, and cooldowns for throttled nodes."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    Cooldown,
    Instant,
    Intent,
    Node,
    ProviderState,
    Quota,
    SharedUsage,
    Usage,
    quotas_of,
    total_usage,
)
from nodegate.model.runtime_maps import GUARDED_POOL, NO_POLICY, QUOTA, TERMS, VOLUNTEER

SHORT_COOLDOWN_SECONDS = 5.0
"""A node whose provider throttles it is drained only if the cooldown lasts longer than this many seconds. During a
shorter cooldown, HAProxy avoids the node by itself: the daemon would take as long as the cooldown to drain and restore
it.

If the pool has a backup tier, the node is drained for any cooldown, because HAProxy uses no backup server while a
primary one is enabled.
"""

RATE_SUFFIX = "/rate"
"""Key suffix in `ProviderState.limits`: `<node id>/rate` is this gateway's share of the provider's requests per
second."""

MAX_RESERVED_CALLS = 40
"""Calls of a provider's quota that each gateway holds back from clients, for the daemon's own requests. The daemon's
probes and consensus checks bypass HAProxy, so they are deducted from HAProxy's call limit only at the next
reconciliation. Without a reserve, they could exceed the quota meanwhile. The number is enough for one full probe and
one round of checks."""


def granted(
    nodes: Collection[Node],
    own: Mapping[str, Usage],
    shared: SharedUsage,
    counted: Mapping[str, int],
    refused_until: Mapping[str, Instant],
    now: Instant,
) -> ProviderState:
    """Compute the usage, limits and cooldowns of the providers' nodes.

    The remaining quota is split between the gateways: until they next exchange usage, each may use only its share,
    so that the total stays within the quota. The rate limit is split too.

    - `own`: this gateway's usage, by node id.
    - `shared`: the usage that the cluster's gateways have last exchanged.
    - `counted`: the calls that the current HAProxy process has sent to each node.
    - `refused_until`: when each throttled node's provider accepts requests again.
    """
    usage: dict[str, Usage] = {}
    limits: dict[str, int] = {}
    cooldowns: dict[str, Cooldown] = {}
    for node in nodes:
        if node.provider is None and node.id not in refused_until:
            continue
        mine = own.get(node.id, Usage()).at(now)
        usage[node.id] = total_usage((mine, *(each.get(node.id, Usage()) for each in shared.others)), now)
        quotas = quotas_of(node.provider, usage[node.id], now)
        usable = {quota: _usable_calls(quota, shared.gateways) for quota in quotas}
        if quotas:
            unpublished = mine.today - shared.own.get(node.id, Usage()).at(now).today
            share = (min(usable.values()) + unpublished) // shared.gateways - unpublished
            before = counted.get(node.id, 0)
            limit = before + max(0, share)
            if shared.gateways > 1:
                limit = round_limit(limit, before)
            limits[node.id] = limit
        if node.provider is not None and (rate := node.provider.requests_per_second):
            limits[node.id + RATE_SUFFIX] = max(1, rate // shared.gateways)
        until = refused_until.get(node.id, now)
        if spent := [quota for quota in quotas if usable[quota] < shared.gateways]:
            cooldowns[node.id] = _quota_cooldown(max(spent, key=lambda quota: quota.renews_at))
        elif until - now > SHORT_COOLDOWN_SECONDS or (until > now and _has_standby(node, nodes)):
            cooldowns[node.id] = Cooldown(
                until=until,
                why=f"paused until {datetime.fromtimestamp(until, UTC):%H:%M:%S} UTC: throttled by its provider",
            )
    by_method = usage_by_method(usage, (own, *shared.others), now)
    return ProviderState(usage={**usage, **by_method}, limits=limits, cooldowns=cooldowns)


def _usable_calls(quota: Quota, gateways: int) -> int:
    """Return how many of a quota's remaining calls clients may use. Up to a tenth of the quota is held back for
    probes."""
    return quota.left - min(MAX_RESERVED_CALLS * gateways, quota.limit // 10)


def round_limit(limit: int, counted: int) -> int:
    """Round down the number of calls that HAProxy may send to a provider's node, so that this limit rarely changes.
    `counted` is the number of calls already sent.

    In a cluster, the exact limit falls with every call on another gateway, and each change would be written to
    HAProxy's map, the disk and the log. The rounding takes only a small fraction of the remaining calls, so the whole
    quota can still be used.
    """
    left = max(0, limit - counted)
    return limit - limit % (1 << max(0, left.bit_length() - 5))


def _has_standby(node: Node, nodes: Iterable[Node]) -> bool:
    return any(
        other.tier > node.tier and other.pool == node.pool and other.intent is Intent.SERVE and other.weight
        for other in nodes
    )


def terms_entries(node: Node, policy: str | None, limits: Mapping[str, int]) -> dict[str, str]:
    """Return the entries of HAProxy's map that hold a node's provider limits.

    - `policy`: the name of its pool's policy, if any.
    - `limits`: this gateway's shares of the quotas and rate limits, as in `ProviderState.limits`.
    """
    entries = {}
    if (provider := node.provider) is not None:
        fields = (
            policy or NO_POLICY,
            node.pool,
            limits.get(node.id + RATE_SUFFIX, provider.requests_per_second or 0),
            provider.max_batch or 0,
            provider.max_block_range or 0,
            ",".join(provider.methods),
        )
        entries[f"{node.id}/{TERMS}"] = "|".join(map(str, fields))
        if node.is_third_party:
            entries[f"{node.id}/{VOLUNTEER}"] = "1"
        if node.id in limits:
            entries[f"{node.id}/{QUOTA}"] = str(limits[node.id])
    if policy and node.is_provider:
        entries[f"{node.id}/{GUARDED_POOL}"] = node.pool
    return entries


def with_cooldowns(facts: ReconcileFacts) -> ReconcileFacts:
    return facts.with_health(
        {
            name: replace(health, rests_until=cooldown.until, reasons=(cooldown.why, *health.reasons))
            for name, cooldown in facts.granted.cooldowns.items()
            if (health := facts.health.nodes.get(name)) is not None
        }
    )


def _quota_cooldown(quota: Quota) -> Cooldown:
    day = datetime.fromtimestamp(quota.renews_at, UTC)
    when = "00:00" if quota.period == "day" else f"{day:%Y-%m-%d}"
    why = f"paused until {when} UTC: quota of {quota.limit:,} calls per {quota.period} exhausted"
    return Cooldown(until=quota.renews_at, why=why)


def usage_by_method(
    nodes: Container[str], gateways: Sequence[Mapping[str, Usage]], now: Instant
) -> dict[str, Usage]:
    """Sum each node's usage per method over all gateways. The keys are `NODE/METHOD`."""
    names = {name for each in gateways for name in each if "/" in name and name.partition("/")[0] in nodes}
    return {name: total_usage((each[name] for each in gateways if name in each), now) for name in names}
