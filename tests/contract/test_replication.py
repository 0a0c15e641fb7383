"""Gateways that keep their keys together: what one writes, all have, whoever was away."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from contract.registry_contract import FixedClock, a_node, by_id
from nodegate.common.errors import Conflict, Unavailable
from nodegate.common.model import Instant, Intent, Seconds
from nodegate.gateway.cluster.link import Link
from nodegate.gateway.cluster.lost_changes import describe
from nodegate.gateway.cluster.members import Member
from nodegate.gateway.cluster.membership import KnownGateways
from nodegate.gateway.cluster.replication import Replication
from nodegate.gateway.daemon.clock import SteadyClock
from nodegate.nodes.registry.replicated.keys import (
    TOMBSTONE_TTL,
    LostChange,
    ReplicatedKeys,
    ReplicatedRegistry,
)
from support import free_port, running, until


@dataclass
class Copy:
    """One gateway's copy of the keys, and its way to the others."""

    name: str
    folder: Path
    places: dict[str, str]
    secret: bytes = b"s"
    clock: SteadyClock = field(default_factory=SteadyClock)

    def __post_init__(self) -> None:
        self.keys = ReplicatedKeys(self.folder / f"{self.name}.db", self.clock)
        self.registry = ReplicatedRegistry(self.keys, self.clock)
        self.gateways = KnownGateways(
            self.folder / f"{self.name}.json",
            me=self.name,
            forget_after=Seconds(3600.0),
            clock=self.clock,
            changed=lambda: None,
        )
        own = self.places[self.name]

        async def secret() -> bytes:
            return self.secret

        self.link = Link(own, secret)
        self.replication = Replication(
            self.keys,
            self.link,
            seeds=tuple(self.places.values()),
            exchange=own,
            describe=lambda: Member(id=self.name, address="", port=1, peers=":7"),
            health=lambda: "",
            gateways=self.gateways,
            clock=self.clock,
        )

    @property
    def living(self) -> set[str]:
        return {name for name, known in self.gateways.members.items() if known.alive}

    async def has(self, key: str, value: bytes | None) -> bool:
        entry = await self.keys.get(key)
        return (None if entry is None else entry.value) == value

    @asynccontextmanager
    async def at_work(self) -> AsyncIterator[None]:
        async with running(self.link.serve(), self.replication.follow()):
            yield


@pytest.fixture
async def copies(tmp_path: Path) -> AsyncIterator[list[Copy]]:
    places = {name: f"127.0.0.1:{free_port()}" for name in "abc"}
    found = [Copy(name, tmp_path, places) for name in places]
    yield found
    for copy in found:
        await copy.keys.close()


async def until_all_have(copies: list[Copy], key: str, value: bytes | None) -> None:
    for copy in copies:
        await until(lambda copy=copy: copy.has(key, value), what=f"{copy.name} has {key} = {value!r}")


async def test_writes_and_deletes_on_one_gateway_replicate_to_all(copies: list[Copy]) -> None:
    one, two, three = copies
    async with one.at_work(), two.at_work(), three.at_work():
        await one.keys.put("x", b"1")
        await until_all_have(copies, "x", b"1")
        await two.keys.put("x", b"2")
        await until_all_have(copies, "x", b"2")
        await three.keys.delete("x")
        await until_all_have(copies, "x", None)
        for copy in copies:
            await until(lambda copy=copy: copy.living == set("abc"), what="all live")
        assert one.gateways.members["b"].peers == "127.0.0.1:7"
        assert not any(copy.replication.faults for copy in copies)


async def test_a_returning_gateway_catches_up_before_it_acts(copies: list[Copy]) -> None:
    one, two, _ = copies
    node = await one.registry.put(a_node())
    async with one.at_work():
        await two.replication.start()
        assert by_id(await two.registry.read()) == {"n1": node}
        await one.registry.put(replace(node, intent=Intent.DRAIN))
        await two.registry.put(a_node("n2"))
        await two.replication.start()
        assert {name: found.intent for name, found in by_id(await two.registry.read()).items()} == {
            "n1": Intent.DRAIN,
            "n2": Intent.SERVE,
        }


async def test_the_last_write_to_a_key_wins_on_every_gateway(copies: list[Copy]) -> None:
    one, two, _ = copies
    await one.keys.put("x", b"early")
    await asyncio.sleep(0.002)
    await two.keys.put("x", b"late")
    async with one.at_work(), two.at_work():
        await until_all_have([one, two], "x", b"late")


async def test_a_gateway_that_has_seen_an_entry_can_replace_it_although_its_clock_is_behind(
    tmp_path: Path,
) -> None:
    ahead = ReplicatedKeys(tmp_path / "ahead", FixedClock(2e9))
    behind = ReplicatedKeys(tmp_path / "behind", FixedClock(1e9))
    try:
        await ahead.put("x", b"1")
        assert await behind.merge((await ahead.changes(0, 9))[0]) == 1
        assert await behind.merge((await ahead.changes(0, 9))[0]) == 0
        await behind.put("x", b"2")
        assert await ahead.merge((await behind.changes(0, 9))[0]) == 1
        entry = await ahead.get("x")
        assert entry is not None
        assert entry.value == b"2"
        with pytest.raises(Conflict):
            await ahead.put("x", b"3", version=entry.version - 1)
    finally:
        await ahead.close()
        await behind.close()


