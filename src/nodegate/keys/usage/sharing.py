"""Shares the usage of API keys through the cluster's key-value store.

Each part (`UsagePart`: some of one gateway's counts of one day) is one value under `nodegate/key-usage/DAY/SOURCE`.
Every gateway copies all parts, so it can answer queries alone, and a lost gateway's usage survives. A gateway writes a
part if its counts are higher than the stored ones. Normally those are its own parts, but this also restores parts that
the store has lost.

Each past month's totals are shared in the same way, under `nodegate/key-usage/MONTH/NUMBER`. They remain when a small
store has to drop the daily counts."""

from __future__ import annotations

import asyncio
import json
import zlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date, timedelta
from itertools import count
from typing import Any, Literal

from pydantic import TypeAdapter, ValidationError

from nodegate.errors import Conflict, NodegateError, NotFound
from nodegate.keys.definitions import day_of, first_retained_day
from nodegate.keys.usage.database import UsageStore
from nodegate.model.api_keys import MonthlyCount, UsageCount, UsagePart
from nodegate.ports import Clock, Entry, KeyValues, retention_time

PREFIX = "nodegate/key-usage/"

SYNC_INTERVAL = 5.0
"""Seconds between two exchanges of API key usage with the cluster's store. An exchange writes one value per 5,000 of
this gateway's counters, and skips unchanged values."""

EXPIRED_DAYS = 62
"""How many days beyond the retention period the cluster's store is searched for expired usage to delete."""

MAX_PART_BYTES = 4 * 2**20
"""The size limit of one stored value after decompression."""

MONTH_VALUES = 16
"""The number of stored values into which one month's usage totals are split, by a hash of the API key's name. It is
part of the stored format."""

# The format numbers of stored usage values. A value is the compressed JSON array `[format, counts]`.
_CALLS = 1
_NOTIFICATIONS = 2
_MONTH = 3
_PART_VALUE = TypeAdapter(tuple[Literal[1, 2], list[UsageCount]])
_MONTH_VALUE = TypeAdapter(tuple[Literal[3], list[MonthlyCount]])


