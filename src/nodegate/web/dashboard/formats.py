"""Formats numbers, sparklines, and times in the zone of the viewer, for the pages. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from nodegate.base.text.formats import span
from nodegate.keys.definitions import QUOTA_WARNING
from nodegate.model import Instant, Intent, Status
from nodegate.model.access_line import parse_instant
from nodegate.monitoring.history import Point

WIDTH, HEIGHT = 80.0, 20.0
"""The box that a sparkline is drawn in."""


HOUR = 3600.0
MIN_WINDOW_SECONDS = 60.0
"""Minimum time span of a chart, so that the first seconds after a start do not fill it."""


def window(started_at: Instant, now: Instant) -> Instant:
    """Where charts begin: an hour ago, or when nodegate was started."""
    return Instant(max(now - HOUR, min(started_at, now - MIN_WINDOW_SECONDS)))


def rate(value: float | None) -> str:
    """A rate per second, with a decimal below 100."""
    if value is None:
        return "-"
    if value >= 100 or value == 0:
        return f"{value:,.0f}"
    return f"{value:.1f}"


def ms(seconds: float | None) -> str:
    """Seconds as milliseconds."""
    if seconds is None:
        return "-"
    if seconds < 1:
        return f"{seconds * 1000:,.1f} ms"
    return f"{seconds:,.2f} s"


def quota_tone(share: float) -> str:
    """Return the CSS class that colours a quota's bar, given the fraction of the quota that is used."""
    if share >= 1:
        return "full"
    return "high" if share >= QUOTA_WARNING else ""


def number(value: int | None) -> str:
    """A count, or a dash if it is not known."""
    return "-" if value is None else f"{value:,}"


def percent(share: float | None) -> str:
    """Format a share as a percentage, with a decimal below 10%. It is never rounded to 0% or 100%."""
    if share is None:
        return "-"
    if 0 < share < 0.0995:
        return "<0.1%" if share < 0.001 else f"{share:.1%}"
    return f"{share if share == 1 else min(share, 0.99):.0%}"


def state(row: Mapping[str, Any]) -> str:
    """A node's state, such as `up`, `standby`, `draining, down` or `down, kept in service` (by a safety check). `row` has
    the fields of NodeRow."""
    status: Status = row["status"]
    intent: Intent = row["intent"]
    if intent is Intent.SERVE:
        if row["standby"] and status is Status.UP:
            return "standby"
        if row["serving"] and status is Status.DOWN:
            return f"{status.value}, kept in service"
        return status.value
    word = "draining" if intent is Intent.DRAIN else "leaving"
    return word if status is Status.UP else f"{word}, {status.value}"


def height_age(row: Mapping[str, Any], now: Instant) -> str:
    """The age of a stale height, such as `2 min ago`, else "". `row` has the fields of NodeRow."""
    if (
        row["height"] is None
        or row["latency_ms"] is not None
        or row["status"].is_healthy
        or row["since"] is None
    ):
        return ""
    old = (now - parse_instant(row["since"])) // 10 * 10
    return f"{span(old)} ago" if old > 0 else "a few seconds ago"


def spark(points: Sequence[Point], since: Instant, until: Instant, *, from_zero: bool = False) -> str:
    """An SVG path of the points within the box of `WIDTH` by `HEIGHT`; "" for fewer than two. Times outside of
    the window are drawn at its edges; a constant is a line in the middle, unless the scale starts `from_zero`."""
    if len(points) < 2 or until <= since:
        return ""
    values = [point.value for point in points]
    low, high = (0.0, max(values) or 1.0) if from_zero else (min(values), max(values))
    steps = []
    for point in points:
        x = WIDTH * min(1.0, max(0.0, (point.at - since) / (until - since)))
        share = 0.5 if high == low else (point.value - low) / (high - low)
        steps.append(f"{x:.1f} {HEIGHT - 1 - share * (HEIGHT - 2):.1f}")
    return "M" + "L".join(steps)


_ISO = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z")
_DAY = 1440
"""Minutes in a day, the upper bound for a valid UTC offset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Zone:
    """Formats instants and ISO 8601 strings in one time zone. An invalid time becomes a dash."""

    name: str
    info: tzinfo

    def clock(self, at: Instant | str | None) -> str:
        return self._format(at, "%H:%M:%S")

    def date(self, at: Instant | str | None) -> str:
        return self._format(at, "%Y-%m-%d %H:%M:%S")

    def text(self, text: str) -> str:
        return _ISO.sub(lambda found: self.date(found.group()), text)

    def abbreviation(self, at: Instant) -> str:
        """The zone's abbreviation at that time, such as UTC or CEST."""
        name = datetime.fromtimestamp(at, self.info).tzname() or self.name
        return name if name[:1].isalpha() else f"UTC{name}"

    def chart_millis(self, at: Instant) -> int:
        """The timestamp in milliseconds, shifted by this zone's offset, because charts draw all times in UTC."""
        offset = datetime.fromtimestamp(at, self.info).utcoffset() or timedelta()
        return round((at + offset.total_seconds()) * 1000)

    def field(self, at: Instant | None) -> str:
        return "" if at is None else self._format(at, "%Y-%m-%dT%H:%M")

    def minute(self, text: object) -> Instant | None:
        """Parse the value of a `datetime-local` input; None if it is invalid."""
        try:
            return Instant(datetime.fromisoformat(str(text)).replace(tzinfo=self.info).timestamp())
        except (ValueError, OverflowError, OSError):
            return None

    def _format(self, at: Instant | str | None, form: str) -> str:
        if at is None:
            return "-"
        try:
            moment = datetime.fromisoformat(at) if isinstance(at, str) else datetime.fromtimestamp(at, UTC)
            return moment.astimezone(self.info).strftime(form)
        except (ValueError, OverflowError, OSError):
            return "-"


UTC_ZONE = Zone(name="UTC", info=UTC)


def device_zone(name: object, minutes: object) -> Zone:
    """The browser's zone; `minutes`, its current UTC offset, is the fallback if the name is unknown here."""
    try:
        return Zone(name=str(name), info=ZoneInfo(str(name)))
    except (ZoneInfoNotFoundError, ValueError, OSError):
        offset = int(minutes) if isinstance(minutes, int | float) and abs(minutes) < _DAY else 0
        info = timezone(timedelta(minutes=offset))
        return Zone(name=str(info), info=info)