async def test_deletions_are_forgotten_one_day_and_do_not_come_back(tmp_path: Path) -> None:
    clock = FixedClock(1e9)
    one, two = (ReplicatedKeys(tmp_path / name, clock) for name in "ab")
    try:
        await one.put("x", b"1")
        await one.delete("x")
        old, _ = await one.changes(0, 9)
        clock.at = Instant(2e9)
        await two.put("y", b"1")
        await one.merge((await two.changes(0, 9))[0])
        assert [change.key for change in (await one.changes(0, 9))[0]] == ["y"]
        assert await two.merge(old) == 0
    finally:
        await one.close()
        await two.close()


async def test_a_gateway_with_another_secret_is_rejected_and_a_dead_one_is_detected(
    copies: list[Copy], caplog: pytest.LogCaptureFixture
) -> None:
    one, two, three = copies
    three.secret = b"other"
    await three.keys.put("x", b"1")
    async with one.at_work(), three.at_work():
        async with two.at_work():
            await until(lambda: one.living == {"a", "b"}, what="two live")
        await until(lambda: one.living == {"a"}, what="b is dead")
        assert "different secrets" in caplog.text
        assert await one.has("x", None)


async def pull(target: Copy, source: Copy) -> None:
    async with running(source.link.serve()):
        await until(lambda: _has_heard(target, source))


async def _has_heard(target: Copy, source: Copy) -> bool:
    await target.replication.start()
    return source.name in target.replication._peers


async def test_only_a_concurrent_change_is_reported_as_lost(copies: list[Copy]) -> None:
    one, two, _ = copies
    lost = list[LostChange]()
    one.keys.on_lost = two.keys.on_lost = lost.append
    for part, copy in enumerate(copies):  # random parts may collide
        await copy.keys.transact(lambda db, part=part: db.execute("UPDATE state SET part = ?", (part,)))
    node = await one.registry.put(a_node())
    await pull(two, one)
    newer = await two.registry.put(replace(await two.registry.put(replace(node, weight=1)), weight=2))
    await pull(one, two)
    assert not lost
    await one.registry.put(replace(newer, intent=Intent.DRAIN))
    await two.registry.put(replace(await two.registry.put(replace(newer, weight=3)), weight=2))
    await pull(one, two)
    (text,) = map(describe, lost)
    assert text is not None
    assert "node n1" in text
    assert text.endswith("intent is serve, not drain")


async def test_a_new_gateway_needs_a_copy_unless_all_are_new(copies: list[Copy]) -> None:
    one, two, three = copies

    def has_state(copy: Copy) -> bool:
        with suppress(Unavailable):
            copy.replication.require_state()
            return True
        return False

    for copy in copies:
        copy.replication.has_state = lambda: False
    async with one.at_work(), two.at_work():
        await until(lambda: one.living == {"a", "b"})
        assert not has_state(one)
        async with three.at_work():
            await until(lambda: has_state(one))
        await until(lambda: not has_state(one))
        two.replication.has_state = lambda: True
        await until(lambda: has_state(one))


async def test_a_minority_knows_it_also_after_forgetting_the_others(copies: list[Copy]) -> None:
    one, two, three = copies
    async with one.at_work():
        async with two.at_work():
            async with three.at_work():
                await until(lambda: one.living == set("abc") and one.replication.warning is None)
            await until(lambda: "(c)" in (one.replication.warning or ""))
            assert not one.replication.isolation
        one.gateways.forget_after = Seconds(0)
        await until(lambda: one.gateways.members.keys() == {"a"})
        assert "1 of 3" in one.replication.isolation
        assert not one.replication.faults
        one.replication._listed = {}
        one.replication.seeds = (one.places["a"],)  # scaled down
        await until(lambda: not one.replication.isolation and one.replication.warning is None)


@pytest.mark.parametrize("both_were_away", [False, True])
async def test_a_copy_older_than_the_tombstones_is_discarded(
    copies: list[Copy], both_were_away: bool
) -> None:
    one, two, _ = copies
    clock = one.keys._clock = two.keys._clock = FixedClock(1e9)
    await one.keys.put_all([("kept", b"1", None), ("removed", b"1", None)])
    await pull(two, one)
    clock.at = Instant(1e9 + 1)
    await one.keys.delete("removed")
    clock.at = Instant(1e9 + TOMBSTONE_TTL + 2)
    if not both_were_away:
        await one.keys.put("new", b"1")
    await one.keys.merge([])
    await one.replication.start()
    await two.replication.start()
    await two.keys.put("made meanwhile", b"1")
    async with one.at_work(), two.at_work():
        await until_all_have([one, two], "made meanwhile", b"1")
        await until_all_have([one, two], "removed", None)
        await until_all_have([one, two], "kept", b"1")
