"""The store of API keys and their usage, alone and in a cluster, without HAProxy."""

from __future__ import annotations

import asyncio
import random
import string
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest

from nodegate.keys import store
from nodegate.keys.definitions import KeyRecord, KeySettings, first_retained_day, has_lost_access
from nodegate.keys.guard_files import PART_RECORDS
from nodegate.keys.metrics import MAX_LABELLED_KEYS, key_metrics
from nodegate.keys.store import KeyStore
from nodegate.keys.usage import sharing
from nodegate.keys.usage.database import Period, UsageStore
from nodegate.keys.usage.sharing import SharedUsage
from nodegate.keys.views.keys import KeyRow
from nodegate.keys.views.usage import UsageDocument, UsageRow, usage_csv
from nodegate.model import Instant
from nodegate.model.api_keys import CallTotals, UsageCount, UsagePart
from nodegate.monitoring.telemetry.events import Event
from nodegate.store.sqlite import SqliteKeys
from support import until

TODAY = date(2030, 3, 10)


@dataclass
class Clock:
    day: date = TODAY

    def now(self) -> Instant:
        return Instant(datetime(self.day.year, self.day.month, self.day.day, 12, tzinfo=UTC).timestamp())


@pytest.fixture
async def stack() -> AsyncIterator[AsyncExitStack]:
    async with AsyncExitStack() as opened:
        yield opened


@pytest.fixture
def shared(tmp_path: Path, stack: AsyncExitStack) -> SqliteKeys:
    keys = SqliteKeys(tmp_path / "shared.db", Clock())
    stack.push_async_callback(keys.close)
    return keys


RECORD = KeyRecord(name="acme", settings=KeySettings(), hash="0" * 64, ends_with="abcd", created_at=1)


def revoked(record: KeyRecord | None) -> KeyRecord:
    assert record is not None
    return record.changed(revoked_at=Clock().now())


@asynccontextmanager
async def key_store(
    file: Path, shared: SqliteKeys | None, clock: Clock | None = None
) -> AsyncIterator[KeyStore]:
    events: list[Event] = []
    keys = KeyStore(file, shared, clock=clock or Clock(), emit=events.append, changed=lambda: None)
    await keys.load()
    tasks = [asyncio.create_task(keys.follow())] if shared else []
    try:
        yield keys
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await keys.close()


async def test_a_gateway_brings_its_keys_to_a_cluster_and_keeps_a_copy_of_the_others(
    tmp_path: Path, shared: SqliteKeys
) -> None:
    async with key_store(tmp_path / "a.db", None) as alone:
        await alone.change("acme", "added", lambda _: RECORD)
    async with key_store(tmp_path / "a.db", shared) as a, key_store(tmp_path / "b.db", shared) as b:
        await until(lambda: "acme" in b.records, what="b has the key")
        await b.change("acme", "revoked", revoked)
        await until(lambda: a.records["acme"].revoked_at, what="a has the revocation")
    async with key_store(tmp_path / "b.db", None) as without_cluster:
        assert without_cluster.records["acme"].revoked_at


@pytest.mark.parametrize(
    "damage",
    [None, RECORD, RECORD.changed(settings=KeySettings(note="x")).changed().changed()],
    ids=["lost", "restored from a snapshot", "changed during a partition"],
)
async def test_nothing_in_the_shared_store_undoes_a_revocation(
    tmp_path: Path, shared: SqliteKeys, damage: KeyRecord | None
) -> None:
    key = store.PREFIX + "acme"
    async with key_store(tmp_path / "a.db", shared) as a:
        await a.change("acme", "added", lambda _: RECORD)
        await a.change("acme", "revoked", revoked)
        await (shared.put(key, damage.model_dump_json().encode()) if damage else shared.delete(key))

        async def is_repaired() -> bool:
            assert a.records["acme"].revoked_at
            entry = await shared.get(key)
            return entry is not None and KeyRecord.model_validate_json(entry.value).revoked_at is not None

        await until(is_repaired, what="the revocation is back in the store")


async def test_a_damaged_record_is_reported_and_its_last_version_stays(
    tmp_path: Path, shared: SqliteKeys
) -> None:
    async with key_store(tmp_path / "a.db", shared) as a:
        await a.change("acme", "added", lambda _: RECORD)
        await shared.put(store.PREFIX + "acme", b"{")
        await until(lambda: a.faults, what="a fault")
        assert "nodegate/api-keys/acme" in a.faults["record"]
        assert a.records == {"acme": RECORD}
        assert (await a.change("acme", "revoked", revoked)).revoked_at, "it can still be revoked"


async def test_a_revoked_key_is_forgotten_with_its_usage(tmp_path: Path, shared: SqliteKeys) -> None:
    clock = Clock()
    async with key_store(tmp_path / "a.db", shared, clock) as a:
        await a.change("acme", "revoked", lambda _: revoked(RECORD))
        for clock.day, kept in ((date(2031, 4, 30), True), (date(2031, 5, 1), False)):
            await a.forget_obsolete()
            assert bool((await shared.below(store.PREFIX)).entries) is kept


