"""Collects the guard's usage counters, and reports the usage of the whole cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date, timedelta
from pathlib import Path

from nodegate.common.errors import NodegateError
from nodegate.common.model.api_keys import CallTotals
from nodegate.common.ports import Clock, KeyValues
from nodegate.core.api_keys import day_of, first_retained_day
from nodegate.core.views.key_usage import Dimension, UsageDocument
from nodegate.gateway.api_keys.shared_usage import SharedUsage
from nodegate.gateway.api_keys.usage import Period, UsageStore
from nodegate.haproxy.runtime.key_files import KeyFiles

SHUTDOWN_TIMEOUT = 2.0
"""Seconds for sharing the last usage."""


class UsageMeter:
    """Keeps the usage in `database`. `shared` is the cluster's store, if there is one; `SharedUsage` explains `shared_days`.
    `changed` is called when `others` has changed. The methods raise Unavailable."""

    def __init__(
        self,
        database: Path,
        files: KeyFiles,
        shared: KeyValues | None,
        *,
        clock: Clock,
        shared_days: int | None,
        changed: Callable[[], None],
    ) -> None:
        self._usage = UsageStore(database)
        self._files = files
        self._clock = clock
        self._changed = changed
        self._collecting = asyncio.Lock()
        self.shared = None if shared is None else SharedUsage(self._usage, shared, clock, days=shared_days)
        self.others: tuple[date, Mapping[str, CallTotals]] = self._today, {}
        """A day, and the usage by key that this gateway's counter file for that day does not include."""

    @property
    def _today(self) -> date:
        return day_of(self._clock.now())

    async def collect(self) -> None:
        """Copy the counter files to the database, and update `others`."""
        async with self._collecting:
            today = self._today
            current = ""
            for day, file in self._files.counter_files().items():
                try:
                    source, parts = await asyncio.to_thread(self._files.read_counters, day, file)
                    await self._usage.merge(parts)
                except BaseException:
                    self._files.forget_reads()
                    raise
                if day == today:
                    current = source
                elif day < today - timedelta(1):
                    file.unlink(missing_ok=True)
                    self._files.forget_reads()
            others = today, await self._usage.totals(today, without=current)
            if others != self.others:
                self.others = others
                self._changed()

    async def totals(self) -> Mapping[str, CallTotals]:
        """What counts against each key's quotas now."""
        await self.collect()
        return await self.collected_totals()

    async def collected_totals(self) -> Mapping[str, CallTotals]:
        """The same, as of the last `collect`."""
        return await self._usage.totals(self._today)

    async def report(
        self, since: date, until: date, key: str | None, by: Sequence[Dimension]
    ) -> UsageDocument:
        """The usage of one key or all. Also raises Unsafe, if it has too many rows."""
        await self.collect()
        today = self._today
        period = Period.split(since, until, today, by_day="day" in by)
        rows = await self._usage.rows(period, key, by)
        reasons = []
        if since < (oldest := first_retained_day(today)):
            reasons.append(f"usage before {oldest} is no longer kept")
        if self.shared is not None and not self.shared.has_copied(since):
            reasons.append("this gateway has not yet copied the usage of other gateways from the registry")
        for first, last in period.days:
            if self.shared is None or first < self.shared.first_day(today):
                reasons += (
                    f"the registry has only monthly totals for {month}, and this gateway lacks the days of "
                    f"{calls:,} of its calls: report the whole month, and not by day"
                    for month, calls in await self._usage.calls_without_day(first, last, key)
                )
        incomplete = tuple(dict.fromkeys(reasons))
        return UsageDocument(since=since, until=until, by=tuple(by), rows=rows, incomplete=incomplete)

    async def forget_expired(self) -> None:
        await self._usage.forget_before(first_retained_day(self._today))

    async def close(self) -> None:
        """Share the last usage, since a container's state directory may not outlive it. Never raises."""
        if self.shared is not None:
            with suppress(NodegateError, TimeoutError):
                async with asyncio.timeout(SHUTDOWN_TIMEOUT):
                    await self.collect()
                    await self.shared.sync(self._today)
        await self._usage.close()
