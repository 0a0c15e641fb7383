"""Reports on usage: from the guard's counter files, through the cluster's store, to a month's bill."""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import BadDocument
from nodegate.haproxy.contract.paths import Paths
from nodegate.keys.guard_files import KeyFiles
from nodegate.keys.usage.database import Period
from nodegate.keys.usage.meter import UsageMeter
from nodegate.keys.views.usage import BILL_DIMENSIONS, UsageRow, month_period, usage_csv
from nodegate.model import Instant
from nodegate.model.api_keys import CallTotals
from nodegate.store.sqlite import SqliteKeys

MARCH = date(2030, 3, 1), date(2030, 3, 31)
BILL = [
    "key,pool,method,calls,units,notifications",
    "acme,main,eth_call,300,6000,0",
    "acme,main,eth_subscribe,3,3,21",
    "acme,other,eth_call,30,600,0",
]


@dataclass
class Clock:
    day: date = MARCH[0]
    error: timedelta = timedelta(0)

    def now(self) -> Instant:
        return Instant(self.confirmed() + self.error.total_seconds())

    def confirmed(self) -> Instant:
        return Instant(datetime(self.day.year, self.day.month, self.day.day, 12, tzinfo=UTC).timestamp())


@dataclass
class Peers:
    me: str
    alive: set[str]
    failed: dict[str, Instant]

    def live_gateways(self) -> frozenset[str]:
        return frozenset(self.alive)

    def failed_gateways(self) -> dict[str, Instant]:
        return self.failed


@dataclass
class Cluster:
    """Gateways whose store keeps 31 days, as Kubernetes does."""

    home: Path
    clock: Clock
    gateway: Callable[[str], UsageMeter]
    alive: set[str]
    failed: dict[str, Instant]

    def count(self, gateway: str) -> None:
        """Write today's counter file."""
        records = [
            (0, 0, 0, b"@", b"main"),
            (0, 0, 0, b"@", b"other"),
            (111, 2201, 0, b"acme", b""),
            (60, 1200, 1, b"acme", b"eth_call"),
            (40, 800, 1, b"acme", b"eth_call"),
            (10, 200, 2, b"acme", b"eth_call"),
            (1, 1, 1, b"acme", b"eth_subscribe"),
            (0, 7, 1, b"acme", b"~eth_subscribe"),
        ]
        day = (self.clock.day - date(1970, 1, 1)).days
        packed = (struct.pack("=QQII64s64s", calls, units, 1, *rest) for calls, units, *rest in records)
        file = self.home / gateway / f"key-usage-{day}.v1"
        file.write_bytes(struct.pack("=QQ", day, len(records)) + b"".join(packed))


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    clock = Clock()
    alive: set[str] = set()
    failed: dict[str, Instant] = {}
    async with AsyncExitStack() as stack:
        shared = SqliteKeys(tmp_path / "shared.db", clock)
        stack.push_async_callback(shared.close)

        def gateway(name: str) -> UsageMeter:
            home = tmp_path / name
            home.mkdir(exist_ok=True)
            files = KeyFiles(Paths(directory=home))
            alive.add(name)
            meter = UsageMeter(
                home / "usage.db",
                files,
                shared,
                clock=clock,
                peers=Peers(name, alive, failed),
                shared_days=31,
                changed=lambda: None,
            )
            stack.push_async_callback(meter.close)
            return meter

        yield Cluster(tmp_path, clock, gateway, alive, failed)


async def count_in_march(cluster: Cluster, name: str) -> UsageMeter:
    meter = cluster.gateway(name)
    assert meter.shared is not None
    for day in (1, 4, 20):
        cluster.clock.day = date(2030, 3, day)
        cluster.count(name)
        await meter.collect()
        await meter.shared.sync(cluster.clock.day)
    return meter


async def bill_of(meter: UsageMeter) -> list[str]:
    return usage_csv(await meter.report(*MARCH, None, BILL_DIMENSIONS)).splitlines()


async def test_a_bill_has_pools_and_notifications_and_other_reports_keep_their_columns(
    cluster: Cluster,
) -> None:
    meter = await count_in_march(cluster, "a")
    assert await bill_of(meter) == BILL
    assert await meter.totals() == {"acme": CallTotals(111, 333, 2201, 6603)}
    days = await meter.report(date(2030, 3, 2), date(2030, 3, 19), "acme", ["day", "key"])
    assert days.rows == (UsageRow(day=date(2030, 3, 4), key="acme", calls=111, units=2201, notifications=7),)
    assert usage_csv(days).splitlines() == ["day,key,calls,units", "2030-03-04,acme,111,2201"]


async def test_a_month_outlives_its_days_and_all_gateways_for_13_months(cluster: Cluster) -> None:
    await count_in_march(cluster, "gone")
    cluster.clock.day = date(2030, 4, 10)
    successor = cluster.gateway("successor").shared
    assert successor is not None
    for day in (20, 4, 1):
        await successor.sync(date(2030, 3, day))

    for name, day, expected in (("b", date(2031, 4, 30), BILL), ("c", date(2031, 5, 1), BILL[:1])):
        cluster.clock.day = day
        meter = cluster.gateway(name)
        assert meter.shared is not None
        await meter.shared.sync_month(MARCH[0])
        assert await bill_of(meter) == expected


