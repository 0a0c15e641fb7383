"""RPC providers: limits, call counts and remaining quotas. Days and months are in UTC."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any

from nodegate.base.times import Instant, Seconds

PROBES_PER_FULL_PROBE = 100
"""To save its quota, a provider's node mostly gets probes of a single call. This is the number of those between two
full probes, which take about 15 calls each."""

PROBE_QUOTA_SHARE = 0.0085
"""The fraction of a provider's quota that is spent on probes of a single call. Together with the occasional full
probes, probing uses 1 % of the quota."""

MAX_PROBE_INTERVAL = Seconds(6 * 3600.0)
"""Upper limit of the probe interval, however small the quota is."""

PAID_PROBE_INTERVAL = Seconds(60.0)
"""Probe interval for a paid node without a quota."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    """A provider's limits and price for one node.

    The rate limit is in calls per second, the quotas per UTC day and month. `methods` are patterns with `*` wildcards;
    empty: all. `max_block_range` limits the blocks of one `eth_getLogs`, `max_batch` the calls of one batch. `price`
    is per 1,000,000 calls. None: no limit, or no price.
    """

    requests_per_second: int | None = None
    requests_per_day: int | None = None
    requests_per_month: int | None = None
    methods: tuple[str, ...] = ()
    max_block_range: int | None = None
    max_batch: int | None = None
    price: Decimal | None = None
    currency: str = ""

    def serves(self, method: str) -> bool:
        return not self.methods or any(fnmatchcase(method.lower(), each.lower()) for each in self.methods)

    @property
    def counts_calls(self) -> bool:
        """True if calls count against a limit or cost money."""
        return any((self.requests_per_second, self.requests_per_day, self.requests_per_month, self.price))

    @property
    def has_only_rate(self) -> bool:
        return self == Provider(requests_per_second=self.requests_per_second)


def provider_of(fields: Mapping[str, Any]) -> Provider | None:
    """Build a node's provider limits from `fields`. Returns None if all fields have their default values."""
    found = Provider(**fields)
    if found == Provider():
        return None
    return found


def probe_interval(provider: Provider | None, usual: Seconds) -> Seconds:
    """The interval at which single-call probes use only a small part of the node's quotas."""
    if provider is None:
        return usual
    max_interval = max(usual, MAX_PROBE_INTERVAL)
    wanted = [usual, PAID_PROBE_INTERVAL if provider.price else usual]
    for seconds, quota in ((86_400, provider.requests_per_day), (31 * 86_400, provider.requests_per_month)):
        if quota is not None:
            wanted.append(Seconds(seconds / (quota * PROBE_QUOTA_SHARE)))
    return Seconds(min(max_interval, max(wanted)))


DAY = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Call counts for one day and its month so far. `day` counts from the epoch."""

    day: int = 0
    today: int = 0
    this_month: int = 0

    def at(self, now: Instant) -> Usage:
        """Return the counts as of `now`, reset if a new day or month has begun.

        Counts dated one day ahead of `now` are kept, so that a clock that steps back over midnight does not reset them.
        A daily count dated further ahead comes from a wrong clock, and is discarded."""
        day = int(now // DAY)
        if day <= self.day <= day + 1:
            return self
        same_month = _month(day) == _month(self.day)
        if not same_month:
            return Usage(day=day, this_month=0)
        return Usage(day=day, this_month=self.this_month)

    def plus(self, calls: int, now: Instant) -> Usage:
        usage = self.at(now)
        return Usage(day=usage.day, today=usage.today + calls, this_month=usage.this_month + calls)


OWN_CALLS = "(own)"
"""The pseudo-method that counts the calls which the gateway itself has made, whatever their method."""


def own_calls_key(node_id: str) -> str:
    return f"{node_id}/{OWN_CALLS}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CallCounts:
    """The number of `calls` that HAProxy has sent to a provider's node. `refused` of them were rejected by the
    provider, and so do not count against its quota."""

    calls: int = 0
    refused: int = 0

    @property
    def taken(self) -> int:
        """The calls that the provider counts."""
        return self.calls - self.refused


def total_usage(usages: Iterable[Usage], now: Instant) -> Usage:
    """Sum the usage of several gateways."""
    present = [usage.at(now) for usage in usages]
    day = max((usage.day for usage in present), default=int(now // DAY))
    same_month = [usage for usage in present if _month(usage.day) == _month(day)]
    return Usage(
        day=day,
        today=sum(usage.today for usage in present if usage.day == day),
        this_month=sum(usage.this_month for usage in same_month),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedUsage:
    """The calls that the gateways of a cluster have made to providers, as stored in the registry."""

    others: tuple[Mapping[str, Usage], ...] = ()
    """One mapping for each other gateway, with its usage by node id."""
    own: Mapping[str, Usage] = field(default_factory=dict)
    """This gateway's usage by node id, as last stored in the registry."""
    gateways: int = 1
    """The number of gateways that currently share the providers' quotas."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """A provider's call quota for a `period` (day or month), which resets at `renews_at`."""

    period: str
    limit: int
    spent: int
    renews_at: Instant

    @property
    def left(self) -> int:
        """The remaining calls. Never below 0, although the provider may have counted more than the limit."""
        return max(0, self.limit - self.spent)


def quotas_of(provider: Provider | None, usage: Usage, now: Instant) -> tuple[Quota, ...]:
    if provider is None:
        return ()
    usage = usage.at(now)
    periods = (
        ("day", provider.requests_per_day, usage.today, (usage.day + 1) * DAY),
        ("month", provider.requests_per_month, usage.this_month, next_month(usage.day)),
    )
    return tuple(
        Quota(period=period, limit=limit, spent=spent, renews_at=Instant(float(renews_at)))
        for period, limit, spent, renews_at in periods
        if limit is not None
    )


def _month(day: int) -> tuple[int, int]:
    date = datetime.fromtimestamp(day * DAY, UTC)
    return date.year, date.month


def next_month(day: int) -> int:
    """The start of the month after that of `day`, in seconds since the epoch. `day` counts days from the epoch."""
    year, month = _month(day)
    first = datetime(year + month // 12, month % 12 + 1, 1, tzinfo=UTC)
    return int(first.timestamp())


@dataclass(frozen=True, slots=True, kw_only=True)
class Cooldown:
    """A period in which a node gets no requests although it is not down; `why` is a sentence."""

    until: Instant
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderState:
    """Current usage, limits and cooldowns of provider nodes."""

    usage: Mapping[str, Usage] = field(default_factory=dict)
    """The calls of all gateways, by node (`NODE`) and by method (`NODE/METHOD`)."""
    rates: Mapping[str, float] = field(default_factory=dict)
    """Recent calls per second: all calls by node id, and the gateway's own calls under `own_calls_key(node_id)`."""
    limits: Mapping[str, int] = field(default_factory=dict)
    """For each node with a quota: the value of the running HAProxy's call counter at which it stops sending calls to
    the node. The key `NODE/rate` has this gateway's share of the node's rate limit."""
    cooldowns: Mapping[str, Cooldown] = field(default_factory=dict)
    refusing: frozenset[str] = frozenset()
    """The ids of the nodes for which a request was recently refused."""
