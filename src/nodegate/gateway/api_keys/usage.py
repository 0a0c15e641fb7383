"""The usage of API keys by day and method, in SQLite: this gateway's, and a copy of that of all others."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import Any

from nodegate.common.errors import Unsafe
from nodegate.common.model.api_keys import ALL_METHODS, CallTotals, UsageCount, UsagePart
from nodegate.common.systemfile.sqlite import DatabaseSpec, SqliteFile, SqliteStore
from nodegate.core.views.api_keys import Dimension, UsageRow

MAX_ROWS = 400_000
"""Per query: 10,000 keys on each day of a month, and a margin."""

# The method '' has a key's calls of all methods. `parts.calls` is the sum of a part's counts, and so grows with each change.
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
# "nodu". FULL, because a counter file is deleted once it is stored here.
_FORM = DatabaseSpec(name="API key usage", application=0x6E6F6475, schema=1, tables=_TABLES)

_MERGE_COUNT = """
    INSERT INTO counts VALUES (?, ?, ?, ?, ?, ?)
    ON CONFLICT DO UPDATE SET calls = excluded.calls, units = excluded.units WHERE excluded.calls > calls
"""
_SUM_PART = "INSERT OR REPLACE INTO parts SELECT day, source, sum(calls) FROM counts WHERE day = ? AND source = ? GROUP BY 1, 2"
_TOTALS = """
    SELECT key, sum(calls) FROM counts WHERE day BETWEEN ? AND ? AND method = '' AND source NOT LIKE ? GROUP BY key
"""


class UsageStore(SqliteStore):
    """The file at `path`, which is created with the first usage. All methods raise Unavailable."""

    def __init__(self, path: Path) -> None:
        super().__init__(SqliteFile(path, _FORM), "key-usage")
        self._path = path
        self._earlier: tuple[date, Mapping[str, int]] | None = None  # the month's calls before that day

    async def merge(self, parts: Sequence[UsagePart]) -> None:
        """Store the parts. Counts never decrease, so the order of calls does not matter."""

        def work(db: sqlite3.Connection) -> None:
            for part in parts:
                where = (part.day.isoformat(), part.source)
                db.executemany(_MERGE_COUNT, ((*where, *count) for count in part.counts))
                db.execute(_SUM_PART, where)
                if self._earlier is not None and part.day < self._earlier[0]:
                    self._earlier = None

        if parts:
            await self.transact(work)

    async def sums(self, day: date) -> dict[str, int]:
        """The sum of each of the day's parts, by source."""
        return dict(await self._select("SELECT source, calls FROM parts WHERE day = ?", day))

    async def part(self, day: date, source: str) -> UsagePart:
        sql = "SELECT key, method, calls, units FROM counts WHERE day = ? AND source = ?"
        counts = [UsageCount(*row) for row in await self._select(sql, day, source)]
        return UsagePart(day=day, source=source, counts=counts)

    async def totals(self, today: date, without: str = "") -> dict[str, CallTotals]:
        """Each key's calls today and in this month, except those in the counter file with the id `without`."""

        def work(db: sqlite3.Connection) -> dict[str, CallTotals]:
            if self._earlier is None or self._earlier[0] != today:
                days = (today.replace(day=1).isoformat(), (today - timedelta(1)).isoformat())
                self._earlier = today, dict(db.execute(_TOTALS, (*days, "")))
            before = self._earlier[1]
            now = dict(db.execute(_TOTALS, (today.isoformat(), today.isoformat(), f"{without}-%")))
            return {
                key: CallTotals(now.get(key, 0), now.get(key, 0) + before.get(key, 0))
                for key in {*now, *before}
            }

        if not self._path.exists():
            return {}
        return await self.transact(work, write=False)

    async def rows(
        self, since: date, until: date, key: str | None, by: Sequence[Dimension]
    ) -> tuple[UsageRow, ...]:
        """The usage of one key or all, grouped and sorted `by` at least one dimension. Raises Unsafe beyond `MAX_ROWS`."""
        groups = ", ".join(by)
        sql = (
            f"SELECT {groups}, sum(calls), sum(units) FROM counts WHERE day BETWEEN ? AND ? "  # noqa: S608 -- our own words
            f"AND method {'!=' if 'method' in by else '='} ? {'' if key is None else 'AND key = ?'} "
            f"GROUP BY {groups} ORDER BY {groups} LIMIT {MAX_ROWS + 1}"
        )
        found = await self._select(sql, since, until, ALL_METHODS, *([] if key is None else [key]))
        if len(found) > MAX_ROWS:
            raise Unsafe(f"the usage has more than {MAX_ROWS:,} rows: choose fewer days, or one key")
        names = (*by, "calls", "units")
        return await self._run(lambda: tuple(UsageRow(**dict(zip(names, row, strict=True))) for row in found))

    async def forget_before(self, day: date) -> None:
        def work(db: sqlite3.Connection) -> None:
            db.execute("DELETE FROM counts WHERE day < ?", (day.isoformat(),))
            db.execute("DELETE FROM parts WHERE day < ?", (day.isoformat(),))

        if self._path.exists():
            await self.transact(work)

    async def _select(self, sql: str, *values: object) -> list[Any]:
        if not self._path.exists():
            return []
        return await self.transact(
            lambda db: db.execute(sql, tuple(map(str, values))).fetchall(), write=False
        )