async def test_a_report_says_why_it_is_incomplete(cluster: Cluster) -> None:
    old = await count_in_march(cluster, "old")
    cluster.clock.day = date(2030, 4, 2)
    new = cluster.gateway("new")
    for meter in (old, new):
        assert meter.shared is not None
        for day in (1, 4, 20):
            await meter.shared.sync(date(2030, 3, day))
        await meter.shared.sync_month(MARCH[0])

    async def reasons(meter: UsageMeter, since: date) -> str:
        return " ".join((await meter.report(since, MARCH[1], None, ["day"])).incomplete)

    assert "not yet copied" in await reasons(new, MARCH[0])
    assert "lacks the days of 111 of its calls" in await reasons(new, MARCH[0])
    assert "lacks the days" not in await reasons(new, date(2030, 3, 3))
    assert "lacks the days" not in await reasons(old, MARCH[0])
    assert "before 2029-03-01 is no longer kept" in await reasons(old, date(2020, 1, 1))


async def gateway_warnings(meter: UsageMeter, month: str = "2030-03") -> list[str]:
    await meter.share_progress()
    report = await meter.report(*month_period(month, date(2030, 12, 1)), None, BILL_DIMENSIONS)
    return [reason for reason in report.incomplete if reason.startswith("gateway")]


async def test_a_bill_names_a_gateway_that_went_down_until_it_has_shared_its_usage(cluster: Cluster) -> None:
    absent = await count_in_march(cluster, "absent")
    await absent.share_progress()
    assert await gateway_warnings(cluster.gateway("early")) == []
    cluster.alive.remove("absent")
    cluster.clock.day = date(2030, 3, 25)
    cluster.count("absent")
    cluster.clock.day = date(2030, 4, 2)
    await cluster.gateway("early").close()

    new = cluster.gateway("new")
    warning = "gateway absent is down, so calls that it served from 2030-03-20 on may be missing"
    for month, expected in (("02", []), ("03", [warning]), ("04", [warning]), ("05", [])):
        assert await gateway_warnings(new, f"2030-{month}") == expected

    cluster.alive.add("absent")
    assert await gateway_warnings(new) == [
        "gateway absent has not yet shared all its usage from 2030-03-20 on"
    ]
    await absent.share_progress()
    assert await gateway_warnings(new) == []
    assert "acme,main,eth_call,200,4000,0" in await bill_of(new)  # of March 20 and 25


async def test_a_bill_names_a_failed_gateway_of_an_earlier_release(cluster: Cluster) -> None:
    cluster.failed["old"] = cluster.clock.now()
    (warning,) = await gateway_warnings(cluster.gateway("a"))
    assert warning.startswith("gateway old is down")


@pytest.mark.parametrize("days", [-730, 2, 40, 430, 730])
async def test_a_wrong_clock_deletes_no_usage(cluster: Cluster, days: int) -> None:
    async def sync(meter: UsageMeter) -> None:
        for day in (1, 4, 20):
            await meter.shared.sync(date(2030, 3, day))
        await meter.shared.sync_month(MARCH[0])

    meter = await count_in_march(cluster, "a")
    cluster.clock.error = timedelta(days)
    await meter.collect()
    await meter.forget_expired()
    await sync(meter)
    cluster.clock.error = timedelta(0)
    assert await bill_of(meter) == BILL
    assert list((cluster.home / "a").glob("key-usage-*")), "HAProxy still counts in today's file"
    new = cluster.gateway("new")
    await sync(new)
    assert await new.totals() == await meter.totals()


async def test_a_database_without_monthly_totals_gets_them(cluster: Cluster) -> None:
    await (await count_in_march(cluster, "a")).close()
    with closing(sqlite3.connect(cluster.home / "a" / "usage.db")) as db:
        db.executescript(
            "DROP TRIGGER counts_insert; DROP TRIGGER counts_update; DROP TABLE months; DROP TABLE notifications"
        )
    (cluster.home / "a" / f"key-usage-{(cluster.clock.day - date(1970, 1, 1)).days}.v1").unlink()
    assert await bill_of(cluster.gateway("a")) == [line.replace(",21", ",0") for line in BILL]


DAYS = st.dates(date(2029, 11, 1), date(2030, 5, 1))


@given(DAYS, DAYS, DAYS)
def test_a_period_is_split_into_spans_that_have_each_of_its_days_once(
    one: date, other: date, today: date
) -> None:
    def days_up_to_today(first: date, last: date) -> list[date]:
        return [first + timedelta(number) for number in range((min(last, today) - first).days + 1)]

    since, until = sorted((one, other))
    months, days = Period.split(since, until, today, by_day=False)
    covered = [day for span in (*months, *days) for day in days_up_to_today(*span)]
    assert sorted(covered) == days_up_to_today(since, until)
    assert all(first.day == (last + timedelta(1)).day == 1 for first, last in months)


@pytest.mark.parametrize("text", ["2030-03", "last"])
def test_a_month_has_all_its_days(text: str) -> None:
    assert month_period(text, date(2030, 4, 1)) == MARCH


@pytest.mark.parametrize("text", ["", "2030-13", "2030-3", "March", "0000-01", "2030-05", "2029-02", "=1"])
def test_an_unknown_month_is_refused(text: str) -> None:
    with pytest.raises(BadDocument, match=r"is not a month: write 2030-04|kept from 2029-03 to 2030-04"):
        month_period(text, date(2030, 4, 1))
