"""Stored API keys as the data plane sees them, and their usage."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from typing import NamedTuple

KEY_PREFIX = "ngk_"
"""The start of every stored key. It distinguishes keys from paths and from nodes' tokens, even if the rest is mistyped."""

ALL_METHODS = ""
"""The method under which all calls of a key are counted."""


class EnforcedKey(NamedTuple):
    """The fields are in the order of `StoredKey` in `haproxy/guard/keys/table.zig`. Times are seconds since the epoch; 0
    and empty mean none. A second hash is that of the secret before a rotation."""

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


class CallTotals(NamedTuple):
    """A key's calls on one day and in that day's month."""

    day: int = 0
    month: int = 0


class UsageCount(NamedTuple):
    """`units` is the cost of the calls under the policy."""

    key: str
    method: str
    calls: int
    units: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UsagePart:
    """What one gateway has counted on one day, in UTC, for some keys and methods. `source` is unique in the cluster and starts
    with the id of the counter file. Counts only grow, so a part can be copied any number of times."""

    day: date
    source: str
    counts: Sequence[UsageCount]
