"""The usage of API keys in a cluster's key-value store: each `UsagePart` is one value, under `nodegate/key-usage/DAY/SOURCE`.

Every gateway copies all parts, so its queries need no other gateway, and the usage of a gateway that is gone stays. A gateway
writes the parts of which it has higher counts than the store: normally only its own, and all if the store has lost them.
"""

from __future__ import annotations

import asyncio
import json
import zlib
from contextlib import suppress
from datetime import date, timedelta
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from nodegate.common.errors import Conflict, NodegateError, NotFound
from nodegate.common.model.api_keys import UsageCount, UsagePart
from nodegate.common.ports import Clock, Entry, KeyValues
from nodegate.core.api_keys import day_of, first_retained_day
from nodegate.gateway.api_keys.usage import UsageStore

PREFIX = "nodegate/key-usage/"

SYNC_INTERVAL = 5.0
"""Seconds between syncs. Each writes one value per 5,000 counters of this gateway, if they have changed."""

EXPIRED_DAYS = 62
"""How many days before the oldest retained one are searched for values to delete."""

MAX_PART_BYTES = 4 * 2**20
"""Uncompressed."""

_VALUE = TypeAdapter(tuple[Literal[1], list[UsageCount]])
"""The format's version and the counts, as JSON before compression."""


class SharedUsage:
    """With `days`, the store has only that many days, up to today; older usage stays on each gateway."""

    def __init__(
        self, usage: UsageStore, shared: KeyValues, clock: Clock, *, days: int | None = None
    ) -> None:
        self._days = days
        self._usage = usage
        self._shared = shared
        self._clock = clock
        self._known: dict[str, tuple[int, int]] = {}  # by key: the version last seen, and its sum
        self._lock = asyncio.Lock()
        self.fault: str | None = None

    async def follow(self) -> None:
        """Sync today and yesterday at each interval, and all other days in turn: at first quickly, later one per interval."""
        age = 2
        is_first_round = True
        while True:
            today = day_of(self._clock.now())
            oldest = (today - self._first_day(today)).days + EXPIRED_DAYS
            older = range(age, min(oldest + 1, age + (100 if is_first_round else 1)))
            try:
                for days in (0, 1, *older):
                    await self.sync(today - timedelta(days))
                age, is_first_round = (older.stop, is_first_round) if older.stop <= oldest else (2, False)
                self.fault = None
            except NodegateError as error:
                self.fault = f"the usage of API keys cannot be shared with other gateways: {error}"
            await asyncio.sleep(SYNC_INTERVAL)

    async def sync(self, day: date) -> None:
        """Exchange one day's usage with the store. Raises Unavailable."""
        async with self._lock:
            prefix = f"{PREFIX}{day}/"
            entries = (await self._shared.below(prefix)).entries
            if day < self._first_day(day_of(self._clock.now())):
                for key in entries:
                    with suppress(NotFound):
                        await self._shared.delete(key)
                    self._known.pop(key, None)
                return
            for key, entry in entries.items():
                if self._known.get(key, (0, 0))[0] != entry.version:
                    await self._copy(day, key.removeprefix(prefix), entry)
            for source, calls in (await self._usage.sums(day)).items():
                key = prefix + source
                version, stored = self._known[key] if key in entries else (0, 0)
                if calls > stored:
                    value = await asyncio.to_thread(encode, await self._usage.part(day, source))
                    with suppress(Conflict):  # another gateway has just restored it
                        self._known[key] = await self._shared.put(key, value, version=version), calls

    def _first_day(self, today: date) -> date:
        if self._days is None:
            return first_retained_day(today)
        return today - timedelta(self._days - 1)

    async def _copy(self, day: date, source: str, entry: Entry) -> None:
        counts = await asyncio.to_thread(decode, entry.value)
        await self._usage.merge([UsagePart(day=day, source=source, counts=counts)] if counts else [])
        self._known[entry.key] = entry.version, sum(count.calls for count in counts)


def encode(part: UsagePart) -> bytes:
    return zlib.compress(json.dumps([1, part.counts], separators=(",", ":")).encode())


def decode(value: bytes) -> list[UsageCount]:
    """The counts in a value. A damaged one has none, so the gateways that have a copy replace it."""
    try:
        _, counts = _VALUE.validate_json(zlib.decompressobj().decompress(value, MAX_PART_BYTES))
    except (zlib.error, ValidationError):
        return []
    if all(0 <= number < 2**50 for count in counts for number in count[2:]):
        return counts
    return []
