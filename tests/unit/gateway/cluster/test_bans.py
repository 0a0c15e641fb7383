"""Bans that others wrote to Consul hold here, too; the contract tests do the same with a real one."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from nodegate.common.errors import NotFound
from nodegate.common.model import Instant
from nodegate.common.ports import Entry, Listing
from nodegate.gateway.cluster.bans import UNBAN_TTL, SharedBans
from nodegate.gateway.cluster.records import BANS, BanRecord, record_json

NOW = Instant(10_000.0)


class Firewall:
    """Notes what it is told."""

    def __init__(self) -> None:
        self.told: list[tuple[str, float | None]] = []

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> None:
        self.told.append((client, seconds))

    async def unban(self, client: str) -> bool:
        self.told.append((client, None))
        return True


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


async def follow(records: dict[str, bytes], reads: int = 1) -> tuple[Firewall, Keys]:
    firewall, keys = Firewall(), Keys(records, reads)
    clock: Any = type("Clock", (), {"now": lambda self: NOW})()
    parts: Any = (firewall, keys)
    bans: SharedBans[Any, Any] = SharedBans(
        *parts, me="a", living=lambda: ("a",), incarnation=lambda: 1, clock=clock
    )
    job = asyncio.create_task(bans.follow())
    await keys.done.wait()
    job.cancel()
    return firewall, keys


def record(until: float, at: float = NOW) -> bytes:
    return record_json(BanRecord(until=Instant(until), by="b", at=Instant(at)))


@pytest.mark.parametrize(
    ("written", "told"),
    [
        (record(NOW + 60), [("192.0.2.1", 60.0)]),
        (record(0, NOW - UNBAN_TTL + 1), [("192.0.2.1", None)]),
        (record(0, NOW - UNBAN_TTL), []),
        (record(NOW - 1), []),
        (b"?", []),
    ],
)
async def test_a_ban_or_its_end_is_taken_over_once(
    written: bytes, told: list[tuple[str, float | None]]
) -> None:
    firewall, _ = await follow({"192.0.2.1": written}, reads=3)
    assert firewall.told == told


async def test_only_bans_that_ended_long_ago_are_deleted() -> None:
    _, keys = await follow(
        {"old": record(NOW - 3601, NOW - 9999), "new": record(NOW - 3599, NOW - 9999), "bad": b"?"}
    )
    assert sorted(keys.entries) == [f"{BANS}bad", f"{BANS}new"]