@pytest.mark.parametrize(
    ("before", "after", "is_lost"),
    [
        ({}, {"calls_per_day": 1, "note": "x"}, False),
        ({"pools": ["a"]}, {"pools": ["a", "b"]}, False),
        ({"pools": ["a"]}, {}, False),
        ({}, {"pools": ["a"]}, True),
        ({"methods": ["a", "b"]}, {"methods": ["a"]}, True),
        ({}, {"expires_at": "2001-01-01T00:00:00Z"}, True),
    ],
)
def test_only_a_narrower_key_loses_its_connections(before: Any, after: Any, is_lost: bool) -> None:
    old, new = (RECORD.changed(settings=KeySettings(**each)).enforced for each in (before, after))
    assert has_lost_access(old, Clock().now(), new, Clock().now()) is is_lost


def part(day: date, source: str, calls: int, key: str = "acme") -> UsagePart:
    return UsagePart(
        day=day, source=source, counts=[UsageCount(key, each, calls, 2 * calls) for each in ("", "m")]
    )


def usage_store(file: Path, stack: AsyncExitStack) -> UsageStore:
    usage = UsageStore(file)
    stack.push_async_callback(usage.close)
    return usage


async def test_usage_is_summed_once_whatever_the_order_of_copies(
    tmp_path: Path, stack: AsyncExitStack
) -> None:
    usage = usage_store(tmp_path / "usage.db", stack)
    parts = [
        part(TODAY, "a-0", 1),
        part(TODAY, "a-0", 5),
        part(TODAY, "b-0", 30),
        part(date(2030, 3, 1), "c-0", 200),
    ]
    for each in (*parts, part(date(2030, 2, 28), "d-0", 1000), *reversed(parts)):
        await usage.merge([each])
        await usage.totals(TODAY)
    assert await usage.totals(TODAY) == {"acme": CallTotals(35, 235, 70, 470)}
    assert await usage.totals(TODAY, without="a") == {"acme": CallTotals(30, 230, 60, 460)}
    assert await usage.rows(
        Period.split(date(2030, 2, 28), TODAY, TODAY, by_day=False), "acme", ["method"]
    ) == (UsageRow(method="m", calls=1235, units=2470),)


async def test_usage_outlives_its_gateway_and_the_shared_store_and_expires_after_13_months(
    tmp_path: Path, stack: AsyncExitStack, shared: SqliteKeys
) -> None:
    clock = Clock()
    stores = [usage_store(tmp_path / f"{name}.db", stack) for name in "abc"]
    a, b, c = (SharedUsage(each, shared, clock) for each in stores)
    await stores[0].merge([part(TODAY, "a-0", 7)])
    await a.sync(TODAY)
    await b.sync(TODAY)
    listing = await shared.below(sharing.PREFIX)
    await a.sync(TODAY)
    assert await shared.below(sharing.PREFIX) == listing, "nothing is written without a change"
    await shared.put(*listing.entries, b"damaged")
    await b.sync(TODAY)
    await c.sync(TODAY)
    assert await stores[2].totals(TODAY) == {"acme": CallTotals(7, 7, 14, 14)}
    for clock.day, kept in ((date(2031, 4, 30), True), (date(2031, 5, 1), False)):
        await c.sync(TODAY)
        await stores[2].forget_before(first_retained_day(clock.day))
        assert bool((await shared.below(sharing.PREFIX)).entries) is kept
        assert bool(await stores[2].sums(TODAY)) is kept


def test_the_largest_part_is_well_under_512_kib() -> None:
    rng = random.Random(1)
    names = ("".join(rng.choices(string.ascii_letters + string.digits, k=64)) for _ in range(PART_RECORDS))
    counts = [UsageCount(name, "eth_call", rng.randrange(10**9), rng.randrange(10**11)) for name in names]
    value = sharing.encode(UsagePart(day=TODAY, source="a-0", counts=counts))
    assert len(value) < 400 * 1024
    assert sharing.decode(value) == counts


def test_csv_cells_stay_text() -> None:
    names = ["acme", "market", "mar-1", "007", "1e5", "TRUE", "=1+1", "-x", "@x"]
    rows = tuple(UsageRow(key=name, calls=1, units=2) for name in names)
    lines = usage_csv(UsageDocument(since=TODAY, until=TODAY, by=("key",), rows=rows)).splitlines()
    assert lines == ["key,calls,units", "acme,1,2", "market,1,2", *(f"'{name},1,2" for name in names[2:])]


def test_metrics_have_a_bounded_number_of_series_and_lose_no_call() -> None:
    rows = [
        KeyRow(
            name=f"k{number}", state="active", calls_per_day=1000, calls_today=number, calls_this_month=number
        )
        for number in range(1001)
    ]
    states, calls, quotas = (family.samples for family in key_metrics(rows))
    assert {each.labels["state"]: each.value for each in states}["exhausted"] == 1
    assert (len(calls), len(quotas)) == (2 * MAX_LABELLED_KEYS + 2, MAX_LABELLED_KEYS)
    assert sum(each.value for each in calls) == 2 * sum(range(1001))
