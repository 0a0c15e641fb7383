"""Stored API keys as the data plane sees them, and their usage."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from typing import NamedTuple

KEY_PREFIX = "ngk_"
"""The start of every stored key. It distinguishes keys from paths and from nodes' tokens, even if the rest is
mistyped."""

POOL_KEY_PREFIX = "nodegate-pool."
"""The start of the name of a key that `nodegate join` has given to a pool."""

ALL_METHODS = ""
"""The pseudo-method under which the total of a key's calls is counted."""

NOTIFICATIONS = "notifications-"
"""The prefix of `UsagePart.source` for a part that counts subscription notifications instead of calls."""

POOL_SEPARATOR = "@"
"""The separator before the pool's name at the end of `UsagePart.source`."""


class EnforcedKey(NamedTuple):
    """An API key as the guard enforces it (`haproxy/guard/keys/table.zig`).

    Times are seconds since the epoch; 0 and empty values mean none. A second entry in `hashes` is the hash of the
    secret before a rotation. Add a new limit as the last field, which makes it a column of the guard's key file."""

    name: str
    revoked: int
    expires: int
    previous_expires: int
    per_10s: int
    per_1m: int
    calls_per_day: int
    calls_per_month: int
    quorum: int
    hashes: tuple[str, ...]
    pools: tuple[str, ...]
    methods: tuple[str, ...]
    origins: tuple[str, ...]
    address_per_10s: int = 0
    address_per_1m: int = 0
    units_per_day: int = 0
    units_per_month: int = 0
    has_plan: int = 0
    trusted_only: int = 0


LAST_COLUMNS = EnforcedKey._fields[EnforcedKey._fields.index("has_plan") :]
"""The fields of `EnforcedKey` that form the last columns of a line in the guard's key file."""


class CallTotals(NamedTuple):
    """A key's calls on one day and in that day's month, and their compute units."""

    day: int = 0
    month: int = 0
    day_units: int = 0
    month_units: int = 0

    def exhausts(self, key: EnforcedKey) -> bool:
        """Whether this usage has reached one of the key's quotas."""
        quotas = (key.calls_per_day, key.calls_per_month, key.units_per_day, key.units_per_month)
        return any(0 < quota <= used for quota, used in zip(quotas, self, strict=True))


class UsageCount(NamedTuple):
    """An API key's usage of one method. `units` is the cost of the calls under the policy."""

    key: str
    method: str
    calls: int
    units: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UsagePart:
    """What one gateway has counted on one day, in UTC, for some keys and methods. Counts only grow, so a part can be
    copied any number of times.

    `source` is unique in the cluster: `[notifications-]FILE-NUMBER[@POOL]`, with the id of the counter file. The pool
    is part of `source` rather than of the counts, so that gateways of release 0.4.0 can store and share every part with
    calls."""

    day: date
    source: str
    counts: Sequence[UsageCount]

    @property
    def has_notifications(self) -> bool:
        return self.source.startswith(NOTIFICATIONS)


class MonthlyCount(NamedTuple):
    """The whole cluster's usage in a month. `pool` is empty if it is unknown."""

    key: str
    pool: str
    method: str
    calls: int
    units: int
    notifications: int


def next_month(day: date) -> date:
    """The first day of the month after that of `day`."""
    return (day.replace(day=28) + timedelta(4)).replace(day=1)
