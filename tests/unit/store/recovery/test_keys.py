"""Gateways write back what the store has lost, and nothing that somebody has changed or deleted on purpose."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import Refused
from nodegate.store.recovery import checkpoints, report
from nodegate.store.recovery.copy import RETENTION
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.store.recovery.store import Repair
from support.cluster.memory_store import MemoryStore
from support.daemon.daemon_double import SetClock

PREFIX = "nodegate/of-a-later-release/"


class Gateways:
    """Gateways on one store. Opening a name again restarts that gateway from its file."""

    def __init__(self, folder: Path) -> None:
        self.store = MemoryStore()
        self.clock = SetClock()
        self.folder = folder
        self.running: dict[str, RecoveringKeys] = {}

    async def open(self, name: str) -> RecoveringKeys:
        await self.stop(name)
        self.running[name] = RecoveringKeys(self.store, self.clock, self.folder / name)
        return self.running[name]

    async def stop(self, name: str) -> None:
        if name in self.running:
            await self.running.pop(name).close()

    async def settle(self) -> None:
        await settle(list(self.running.values()))


async def settle(gateways: Sequence[RecoveringKeys]) -> None:
    """Let all gateways do their background work, concurrently."""
    for _ in range(3):
        await asyncio.gather(*(call for keys in gateways for call in (keys.sync(), keys.maintain())))


@pytest.fixture
async def gateways(tmp_path: Path) -> AsyncIterator[Gateways]:
    gateways = Gateways(tmp_path)
    yield gateways
    for name in list(gateways.running):
        await gateways.stop(name)


async def values(keys: RecoveringKeys) -> dict[str, bytes]:
    return {
        key.removeprefix(PREFIX): entry.value for key, entry in (await keys.below(PREFIX)).entries.items()
    }


@pytest.mark.parametrize("survivor", ["writer", "observer"])
@pytest.mark.parametrize("loss", ["wipe", "snapshot"])
async def test_a_gateway_that_was_stopped_during_a_loss_writes_back_every_kind_of_change(
    gateways: Gateways, loss: str, survivor: str
) -> None:
    writer = await gateways.open("writer")
    await gateways.open("observer")
    for name in ("changed", "removed"):
        await writer.put(PREFIX + name, b"old")
    await gateways.settle()
    snapshot = gateways.store.snapshot() if loss == "snapshot" else {}
    await writer.put(PREFIX + "changed", b"new")
    await writer.put(PREFIX + "added", b"new")
    await writer.delete(PREFIX + "removed")
    if survivor == "observer":
        await gateways.settle()
    await gateways.stop("writer")
    await gateways.stop("observer")

    gateways.store.restore(snapshot, keep_index=False)
    newcomer = await gateways.open("newcomer")
    for _ in range(50):  # the index passes the old one
        await newcomer.put(PREFIX + "later", b"later")
    wanted = {"changed": b"new", "added": b"new", "later": b"later"}
    assert await values(await gateways.open(survivor)) == wanted
    await gateways.settle()
    assert await values(newcomer) == wanted
    assert newcomer.report.older_values() == {
        PREFIX + "added": None,
        PREFIX + "changed": b"old" if snapshot else None,
        **({PREFIX + "removed": b"old"} if snapshot else {}),
    }


async def test_a_change_that_is_made_after_the_restore_wins(gateways: Gateways) -> None:
    first = await gateways.open("first")
    for name in ("changed", "removed"):
        await first.put(PREFIX + name, b"old")
    await gateways.settle()
    snapshot = gateways.store.snapshot()
    await first.put(PREFIX + "changed", b"lost")
    await gateways.settle()
    gateways.store.restore(snapshot)
    gateways.clock.forward(1)
    newcomer = await gateways.open("newcomer")
    await newcomer.put(PREFIX + "changed", b"later")
    await newcomer.delete(PREFIX + "removed")
    await gateways.settle()
    assert await values(first) == {"changed": b"later"}
    assert first.report.current is not None


async def test_writers_without_stamps_and_with_slow_clocks_cause_no_recovery(gateways: Gateways) -> None:
    keys = await gateways.open("gateway")
    for name in ("changed", "removed", "recreated", "slow"):
        await keys.put(PREFIX + name, b"old")
    await keys.delete(PREFIX + "recreated")
    await gateways.settle()
    await gateways.store.write(
        [(PREFIX + "changed", b"new", None), (PREFIX + "recreated", b"new", 0)], stamp=0
    )
    await gateways.store.delete(PREFIX + "removed")
    behind = SetClock()
    behind.forward(-60)
    slow = RecoveringKeys(gateways.store, behind, None)
    await slow.get(PREFIX + "slow")
    await slow.put(PREFIX + "slow", b"new")
    await gateways.settle()
    assert await values(keys) == {"changed": b"new", "recreated": b"new", "slow": b"new"}
    assert keys.report.current is None


async def test_a_restored_value_without_a_stamp_is_never_returned(gateways: Gateways) -> None:
    keys = await gateways.open("gateway")
    await gateways.store.write([(PREFIX + "policy", b"open", 0)], stamp=0)
    await gateways.settle()
    snapshot = gateways.store.snapshot()
    await gateways.store.write([(PREFIX + "policy", b"closed", None)], stamp=0)
    await values(keys)
    gateways.store.restore(snapshot)
    assert await values(keys) == {"policy": b"closed"}


async def test_a_gateway_that_missed_the_recovery_brings_back_nothing_that_was_deleted_since(
    gateways: Gateways,
) -> None:
    keys = await gateways.open("present")
    await gateways.open("away")
    await keys.put(PREFIX + "removed", b"old")
    await gateways.settle()
    await gateways.stop("away")
    gateways.store.restore({}, keep_index=False)
    await gateways.settle()
    await keys.report.close()
    await keys.delete(PREFIX + "removed")
    await gateways.stop("present")
    returned = await gateways.open("away")
    await gateways.settle()
    assert (await values(returned), returned.report.current) == ({}, None)


async def test_an_observer_whose_checkpoint_is_behind_does_not_undo_the_write_back(
    gateways: Gateways,
) -> None:
    writer = await gateways.open("writer")
    observer = await gateways.open("observer")
    await gateways.settle()
    snapshot = gateways.store.snapshot()
    await writer.put(PREFIX + "added", b"new")
    await values(observer)
    gateways.store.restore(snapshot)
    await observer.maintain()
    await values(observer)
    await gateways.settle()
    assert await values(observer) == {"added": b"new"}


async def test_a_second_loss_during_the_recovery_is_recovered_too(
    gateways: Gateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = await gateways.open("gateway")
    await keys.put(PREFIX + "added", b"new")
    sync = keys.sync

    async def sync_and_lose_again() -> None:
        await sync()
        monkeypatch.undo()
        gateways.store.restore({})

    gateways.store.restore({})
    monkeypatch.setattr(keys, "sync", sync_and_lose_again)
    await gateways.settle()
    assert await values(keys) == {"added": b"new"}


async def test_a_read_fails_while_the_lost_changes_cannot_be_written_back(
    gateways: Gateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(repairs: Sequence[Repair]) -> None:
        raise Refused("no permission")

    keys = await gateways.open("gateway")
    await keys.put(PREFIX + "policy", b"closed")
    gateways.store.restore({})
    monkeypatch.setattr(gateways.store, "write_back", refuse)
    for read in (keys.get(PREFIX + "policy"), keys.below(PREFIX)):
        with pytest.raises(Refused):
            await read
    assert keys.report.current is not None


@pytest.mark.parametrize("problem", ["too old", "another location", "damaged"])
async def test_an_unusable_copy_is_replaced_and_not_written_back(gateways: Gateways, problem: str) -> None:
    await (await gateways.open("gateway")).put(PREFIX + "old", b"old")
    await gateways.stop("gateway")
    gateways.store.restore({})
    if problem == "too old":
        gateways.clock.forward(RETENTION + 1)
    elif problem == "another location":
        gateways.store.location = "elsewhere"
    else:
        (gateways.folder / "gateway").write_bytes(b"x" * 4096)
    await (await gateways.open("gateway")).put(PREFIX + "new", b"new")
    gateways.store.restore({})
    assert await values(await gateways.open("gateway")) == {"new": b"new"}


async def test_a_copy_that_cannot_be_saved_is_a_fault_and_works_from_memory(gateways: Gateways) -> None:
    keys = await gateways.open("missing/gateway")
    await keys.put(PREFIX + "added", b"new")
    gateways.store.restore({})
    assert await values(keys) == {"added": b"new"}
    assert "copy of the registry" in keys.faults[0]


async def test_abandoned_checkpoints_are_deleted_and_idle_gateways_write_nothing(gateways: Gateways) -> None:
    keys = await gateways.open("stays")
    await gateways.open("gone")
    await gateways.settle()
    index = gateways.store.index
    await gateways.settle()
    assert gateways.store.index == index
    await gateways.stop("gone")
    gateways.clock.forward(2 * RETENTION)
    await gateways.settle()
    assert list(checkpoints.parse_all(gateways.store.entries)) == [keys.checkpoint_key]


def test_a_report_that_is_too_large_or_damaged_is_incomplete() -> None:
    large = report.Report(at=1.0, keys={"key": report.LostKey(older=os.urandom(report.MAX_BYTES), stamp=1)})
    assert report.decode(report.encode(large)) == report.Report(at=1.0, complete=False)
    assert not report.decode(b"damaged").complete


STEPS = st.tuples(
    st.sampled_from(["put", "put", "delete", "snapshot", "restore", "rebuild", "wipe", "replace gateway"]),
    st.integers(0, 2),
    st.integers(0, 3),
)


@settings(max_examples=60)
@given(st.lists(STEPS, max_size=25))
def test_no_change_is_lost_and_only_a_loss_is_reported(steps: list[tuple[str, int, int]]) -> None:
    async def run() -> None:
        store = MemoryStore()
        clock = SetClock()
        gateways = [RecoveringKeys(store, clock, None) for _ in range(3)]
        wanted: dict[str, bytes] = {}
        snapshots = [store.snapshot()]
        had_loss = False
        for count, (action, gateway, number) in enumerate(steps):
            clock.forward(1)
            name = f"key-{number}"
            if action == "put":
                wanted[name] = str(count).encode()
                await gateways[gateway].put(PREFIX + name, wanted[name])
            elif action == "delete" and wanted.pop(name, None):
                await gateways[gateway].delete(PREFIX + name)
            elif action == "snapshot":
                snapshots.append(store.snapshot())
            elif action == "replace gateway" and gateway:  # the first one keeps its state
                gateways[gateway] = RecoveringKeys(store, clock, None)
            elif action in {"restore", "rebuild", "wipe"}:
                snapshot = {} if action == "wipe" else snapshots[number % len(snapshots)]
                store.restore(snapshot, keep_index=action == "restore")
                had_loss = True
            is_lost = store.values(PREFIX) != wanted
            await settle(gateways)
            assert store.values(PREFIX) == wanted
            assert all(keys.report.current is not None for keys in gateways) or not is_lost
            assert all(keys.report.current is None for keys in gateways) or had_loss

    asyncio.run(run())
