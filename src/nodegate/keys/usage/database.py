"""The SQLite database of API key usage: counts by day, pool and method, and monthly totals. It holds this gateway's
counts, and copies of the other gateways' counts."""

# ruff: noqa: S608 -- statements are built from our own words only

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import Any, NamedTuple, Self

from pydantic import TypeAdapter

from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile, SqliteStore
from nodegate.errors import Unsafe
from nodegate.keys.views.usage import Dimension, UsageRow
from nodegate.model.api_keys import (
    NOTIFICATIONS,
    CallTotals,
    MonthlyCount,
    UsageCount,
    UsagePart,
    next_month,
)
from nodegate.store import migrations

MAX_ROWS = 400_000
"""The row limit of one query: 10,000 keys on each day of a month, and a margin."""

# In `counts`, a row with the method '' is an API key's total over all methods. `parts.calls` is the sum of all counts
# with the same day and source. Counts only grow, so a higher sum means newer data.
#
# A migration adds the tables `notifications` and `months`. Triggers keep the plain columns of `months` equal to the
# sums of the local daily counts. Its `shared_` columns hold the cluster's totals, which are higher if this gateway
# lacks some days.
_TABLES = """
    CREATE TABLE counts (
        day TEXT NOT NULL, source TEXT NOT NULL, key TEXT NOT NULL, method TEXT NOT NULL,
        calls INTEGER NOT NULL, units INTEGER NOT NULL,
        PRIMARY KEY (day, source, key, method)
    ) WITHOUT ROWID;
    CREATE INDEX by_key ON counts (key, day);
    CREATE TABLE parts (
        day TEXT NOT NULL, source TEXT NOT NULL, calls INTEGER NOT NULL, PRIMARY KEY (day, source)
    ) WITHOUT ROWID;
"""
# The application id is "nodu" in ASCII. Commits stay fully synchronous (the default), because the guard's counter files
# are deleted once their counts are in this database.
_FORM = DatabaseSpec(
    name="API key usage", application=0x6E6F6475, schema=1, tables=_TABLES, migrations=migrations.KEY_USAGE
)

_MERGE_COUNT = """
    INSERT INTO {table} VALUES (?, ?, ?, ?, ?, ?)
    ON CONFLICT DO UPDATE SET calls = excluded.calls, units = excluded.units WHERE excluded.calls > calls
"""
_MERGE_MONTH = """
    INSERT INTO months VALUES (?, ?, ?, ?, 0, 0, 0, ?, ?, ?) ON CONFLICT DO UPDATE SET
        shared_calls = max(shared_calls, excluded.shared_calls), shared_units = max(shared_units, excluded.shared_units),
        shared_notifications = max(shared_notifications, excluded.shared_notifications)
"""
_SUM_PART = "INSERT OR REPLACE INTO parts SELECT day, source, sum(calls) FROM counts WHERE day = ? AND source = ? GROUP BY 1, 2"
_SUMS = """
    SELECT source, calls FROM parts WHERE day = ?
    UNION ALL SELECT source, sum(calls) FROM notifications WHERE day = ? GROUP BY source
"""
_TOTALS = """
    SELECT key, sum(calls), sum(units) FROM counts
    WHERE day BETWEEN ? AND ? AND method = '' AND source NOT LIKE ? GROUP BY key
"""
_OF_MONTHS = """
    SELECT key, pool, method, max(calls, shared_calls) AS calls, max(units, shared_units) AS units,
        max(notifications, shared_notifications) AS notifications
    FROM months WHERE month BETWEEN ? AND ?
"""
# A source has the form `ID@POOL`, or only `ID`.
_OF_DAYS = """
    SELECT {day} key, iif(instr(source, '@'), substr(source, instr(source, '@') + 1), '') AS pool, method, {numbers}
    FROM {table} WHERE day BETWEEN ? AND ?
"""
_WITHOUT_DAY = """
    SELECT month, sum(shared_calls - calls) FROM months
    WHERE month BETWEEN ? AND ? AND shared_calls > calls AND ? IN ('', key) GROUP BY month
"""

