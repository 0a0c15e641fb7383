"""Plans, and events about quotas and expiry, on gateways that share a store. There is no HAProxy."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from nodegate.errors import Conflict
from nodegate.keys import notices, plans
from nodegate.keys.definitions import KeyRecord, KeySettings, PlanSettings, day_of
from nodegate.keys.formats import PLANS_PREFIX, PREFIX, decode_key, encode
from nodegate.keys.notices import KeyNotices
from nodegate.keys.plans import PlanService
from nodegate.keys.store import KeyStore
from nodegate.model import Instant
from nodegate.model.api_keys import CallTotals
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.store.sqlite import SqliteKeys
from support import until


@dataclass
class Clock:
    time: datetime = datetime(2030, 3, 10, 12, tzinfo=UTC)

    def now(self) -> Instant:
        return Instant(self.time.timestamp())


class Gateway:
    def __init__(self, file: Path, shared: SqliteKeys | None, cluster: Cluster) -> None:
        clock = cluster.clock
        self.keys = KeyStore(file, shared, clock=clock, emit=cluster.events.append, changed=lambda: None)
        self.plans = PlanService(self.keys, clock, publish=self.keys.load, check_pools=lambda pools: None)
        self.notices = KeyNotices(
            self.keys, lambda: (day_of(clock.now()), cluster.totals), clock, cluster.events.append
        )

    async def sync(self) -> None:
        await self.keys.plans.sync()
        await self.keys.sync()

    async def add_key(self, name: str = "acme", **settings: Any) -> None:
        record = KeyRecord(
            name=name, settings=KeySettings(**settings), hash="0" * 64, ends_with="abcd", created_at=1
        )
        await self.keys.change(name, "added", lambda _: record)

    async def set_key(self, **changes: Any) -> None:
        await self.keys.change("acme", "changed", lambda old: old.updated(changes))

    @property
    def acme(self) -> KeyRecord:
        return self.keys.effective(self.keys.records["acme"])


@dataclass
class Cluster:
    directory: Path
    stack: AsyncExitStack
    shared: SqliteKeys
    clock: Clock = field(default_factory=Clock)
    events: list[Event] = field(default_factory=list)
    totals: dict[str, CallTotals] = field(default_factory=dict)

    async def start(self, name: str, *, alone: bool = False) -> Gateway:
        gateway = Gateway(self.directory / f"{name}.db", None if alone else self.shared, self)
        self.stack.push_async_callback(gateway.keys.close)
        await gateway.sync()
        return gateway

    def notices(self) -> list[tuple[str, object]]:
        """The kind and the period of the events about quotas and expiry since the last call."""
        found = [each for each in self.events if each.actor is None]
        self.events.clear()
        return [(each.kind.value, each.data.get("period")) for each in found]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        shared = SqliteKeys(tmp_path / "shared.db", Clock())
        stack.push_async_callback(shared.close)
        yield Cluster(tmp_path, stack, shared)


async def test_a_changed_plan_applies_on_every_gateway_without_a_write_to_its_keys(cluster: Cluster) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings(per_10s=10, calls_per_day=100))
    await a.add_key(plan="basic")
    await a.set_key(per_10s=None)
    written = await cluster.shared.get(PREFIX + "acme")
    await a.plans.update("basic", {"per_10s": 20, "calls_per_day": 200})
    assert await cluster.shared.get(PREFIX + "acme") == written
    await cluster.start("b")
    for gateway in (a, await cluster.start("b", alone=True)):
        assert (gateway.acme.enforced.per_10s, gateway.acme.enforced.calls_per_day) == (0, 200)


async def test_a_key_that_arrives_before_its_plan_is_not_unlimited(cluster: Cluster) -> None:
    a = await cluster.start("a")
    b = await cluster.start("b")
    await a.plans.add("basic", PlanSettings(units_per_day=100))
    await a.add_key(plan="basic")
    await b.keys.sync()
    assert (b.keys.plans.records, b.acme.enforced.units_per_day) == ({}, 100)


async def test_a_plan_is_not_deleted_if_another_gateway_assigns_it_between_the_check_and_the_write(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await cluster.start("a")
    b = await cluster.start("b")
    await a.plans.add("basic", PlanSettings(calls_per_day=100))
    change = a.keys.plans.change

    async def change_late(name: str, action: str, update: Callable[[Any], Any]) -> Any:
        if action == "deleted":
            await b.plans.require_assignable("basic")
            await b.add_key(plan="basic")
        return await change(name, action, update)

    monkeypatch.setattr(a.keys.plans, "change", change_late)
    with pytest.raises(Conflict, match="in use by acme"):
        await a.plans.delete("basic")
    await b.sync()
    assert (await b.plans.row("basic")).keys == 1


async def test_a_deleted_plan_is_restored_for_a_key_that_another_gateway_was_about_to_write(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plans, "UPKEEP_INTERVAL", 0.01)
    a = await cluster.start("a")
    b = await cluster.start("b")
    await a.plans.add("basic", PlanSettings(calls_per_day=100))
    await b.plans.require_assignable("basic")
    await a.plans.delete("basic")
    await b.add_key(plan="basic")
    await a.sync()
    assert a.acme.enforced.calls_per_day == 100
    upkeep = asyncio.create_task(a.plans.keep_up(None))
    try:
        await until(lambda: cluster.events[-1].data["action"] == "restored", what="the plan is restored")
    finally:
        upkeep.cancel()
        await asyncio.gather(upkeep, return_exceptions=True)
    assert (await a.plans.row("basic")).keys == 1


@pytest.mark.parametrize("name", [PREFIX + "acme", PLANS_PREFIX + "basic"])
async def test_a_lifted_restriction_is_stored_with_the_markers_that_0_9_0_needs(
    cluster: Cluster, name: str
) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings(trusted_only=True))
    await a.add_key(trusted_only=True)
    await a.plans.update("basic", {"trusted_only": False})
    await a.set_key(trusted_only=False)
    record = json.loads((await cluster.shared.get(name)).value)
    assert (record["keeps_unknown"], record["settings"]) == (True, {"trusted_only": False})
    assert ("overrides" in record) == name.startswith(PREFIX)


async def test_a_key_that_has_left_its_plan_does_not_get_it_back(cluster: Cluster) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings(per_10s=10))
    await a.add_key(plan="basic")
    b = await cluster.start("b")
    await a.set_key(plan=None)
    await b.sync()
    assert b.acme.settings == KeySettings(per_10s=10)


@pytest.mark.parametrize(
    "settings",
    [{}, {"units_per_day": 5}, {"units_per_month": 5, "calls_per_month": 9, "note": "grüezi"}],
    ids=str,
)
def test_a_key_is_read_as_it_was_written(settings: dict[str, Any]) -> None:
    record = KeyRecord(
        name="acme", settings=KeySettings(**settings), hash="0" * 64, ends_with="abcd", created_at=1
    )
    assert decode_key(encode(record)) == record


def test_a_stored_quota_that_was_only_implied_is_no_quota() -> None:
    record = KeyRecord(
        name="acme", settings=KeySettings(units_per_day=5), hash="0" * 64, ends_with="abcd", created_at=1
    )
    stored = json.loads(encode(record))
    stored["settings"]["calls_per_day"] = 5
    assert encode(decode_key(json.dumps(stored | {"implied": ["calls_per_day"]}).encode())) == encode(record)


@pytest.mark.parametrize("alone", [False, True], ids=["cluster", "single gateway"])
async def test_each_threshold_of_a_quota_has_one_event_per_period(cluster: Cluster, alone: bool) -> None:
    first = await cluster.start("a", alone=alone)
    await first.add_key(calls_per_day=10, units_per_month=1000)

    async def notices_at(totals: CallTotals) -> list[tuple[str, object]]:
        """Also from another gateway, or after a restart."""
        cluster.totals["acme"] = totals
        for gateway in (first, await cluster.start("a" if alone else "b", alone=alone), first):
            await gateway.notices.send_due()
        return cluster.notices()

    assert await notices_at(CallTotals(7, 7, 799, 799)) == []
    assert await notices_at(CallTotals(8, 8, 799, 799)) == [("key-quota-warning", "day")]
    assert await notices_at(CallTotals(10, 10, 800, 800)) == [
        ("key-quota-exhausted", "day"),
        ("key-quota-warning", "month"),
    ]
    assert await notices_at(CallTotals()) == [], "a new gateway has not copied the usage yet"
    assert await notices_at(CallTotals(10, 10, 800, 800)) == []
    cluster.clock.time += timedelta(days=1)
    assert await notices_at(CallTotals(8, 18, 50, 850)) == [("key-quota-warning", "day")]
    await first.set_key(calls_per_day=20)
    assert await notices_at(CallTotals(16, 26, 90, 890)) == [("key-quota-warning", "day")]
    cluster.clock.time += timedelta(days=31)
    assert await notices_at(CallTotals(1, 50, 16, 800)) == [("key-quota-warning", "month")]


async def test_a_quota_in_units_is_exhausted_when_the_average_call_no_longer_fits(cluster: Cluster) -> None:
    a = await cluster.start("a")
    await a.add_key(units_per_day=1010)
    for calls, kind in ((49, "key-quota-warning"), (50, "key-quota-exhausted")):
        cluster.totals["acme"] = CallTotals(calls, calls, 20 * calls, 20 * calls)
        await a.notices.send_due()
        assert cluster.notices() == [(kind, "day")]


async def test_of_gateways_that_notice_a_threshold_at_once_only_one_emits_the_event(cluster: Cluster) -> None:
    await (await cluster.start("a")).add_key(calls_per_day=10)
    gateways = [await cluster.start(name) for name in "bcd"]
    cluster.totals["acme"] = CallTotals(8, 8)
    await asyncio.gather(*(each.notices.send_due() for each in gateways), return_exceptions=True)
    assert cluster.notices() == [("key-quota-warning", "day")]


async def test_a_key_has_an_event_a_week_and_a_day_before_it_expires(cluster: Cluster) -> None:
    a = await cluster.start("a")
    await a.add_key(expires_at=cluster.clock.time + timedelta(days=9))
    days = []
    for day in range(12):
        await a.notices.send_due()
        days += [day for _ in cluster.notices()]
        cluster.clock.time += timedelta(days=1)
    assert days == [2, 8]


async def test_events_beyond_the_limit_are_reported_as_a_fault(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notices, "MAX_MARKS", 1)
    a = await cluster.start("a")
    await a.add_key(calls_per_day=10)
    cluster.totals["acme"] = CallTotals(10, 10)
    await a.notices.send_due()
    assert cluster.notices() == [(Kind.KEY_QUOTA_WARNING, "day")]
    assert "delayed" in a.notices.fault
