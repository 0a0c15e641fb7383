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

from nodegate.common.errors import Conflict
from nodegate.common.model import Instant
from nodegate.common.model.api_keys import CallTotals
from nodegate.core.api_keys import KeyRecord, KeySettings, PlanSettings, day_of
from nodegate.gateway.api_keys import notices, plans
from nodegate.gateway.api_keys.formats import PLANS_PREFIX, PREFIX, decode_key, encode
from nodegate.gateway.api_keys.notices import KeyNotices
from nodegate.gateway.api_keys.plans import PlanService
from nodegate.gateway.api_keys.store import KeyStore
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.nodes.registry.replicated.keys import ReplicatedKeys
from support import until

OLD_SETTINGS = {
    "note", "per_10s", "per_1m", "calls_per_day", "calls_per_month", "pools", "methods", "origins", "expires_at", "quorum",
}  # fmt: skip
"""Those that 0.4.0 knows."""


@dataclass
class Clock:
    time: datetime = datetime(2030, 3, 10, 12, tzinfo=UTC)

    def now(self) -> Instant:
        return Instant(self.time.timestamp())


class Gateway:
    def __init__(self, file: Path, shared: ReplicatedKeys | None, cluster: Cluster) -> None:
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
    shared: ReplicatedKeys
    clock: Clock = field(default_factory=Clock)
    events: list[Event] = field(default_factory=list)
    totals: dict[str, CallTotals] = field(default_factory=dict)

    async def start(self, name: str, *, alone: bool = False) -> Gateway:
        gateway = Gateway(self.directory / f"{name}.db", None if alone else self.shared, self)
        self.stack.push_async_callback(gateway.keys.close)
        await gateway.sync()
        return gateway

    async def seen_by_old_gateway(self) -> dict[str, Any]:
        """The key `acme` without the fields that 0.4.0 ignores."""
        entry = await self.shared.get(PREFIX + "acme")
        record = json.loads(entry.value)
        record["settings"] = {
            name: value for name, value in record["settings"].items() if name in OLD_SETTINGS
        }
        return {name: value for name, value in record.items() if name not in {"overrides", "implied"}}

    async def change_on_old_gateway(self, settings: dict[str, Any], **fields: Any) -> None:
        record = await self.seen_by_old_gateway()
        record["settings"] |= settings
        record |= fields | {"revision": record.get("revision", 1) + 1}
        await self.shared.put(PREFIX + "acme", json.dumps(record).encode())

    def notices(self) -> list[tuple[str, object]]:
        """The kind and the period of the events about quotas and expiry since the last call."""
        found = [each for each in self.events if each.actor is None]
        self.events.clear()
        return [(each.kind.value, each.data.get("period")) for each in found]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        shared = ReplicatedKeys(tmp_path / "shared.db", Clock())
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


async def test_an_old_gateway_gets_the_current_limits_of_a_plan_and_a_bound_for_a_quota_in_units(
    cluster: Cluster,
) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings(per_10s=10, units_per_month=1000))
    await a.add_key(plan="basic")
    assert (await cluster.seen_by_old_gateway())["settings"] == {"per_10s": 10, "calls_per_month": 1000}
    await a.plans.update("basic", {"methods": ["eth_*"], "per_10s": None})
    cluster.events.clear()
    await a.keys.refresh_copies()
    await a.sync()
    assert (await cluster.seen_by_old_gateway())["settings"] == {
        "methods": ["eth_*"],
        "calls_per_month": 1000,
    }
    assert (a.keys.outdated(), cluster.events, a.acme.settings.calls_per_month) == ([], [], None)


async def test_the_fields_that_an_old_gateway_drops_are_written_back_with_its_change(
    cluster: Cluster,
) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings(per_10s=10, units_per_month=1000))
    await a.add_key(plan="basic")
    await a.set_key(address_per_1m=5)
    await cluster.change_on_old_gateway({"per_10s": 7, "note": "changed"}, revoked_at=cluster.clock.now())
    await a.sync()
    for gateway in (a, await cluster.start("b")):
        assert gateway.acme.settings == KeySettings(
            plan="basic", per_10s=7, address_per_1m=5, units_per_month=1000, note="changed"
        )
        assert gateway.acme.overrides == ("per_10s", "address_per_1m")
        assert gateway.acme.revoked_at


@pytest.mark.parametrize("name", [PREFIX + "acme", PLANS_PREFIX + "basic"])
async def test_only_a_gateway_that_knows_trusted_only_can_remove_it(cluster: Cluster, name: str) -> None:
    a = await cluster.start("a")
    await a.plans.add("basic", PlanSettings())
    await a.add_key(plan="basic")

    async def set_option(value: bool) -> None:
        if name.startswith(PREFIX):
            await a.set_key(trusted_only=value)
        else:
            await a.plans.update("basic", {"trusted_only": value})

    await set_option(True)
    record = json.loads((await cluster.shared.get(name)).value)
    del record["settings"]["trusted_only"]
    record |= {"revision": record["revision"] + 1, "overrides": []}
    await cluster.shared.put(name, json.dumps(record).encode())
    await a.sync()
    b = await cluster.start("b")
    assert b.acme.settings.trusted_only

    await set_option(False)
    await b.sync()
    assert not b.acme.settings.trusted_only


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