_NOTHING = (0, 0)
_ROWS = TypeAdapter(tuple[UsageRow, ...])


class Period(NamedTuple):
    """The date range of a usage report, split so that whole months can be read from the monthly totals.

    Each span is (first day, last day). `months` has at most one span, and `days` has the days around it."""

    months: list[tuple[date, date]]
    days: list[tuple[date, date]]

    @classmethod
    def split(cls, since: date, until: date, today: date, *, by_day: bool) -> Self:
        """Split the days from `since` to `until` into whole months and other days. The current month counts as whole if
        the period reaches today. A report `by_day` uses no monthly totals."""
        if by_day or since > today:
            return cls([], [(since, until)])
        first = since if since.day == 1 else next_month(since)
        end = next_month(today) if until >= today else (until + timedelta(1)).replace(day=1)
        if first >= end:
            return cls([], [(since, until)])
        days = []
        if since < first:
            days.append((since, first - timedelta(1)))
        if end <= until:
            days.append((end, until))
        return cls([(first, end - timedelta(1))], days)


class UsageStore(SqliteStore):
    """The SQLite database of API key usage. Its file is created when the first usage is stored. A `month` argument is
    any date in that month. All methods raise Unavailable if the database fails."""

    def __init__(self, path: Path) -> None:
        super().__init__(SqliteFile(path, _FORM), "key-usage")
        self._path = path
        # A cache: a day, and each key's calls and units in that month before that day.
        self._earlier: tuple[date, Mapping[str, tuple[int, int]]] | None = None

    async def merge(self, parts: Sequence[UsagePart]) -> None:
        """Store these daily usage counts. A stored count is replaced only by a higher one, so the parts may be merged
        in any order."""

        def work(db: sqlite3.Connection) -> None:
            for part in parts:
                where = (part.day.isoformat(), part.source)
                merge = _MERGE_COUNT.format(table=_table_of(part.source))
                db.executemany(merge, ((*where, *count) for count in part.counts))
                db.execute(_SUM_PART, where)
                if self._earlier is not None and part.day < self._earlier[0]:
                    self._earlier = None

        if parts:
            await self.transact(work)

    async def sums(self, day: date) -> dict[str, int]:
        """The total of the counts stored for `day`, by source. A source names one chunk of one gateway's usage
        counters."""
        return dict(await self._select(_SUMS, day, day))

    async def part(self, day: date, source: str) -> UsagePart:
        sql = f"SELECT key, method, calls, units FROM {_table_of(source)} WHERE day = ? AND source = ?"
        counts = [UsageCount(*row) for row in await self._select(sql, day, source)]
        return UsagePart(day=day, source=source, counts=counts)

    async def merge_month(self, month: date, counts: Sequence[MonthlyCount]) -> None:
        """Store the cluster's totals for a month. Stored totals never decrease."""
        if counts:
            rows = ((_month_name(month), *count) for count in counts)
            await self.transact(lambda db: db.executemany(_MERGE_MONTH, rows))

    async def month(self, month: date) -> list[MonthlyCount]:
        name = _month_name(month)
        return list(map(MonthlyCount._make, await self._select(_OF_MONTHS, name, name)))

    async def month_sum(self, month: date) -> int:
        """All calls and notifications of a month."""
        name = _month_name(month)
        found = await self._select(f"SELECT sum(calls + notifications) FROM ({_OF_MONTHS})", name, name)
        return sum(total or 0 for (total,) in found)

    async def totals(self, today: date, without: str = "") -> dict[str, CallTotals]:
        """Each API key's usage today and in this month. `without` is the id of one of the guard's counter files, whose
        counts of today are left out."""

        def work(db: sqlite3.Connection) -> dict[str, CallTotals]:
            if self._earlier is None or self._earlier[0] != today:
                self._earlier = today, _sum_by_key(db, today.replace(day=1), today - timedelta(1), "")
            before = self._earlier[1]
            now = _sum_by_key(db, today, today, f"{without}-%")
            totals = {}
            for key in {*now, *before}:
                calls, units = now.get(key, _NOTHING)
                earlier_calls, earlier_units = before.get(key, _NOTHING)
                totals[key] = CallTotals(calls, calls + earlier_calls, units, units + earlier_units)
            return totals

        if not self._path.exists():
            return {}
        return await self.transact(work, write=False)

    async def rows(self, period: Period, key: str | None, by: Sequence[Dimension]) -> tuple[UsageRow, ...]:
        """The usage of the API key `key`, or of all keys if it is None. Rows are grouped and sorted by the dimensions
        in `by`, which must not be empty. Raises Unsafe if there are more than `MAX_ROWS` rows."""
        selects = [(_OF_MONTHS, list(map(_month_name, span))) for span in period.months]
        selects += [(sql, list(map(str, span))) for span in period.days for sql in _day_selects(by)]
        if key is not None:
            selects = [(f"{sql} AND key = ?", [*values, key]) for sql, values in selects]
        groups = ", ".join(by)
        columns = groups.replace("pool", "nullif(pool, '')")
        union = " UNION ALL ".join(sql for sql, _ in selects)
        found = await self._select(
            f"SELECT {columns}, sum(calls), sum(units), sum(notifications) FROM ({union}) "
            f"GROUP BY {groups} ORDER BY {groups} LIMIT {MAX_ROWS + 1}",
            *(value for _, values in selects for value in values),
        )
        if len(found) > MAX_ROWS:
            raise Unsafe(f"the usage has more than {MAX_ROWS:,} rows: choose fewer days, or one key")
        names = (*by, "calls", "units", "notifications")
        fields = (dict(zip(names, row, strict=True)) for row in found)
        return await self._run(lambda: _ROWS.validate_python(fields))

    async def calls_without_day(self, since: date, until: date, key: str | None) -> list[tuple[str, int]]:
        """The months of a period for which this gateway lacks daily counts, each with the number of calls that are only
        in the monthly total."""
        return await self._select(_WITHOUT_DAY, _month_name(since), _month_name(until), key or "")

    async def forget_before(self, day: date) -> None:
        """Delete the usage before `day`, which must be the first of a month."""

        def work(db: sqlite3.Connection) -> None:
            for table in ("counts", "parts", "notifications"):
                db.execute(f"DELETE FROM {table} WHERE day < ?", (day.isoformat(),))
            db.execute("DELETE FROM months WHERE month < ?", (_month_name(day),))

        if self._path.exists():
            await self.transact(work)

    async def _select(self, sql: str, *values: object) -> list[Any]:
        if not self._path.exists():
            return []
        return await self.transact(
            lambda db: db.execute(sql, tuple(map(str, values))).fetchall(), write=False
        )


def _month_name(day: date) -> str:
    return day.isoformat()[:7]


def _table_of(source: str) -> str:
    return "notifications" if source.startswith(NOTIFICATIONS) else "counts"


def _sum_by_key(db: sqlite3.Connection, since: date, until: date, without: str) -> dict[str, tuple[int, int]]:
    rows = db.execute(_TOTALS, (since.isoformat(), until.isoformat(), without))
    return {key: (calls, units) for key, calls, units in rows}


def _day_selects(by: Sequence[Dimension]) -> tuple[str, str]:
    """Return two SQL queries over a range of days: one for calls, and one for subscription notifications. Unless `by`
    includes "day", they have the same columns as the monthly query `_OF_MONTHS`."""
    day = "day," if "day" in by else ""
    # Use the per-key totals (method '') where they suffice, because they have far fewer rows.
    methods = "method != ''" if "method" in by or "pool" in by else "method = ''"
    calls = _OF_DAYS.format(day=day, table="counts", numbers="calls, units, 0 AS notifications")
    return f"{calls} AND {methods}", _OF_DAYS.format(day=day, table="notifications", numbers="0, 0, calls")