class SharedUsage:
    """Exchanges API key usage with the cluster's store. If the argument `days` is set, the store keeps daily counts
    only for that many recent days, and monthly totals for the time before."""

    def __init__(
        self, usage: UsageStore, shared: KeyValues, clock: Clock, *, days: int | None = None
    ) -> None:
        self._days = days
        self._usage = usage
        self._shared = shared
        self._clock = clock
        # By store key: the version of the value last seen there, and the sum of the counts in that value.
        self._known: dict[str, tuple[int, int]] = {}
        self._lock = asyncio.Lock()
        self._copied_since = date.max  # all usage from this day on has been read at least once
        self.fault: str | None = None

    def has_copied(self, since: date) -> bool:
        """Whether this gateway has copied all usage that the others have shared from the day `since` on."""
        return self.fault is None and self._copied_since <= since

    async def follow(self, after_sync: Callable[[], Awaitable[None]]) -> None:
        """Exchange API key usage with the cluster's store until cancelled, and call `after_sync` after each round.

        Every round covers today and yesterday. After a start, older days and past months are caught up in large
        batches. From then on, each round covers one older day and one past month, in rotation."""
        age = 2
        for turn in count():
            today = day_of(self._clock.now())
            oldest = (today - self.first_day(today)).days + EXPIRED_DAYS
            months = list(_past_months(today))
            is_first_round = self._copied_since > date.min
            older = range(age, min(oldest + 1, age + (100 if is_first_round else 1)))
            if self._copied_since < date.max:
                months = [months[turn % len(months)]]
            try:
                for days in (0, 1, *older):
                    await self.sync(today - timedelta(days))
                for month in months:
                    await self.sync_month(month)
                await after_sync()
                age = older.stop
                self._copied_since = min(self._copied_since, today - timedelta(age - 1))
                if age > oldest:
                    age = 2
                    self._copied_since = date.min
                self.fault = None
            except NodegateError as error:
                self.fault = f"the usage of API keys cannot be shared with other gateways: {error}"
            await asyncio.sleep(SYNC_INTERVAL)

    async def sync(self, day: date) -> None:
        """Exchange one day's usage with the store. Raises Unavailable."""
        async with self._lock:
            prefix = f"{PREFIX}{day}/"
            entries = (await self._shared.below(prefix)).entries
            today = day_of(self._clock.now())
            is_retained = day >= first_retained_day(today)
            for key, entry in entries.items():
                if is_retained and self._is_new(entry):
                    await self._copy(day, key.removeprefix(prefix), entry)
            if day < self.first_day(today):
                if entries and is_retained:
                    await self._sync_month(day)
                if day < self.first_day(day_of(retention_time(self._clock))):
                    await self._delete(list(entries))
                return
            for source, calls in (await self._usage.sums(day)).items():
                key = prefix + source
                version, stored = self._known[key] if key in entries else (0, 0)
                if calls > stored:
                    value = await asyncio.to_thread(encode, await self._usage.part(day, source))
                    # A conflict is harmless: another gateway has just written its copy of these counts.
                    with suppress(Conflict):
                        self._known[key] = await self._shared.put(key, value, version=version), calls

    async def sync_month(self, month: date) -> None:
        """Exchange the totals of the month that contains the date `month`. Raises Unavailable."""
        async with self._lock:
            await self._sync_month(month)

    def first_day(self, today: date) -> date:
        """The oldest day for which the cluster's store keeps daily usage counts."""
        if self._days is None:
            return first_retained_day(today)
        return today - timedelta(self._days - 1)

    async def _sync_month(self, month: date) -> None:
        prefix = f"{PREFIX}{month:%Y-%m}/"
        entries = (await self._shared.below(prefix)).entries
        if month < first_retained_day(day_of(self._clock.now())):
            if month < first_retained_day(day_of(retention_time(self._clock))):
                await self._delete(list(entries))
            return
        for entry in filter(self._is_new, entries.values()):
            counts = await asyncio.to_thread(_decode, _MONTH_VALUE, entry.value)
            await self._usage.merge_month(month, counts)
            self._known[entry.key] = entry.version, _month_sum(counts)
        if await self._usage.month_sum(month) <= sum(self._known[key][1] for key in entries):
            return
        values: dict[str, list[MonthlyCount]] = {}
        for each in await self._usage.month(month):
            values.setdefault(f"{prefix}{zlib.crc32(each.key.encode()) % MONTH_VALUES}", []).append(each)
        for key, counts in values.items():
            version, stored = self._known[key] if key in entries else (0, 0)
            if (total := _month_sum(counts)) > stored:
                value = await asyncio.to_thread(_encode, _MONTH, counts)
                # A conflict is harmless: another gateway has just written these monthly totals.
                with suppress(Conflict):
                    self._known[key] = await self._shared.put(key, value, version=version), total

    def _is_new(self, entry: Entry) -> bool:
        return self._known.get(entry.key, (0, 0))[0] != entry.version

    async def _copy(self, day: date, source: str, entry: Entry) -> None:
        counts = await asyncio.to_thread(decode, entry.value)
        await self._usage.merge([UsagePart(day=day, source=source, counts=counts)] if counts else [])
        self._known[entry.key] = entry.version, sum(each.calls for each in counts)

    async def _delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            with suppress(NotFound):
                await self._shared.delete(key)
            self._known.pop(key, None)


def _past_months(today: date) -> Iterator[date]:
    """Yield the first day of each past month, newest first: every month whose usage is still retained, and then two
    expired months, so that their leftovers get deleted."""
    month = today.replace(day=1)
    while month > first_retained_day(today) - timedelta(32):
        month = (month - timedelta(1)).replace(day=1)
        yield month


def _month_sum(counts: Sequence[MonthlyCount]) -> int:
    return sum(each.calls + each.notifications for each in counts)


def encode(part: UsagePart) -> bytes:
    return _encode(_NOTIFICATIONS if part.has_notifications else _CALLS, part.counts)


def decode(value: bytes) -> list[UsageCount]:
    return _decode(_PART_VALUE, value)


def _encode(form: int, counts: Sequence[object]) -> bytes:
    return zlib.compress(json.dumps([form, counts], separators=(",", ":")).encode())


def _decode(form: TypeAdapter[Any], value: bytes) -> list[Any]:
    """Decompress and parse the usage counts in a stored value. A damaged value yields an empty list, so that any
    gateway that has the counts overwrites it."""
    try:
        _, counts = form.validate_json(zlib.decompressobj().decompress(value, MAX_PART_BYTES))
    except (zlib.error, ValidationError):
        return []
    if all(0 <= field < 2**50 for each in counts for field in each if isinstance(field, int)):
        return list(counts)
    return []
