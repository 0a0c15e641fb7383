"""Collects the guard's usage counters, and reports the usage of the whole cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date, timedelta
from pathlib import Path

from nodegate.errors import NodegateError, Unavailable
from nodegate.keys.definitions import day_of, first_retained_day
from nodegate.keys.guard_files import KeyFiles
from nodegate.keys.turns import Peers
from nodegate.keys.usage.database import Period, UsageStore
from nodegate.keys.usage.progress import Progress, missing_usage
from nodegate.keys.usage.sharing import SharedUsage
from nodegate.keys.views.usage import Dimension, UsageDocument
from nodegate.model.api_keys import CallTotals
from nodegate.ports import Clock, KeyValues, retention_time

SHUTDOWN_TIMEOUT = 2.0
"""Seconds allowed at shutdown for sharing the remaining usage with the cluster."""


class UsageMeter:
    """Collects this gateway's usage of API keys into an SQLite database, and exchanges it with the cluster. The methods
    raise Unavailable.

    The argument `shared` is the cluster's store, if any, and `shared_days` is how many days of daily usage it keeps.
    The callback `changed` runs when the attribute `others` has changed."""

    def __init__(
        self,
        database: Path,
        files: KeyFiles,
        shared: KeyValues | None,
        *,
        clock: Clock,
        peers: Peers | None,
        shared_days: int | None,
        changed: Callable[[], None],
    ) -> None:
        self._usage = UsageStore(database)
        self._files = files
        self._clock = clock
        self._changed = changed
        self._collecting = asyncio.Lock()
        self.shared = None if shared is None else SharedUsage(self._usage, shared, clock, days=shared_days)
        self._peers = peers
        self._progress = None if shared is None or peers is None else Progress(shared, peers.me)
        self._shared_day: date | None = None
        self._peer_days: Mapping[str, date] = {}
        self.others: tuple[date, Mapping[str, CallTotals]] = self._today, {}
        """The current day, and each API key's usage except what this gateway's guard has counted on that day. The guard
        adds its own live counts to these totals when it checks a quota."""

    @property
    def _today(self) -> date:
        return day_of(self._clock.now())

    async def collect(self) -> None:
        """Copy the guard's usage counter files to the database, and recompute the totals that the guard starts from
        when it checks quotas (`others`)."""
        async with self._collecting:
            today = self._today
            current: str | None = None
            try:
                for day, file in sorted(self._files.counter_files().items(), reverse=True):
                    source, parts = await asyncio.to_thread(self._files.read_counters, day, file)
                    current = source if day == today else current or ""
                    await self._usage.merge(parts)
                    if day < day_of(retention_time(self._clock)) - timedelta(1):
                        file.unlink(missing_ok=True)
                        self._files.forget_reads()
            except BaseException as error:
                self._files.forget_reads()
                if isinstance(error, Unavailable) and current is not None:
                    # Update the totals even though storing has failed, so that a full disk does not reset the quotas.
                    await self._update_others(today, current)
                raise
            await self._update_others(today, current or "")

    async def _update_others(self, today: date, current: str) -> None:
        others = today, await self._usage.totals(today, without=current)
        if others != self.others:
            self.others = others
            self._changed()

    async def totals(self) -> Mapping[str, CallTotals]:
        """Collect the counters, and return the usage that counts against each key's quotas."""
        await self.collect()
        return await self.collected_totals()

    async def collected_totals(self) -> Mapping[str, CallTotals]:
        """The usage that counts against each key's quotas, as of the last `collect`."""
        return await self._usage.totals(self._today)

    async def report(
        self, since: date, until: date, key: str | None, by: Sequence[Dimension]
    ) -> UsageDocument:
        """Report the usage of one key or all. Raises Unavailable, and Unsafe if the report has too many rows."""
        await self.collect()
        today = self._today
        period = Period.split(since, until, today, by_day="day" in by)
        rows = await self._usage.rows(period, key, by)
        reasons = []
        if since < (oldest := first_retained_day(today)):
            reasons.append(f"usage before {oldest} is no longer kept")
        if self.shared is not None and not self.shared.has_copied(since):
            reasons.append("this gateway has not yet copied the usage of other gateways from the registry")
        if self._peers is not None:
            # A gateway that is down may never have published up to which day it has shared its usage. Use the day of
            # its failure instead.
            failed = {name: day_of(at) for name, at in self._peers.failed_gateways().items()}
            days = {**failed, **self._peer_days}
            reasons += missing_usage(days, self._peers.live_gateways(), since, until, today)
        for first, last in period.days:
            if self.shared is None or first < self.shared.first_day(today):
                reasons += (
                    f"the registry has only monthly totals for {month}, and this gateway lacks the days of "
                    f"{calls:,} of its calls: report the whole month, and not by day"
                    for month, calls in await self._usage.calls_without_day(first, last, key)
                )
        incomplete = tuple(dict.fromkeys(reasons))
        return UsageDocument(since=since, until=until, by=tuple(by), rows=rows, incomplete=incomplete)

    async def share_progress(self) -> None:
        """Publish the day up to which this gateway has shared its API key usage, and read the days that the other
        gateways have published."""
        if self._progress is None or self.shared is None:
            return
        today = self._today
        if self._shared_day != today:
            await self._flush()
            self._shared_day = today
        days = await self._progress.sync(today)
        # When another gateway reports more days as shared, copy those days before accepting its new date. Otherwise a
        # usage report could lack them without being marked as incomplete.
        if advanced := [day for name, day in self._peer_days.items() if days.get(name) != day]:
            first = max(min(advanced), self.shared.first_day(today))
            for age in range((today - first).days + 1):
                await self.shared.sync(today - timedelta(age))
        self._peer_days = days

    async def _flush(self) -> None:
        """Write all API key usage that HAProxy has counted to the cluster's store, including that of days on which the
        daemon was down."""
        if self.shared is not None:
            days = sorted(self._files.counter_files(), reverse=True)
            await self.collect()
            for day in days:
                await self.shared.sync(day)

    async def forget_expired(self) -> None:
        await self._usage.forget_before(first_retained_day(day_of(retention_time(self._clock))))

    async def close(self) -> None:
        """Share the remaining usage, since a container's state directory may not outlive it, and close the database.
        Never raises."""
        if self.shared is not None:
            with suppress(NodegateError, TimeoutError):
                async with asyncio.timeout(SHUTDOWN_TIMEOUT):
                    await self._flush()
                    if self._progress is not None and not await self._files.may_change():
                        await self._progress.sync(None)
        await self._usage.close()
