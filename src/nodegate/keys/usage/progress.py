"""Tracks up to which day each gateway has shared its usage, so that a report can name the gateways whose calls it may
lack.

Cluster membership is not enough for that: it forgets an absent gateway long before the month is billed, and a daemon
may leave the cluster while its HAProxy keeps serving."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import date, timedelta

from pydantic import TypeAdapter, ValidationError

from nodegate.errors import Conflict
from nodegate.ports import KeyValues, version_of

KEY = "nodegate/key-usage/progress"
"""The store key of a JSON object that maps each gateway's name to a date. The gateway has shared all its API key usage
from before that date."""

MAX_UNATTENDED = timedelta(31)
"""How long an absent gateway's HAProxy is assumed to keep serving. Without a limit, one lost machine would put a
warning on every later report."""

MAX_GATEWAYS = 1000
MAX_ATTEMPTS = 5

_VALUE = TypeAdapter(dict[str, date])


def missing_usage(
    days: Mapping[str, date], alive: Collection[str], since: date, until: date, today: date
) -> Iterator[str]:
    """Yield a warning for each gateway whose calls between `since` and `until` may be missing from a usage report.
    `days` maps each gateway to the first day whose usage it has not fully shared."""
    for name, day in sorted(days.items()):
        if until < day:
            continue
        if name not in alive and since - day <= MAX_UNATTENDED:
            yield f"gateway {name} is down, so calls that it served from {day} on may be missing"
        elif name in alive and day < today:
            yield f"gateway {name} has not yet shared all its usage from {day} on"


class Progress:
    def __init__(self, shared: KeyValues, me: str) -> None:
        self._shared = shared
        self._me = me
        self._others: dict[str, date] = {}

    async def sync(self, own: date | None) -> Mapping[str, date]:
        """Publish `own`, the first day whose usage this gateway has not fully shared, and return that day for each
        other gateway. `own` is None if nothing is left to share. Raises Unavailable."""
        for _ in range(MAX_ATTEMPTS):
            entry = await self._shared.get(KEY)
            # If the store has lost the other gateways' dates, write back the ones last read.
            days = dict(self._others)
            if entry is not None:
                with suppress(ValidationError):
                    days = _VALUE.validate_json(entry.value)
            stored = days.pop(self._me, None)
            self._others = dict(sorted(days.items(), key=lambda item: item[1])[-MAX_GATEWAYS:])
            if own == stored:
                break
            value = self._others if own is None else self._others | {self._me: own}
            # Try again after a conflict. Conflicts are common, because all gateways write their new date at midnight.
            with suppress(Conflict):
                await self._shared.put(KEY, _VALUE.dump_json(value), version=version_of(entry))
                break
        return self._others
