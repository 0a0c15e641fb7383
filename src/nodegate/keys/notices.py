"""Events about API keys' quotas and expiry, each emitted once in a cluster.

One value in the key-value store lists a short id for each event that was emitted. A gateway adds the id by
compare-and-set before it emits the event, so neither another gateway nor a restart repeats it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date
from typing import Literal

from pydantic import BaseModel, ValidationError

from nodegate.errors import NodegateError
from nodegate.keys.definitions import day_of
from nodegate.keys.notice_rules import KeyNotice, due_notices
from nodegate.keys.store import KeyStore
from nodegate.keys.turns import Peers, wait_for_turn
from nodegate.model.api_keys import CallTotals
from nodegate.monitoring.telemetry.events import Event, Kind, event
from nodegate.ports import Clock

PREFIX = "nodegate/key-notices/"
KEY = f"{PREFIX}sent"

CHECK_INTERVAL = 2.0
IDLE_FACTOR = 50
"""After a check, wait at least this many times its CPU time, which grows with the number of keys."""
MAX_MARKS = 30_000
"""The maximum number of marks in the stored value. This many take 330 kB, and Consul allows 512 kB per value."""

_NO_CALLS = CallTotals()


class _Sent(BaseModel):
    """The stored ids (`marks`) of the quota and expiry events already emitted, grouped by the day on which they can be
    forgotten."""

    format: Literal[1] = 1
    marks: dict[date, set[str]] = {}


class KeyNotices:
    """Emits the events about API keys' quotas and expiry.

    The callback `totals` returns the day of the latest usage collection, and each key's daily and monthly usage as of
    then. It returns None before the first collection."""

    def __init__(
        self,
        keys: KeyStore,
        totals: Callable[[], tuple[date, Mapping[str, CallTotals]] | None],
        clock: Clock,
        emit: Callable[[Event], None],
    ) -> None:
        self._keys = keys
        self._totals = totals
        self._clock = clock
        self._emit = emit
        self._sent: set[str] = set()
        self._check_seconds = 0.0
        self.fault: str | None = None

    async def run(self, peers: Peers | None) -> None:
        """Check for due notices and emit them, until cancelled."""
        while True:
            await asyncio.sleep(max(CHECK_INTERVAL, IDLE_FACTOR * self._check_seconds))
            # Ignore a failure: the key stores report their own faults, and the next round tries again.
            with suppress(NodegateError):
                if self._due():
                    await wait_for_turn(peers, "key notices")
                    await self.send_due()

    async def send_due(self) -> None:
        """Record the due quota and expiry events as sent in the store, and then emit them. Raises Conflict if another
        gateway records events at the same time, and Unavailable if the store fails."""
        store = self._keys.backing
        entry = await store.get(KEY)
        sent = _Sent()
        if entry is not None:
            # If the stored value is damaged, start with no sent events, and overwrite it.
            with suppress(ValidationError):
                sent = _Sent.model_validate_json(entry.value)
        today = day_of(self._clock.now())
        marks = {day: each for day, each in sent.marks.items() if day > today}
        self._sent = set().union(*marks.values())
        notices = self._within_limit(self._due())
        if not notices:
            return
        for notice in notices:
            marks.setdefault(notice.obsolete_on, set()).add(notice.mark)
        value = _Sent(marks=marks).model_dump_json().encode()
        await store.put(KEY, value, version=entry.version if entry else 0)
        for notice in notices:
            self._sent.add(notice.mark)
            subject = f"key/{notice.key}"
            self._emit(
                event(
                    self._clock.now(), Kind(notice.kind), subject, notice.text, severity=None, **notice.data
                )
            )

    def _due(self) -> list[KeyNotice]:
        now = self._clock.now()
        day, totals = self._totals() or (None, {})
        if day != day_of(now):  # yesterday's usage does not count against today's quota
            return []
        began = time.thread_time()
        due = [
            notice
            for name, key in self._keys.effective_records().items()
            if name in totals or key.settings.expires_at
            for notice in due_notices(key, totals.get(name, _NO_CALLS), now)
            if notice.mark not in self._sent
        ]
        self._check_seconds = time.thread_time() - began
        return due

    def _within_limit(self, notices: Sequence[KeyNotice]) -> Sequence[KeyNotice]:
        room = max(0, MAX_MARKS - len(self._sent))
        self.fault = None
        if len(notices) > room:
            self.fault = f"events about API keys are delayed: {MAX_MARKS:,} about current quotas and expiries are the limit"
        return notices[:room]
