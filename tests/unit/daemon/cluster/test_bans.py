"""Bans that others wrote to Consul hold here, too; the contract tests do the same with a real one."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from nodegate.base.files import kept
from nodegate.daemon.cluster.bans import UNBAN_TTL, SharedBans
from nodegate.daemon.cluster.records import BANS, BanRecord, read_record, record_json
from nodegate.errors import NotFound
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.model import Instant
from nodegate.ports import Entry, Listing
from nodegate.store.sqlite import SqliteKeys
from support import running, until
from support.daemon.daemon_double import MemoryFirewall, SetClock

NOW = Instant(10_000.0)
CLIENT = "192.0.2.1"


class Keys:
    """Consul's keys. Each read after the first `reads` waits for ever, as for a change."""

    def __init__(self, records: dict[str, bytes], reads: int) -> None:
        self.entries = {
            f"{BANS}{client}": Entry(key=f"{BANS}{client}", value=value, version=1)
            for client, value in records.items()
        }
        self.reads = reads
        self.done = asyncio.Event()

    async def below(self, prefix: str, **_: object) -> Listing:
        if not self.reads:
            self.done.set()
            await asyncio.Event().wait()
        self.reads -= 1
        return Listing(entries=dict(self.entries), index=1)

    async def delete(self, key: str, *, version: int) -> None:
        if self.entries.pop(key, None) is None:
            raise NotFound(key)


def shared(firewall: MemoryFirewall, keys: Any, clock: SetClock, file: Path | None = None) -> SharedBans:
    return SharedBans(
        firewall, keys, me="a", living=lambda: ("a",), incarnation=lambda: 1, clock=clock, file=file
    )


async def follow(records: dict[str, bytes], *own: Ban) -> tuple[MemoryFirewall, Keys]:
    clock = SetClock()
    clock.forward(NOW - clock.now())
    firewall = MemoryFirewall(clock)
    keys = Keys(records, 3)
    firewall.counts = Tables(bans=own)
    job = asyncio.create_task(shared(firewall, keys, clock).follow())
    await keys.done.wait()
    job.cancel()
    return firewall, keys


def record(until: float, at: float = NOW, replaced: float = 0) -> bytes:
    return record_json(BanRecord(until=Instant(until), by="b", at=Instant(at), replaced=Instant(replaced)))


@pytest.mark.parametrize(
    ("written", "automatic", "ends"),
    [
        (record(NOW + 60), False, [NOW + 60]),
        (record(0, NOW - UNBAN_TTL + 1), True, []),
        (record(0, NOW - UNBAN_TTL), True, [NOW + 900]),
        (record(0, NOW - UNBAN_TTL, replaced=NOW + 901), True, []),
        (record(0, NOW - 5000), False, []),
        (record(NOW - 1), True, [NOW + 900]),
        (record(NOW - 1), False, []),
        (b"?", False, [NOW + 900]),
    ],
)
async def test_a_missed_change_of_a_ban_is_applied_but_spares_a_newer_automatic_ban(
    written: bytes, automatic: bool, ends: list[float]
) -> None:
    firewall, _ = await follow(
        {CLIENT: written}, Ban(client=CLIENT, until=Instant(NOW + 900), automatic=automatic)
    )
    assert [ban.until for ban in firewall.counts.bans] == ends


async def test_a_lifted_ban_that_a_peer_brings_back_is_lifted_again(tmp_path: Path) -> None:
    clock = SetClock()
    firewall = MemoryFirewall(clock)
    keys = SqliteKeys(tmp_path / "keys", clock)
    bans = shared(firewall, keys, clock)
    ban = await bans.ban(CLIENT, 86_400)
    assert await bans.unban(CLIENT)
    clock.forward(80_000)
    firewall.counts = Tables(bans=(ban,))
    await bans.sync()
    assert not firewall.counts.bans
    await keys.close()


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_an_unwritten_ban_survives_a_restart_and_yields_to_a_later_unban(
    tmp_path: Path, is_overtaken: bool
) -> None:
    clock = SetClock()
    file = tmp_path / "pending"
    firewall = MemoryFirewall(clock)
    keys = SqliteKeys(tmp_path / "keys", clock)
    cut_off = shared(firewall, SqliteKeys(tmp_path, clock), clock, file)  # a directory cannot be opened
    await cut_off.ban(CLIENT, 900)
    assert cut_off.warning
    if is_overtaken:
        await keys.put(BANS + CLIENT, record(0, clock.now() + 1))
    kept.release(file)
    restarted = shared(firewall, keys, clock, file)
    file.unlink()
    assert kept.restore(tmp_path) == {file: None}, "the file is repaired, although it has only been read"
    async with running(restarted.follow()):
        await until(lambda: not restarted.warning and bool(firewall.counts.bans) != is_overtaken)
    entry = await keys.get(BANS + CLIENT)
    assert entry is not None
    assert bool(read_record(BanRecord, entry.key, entry.value).until) != is_overtaken
    await keys.close()


async def test_only_bans_that_ended_long_ago_are_deleted() -> None:
    _, keys = await follow(
        {
            "old": record(NOW - 3601, NOW - 9999),
            "new": record(NOW - 3599, NOW - 9999),
            "bad": b"?",
            "lifted": record(0, NOW - 9999, NOW + 1),
        }
    )
    assert sorted(keys.entries) == [f"{BANS}bad", f"{BANS}lifted", f"{BANS}new"]
