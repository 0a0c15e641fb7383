"""Stored API keys as the data plane sees them, and their usage."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from typing import NamedTuple

KEY_PREFIX = "ngk_"
"""The prefix of every API key that nodegate stores. It tells a key apart from a URL path or a node's token, even if the
rest of the key is mistyped."""

POOL_KEY_PREFIX = "nodegate-pool."
"""The start of the name of a key that `nodegate join` has given to a pool."""

ALL_METHODS = ""
"""The pseudo-method under which the total of a key's calls is counted."""

NOTIFICATIONS = "notifications-"
"""Marks a usage record that counts subscription notifications instead of calls. It is a prefix of the record's name,
`UsagePart.source`."""

POOL_SEPARATOR = "@"
"""Separates the pool's name from the rest of a usage record's name (`UsagePart.source`), as in `…@main`."""


class EnforcedKey(NamedTuple):
    """An API key with its limits, as the guard enforces it (`haproxy/guard/keys/table.zig`).

    Times are seconds since the epoch. A value of 0 or an empty one means "not set". `hashes` has the hash of the key's
    secret and, after a rotation, also the hash of the previous secret.

    Add a new limit as the last field. It then automatically becomes a column of the file from which the guard reads the
    keys."""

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
"""The names of the `EnforcedKey` fields from `has_plan` on. They are written, in this order, at the end of each line of
the file from which the guard reads the API keys."""


class CallTotals(NamedTuple):
    """An API key's usage on one day and in that day's month: the numbers of calls (`day`, `month`) and their cost in
    compute units (`day_units`, `month_units`)."""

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
    """A record of API key usage that one gateway has counted on one UTC day, for some keys and methods. Counts only
    grow, so gateways can copy the same record repeatedly without counting calls twice."""

    day: date
    source: str
    """The record's name, unique in the cluster: `[notifications-]FILE-NUMBER[@POOL]`, where FILE is the id of the
    gateway's counter file."""
    counts: Sequence[UsageCount]

    @property
    def has_notifications(self) -> bool:
        return self.source.startswith(NOTIFICATIONS)


class MonthlyCount(NamedTuple):
    """An API key's usage of one method in one pool during a month, summed over all gateways. `pool` is empty if it is
    unknown."""

    key: str
    pool: str
    method: str
    calls: int
    units: int
    notifications: int


def next_month(day: date) -> date:
    """The first day of the month after that of `day`."""
    return (day.replace(day=28) + timedelta(4)).replace(day=1)
