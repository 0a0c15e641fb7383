"""Plans in a restore and in a move between registries."""

from __future__ import annotations

from pathlib import Path

from nodegate.daemon.backup.restrictions import KEYS_FILE, LaterRestrictions
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.registry_move import Contents, changes_for, move
from nodegate.daemon.state import StateDir
from nodegate.keys import notices
from nodegate.keys.definitions import KeyRecord, KeySettings, PlanRecord, PlanSettings
from nodegate.keys.formats import PLANS_PREFIX, PREFIX, encode
from nodegate.keys.store import KeyStore
from nodegate.model import Instant
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.sqlite import SqliteKeys

CLOCK = SystemClock()
WIDE = PlanRecord(name="basic", settings=PlanSettings(calls_per_day=5), created_at=1)
NARROWED = WIDE.changed(settings=PlanSettings(methods=("eth_*",)))
ACME = KeyRecord(
    name="acme", settings=KeySettings(plan="basic"), hash="0" * 64, ends_with="abcd", created_at=1
)


def values(*records: KeyRecord | PlanRecord) -> dict[str, bytes]:
    prefixes = {KeyRecord: PREFIX, PlanRecord: PLANS_PREFIX}
    return {prefixes[type(record)] + record.name: encode(record) for record in records}


async def state_with(directory: Path, stored: dict[str, bytes]) -> StateDir:
    keys = SqliteKeys(directory / KEYS_FILE, CLOCK)
    await keys.put_all([(key, value, None) for key, value in stored.items()])
    await keys.close()
    return StateDir(directory)


async def acme_after_restore(tmp_path: Path, later: dict[str, bytes]) -> KeySettings:
    """The backup has `WIDE` and `ACME`. The key's plan must exist afterwards."""
    backup = await state_with(tmp_path / "backup", values(WIDE, ACME))
    previous = await state_with(tmp_path / "previous", later)
    restore = LaterRestrictions(
        backup=backup, previous=previous, scratch=tmp_path / "scratch", created=Instant(0), clock=CLOCK
    )
    await restore.carry_over({}, {})
    store = KeyStore(backup.path / KEYS_FILE, None, clock=CLOCK, emit=print, changed=lambda: None)
    await store.load()
    await store.close()
    settings = store.effective(store.records["acme"]).settings
    assert settings.plan in store.plans.records
    return settings


async def test_a_restore_brings_back_the_quota_of_a_plan(tmp_path: Path) -> None:
    lowered = WIDE.changed(settings=PlanSettings(calls_per_day=1))
    assert (await acme_after_restore(tmp_path, values(lowered, ACME))).calls_per_day == 5


async def test_a_restore_keeps_a_later_restriction_of_a_plan(tmp_path: Path) -> None:
    assert (await acme_after_restore(tmp_path, values(NARROWED, ACME))).methods == ("eth_*",)


async def test_a_restore_keeps_a_narrower_plan_that_a_key_got_later(tmp_path: Path) -> None:
    newer = PlanRecord(name="newer", settings=PlanSettings(pools=("main",)), created_at=2)
    moved = ACME.updated({"plan": "newer"})
    assert (await acme_after_restore(tmp_path, values(WIDE, newer, moved))).pools == ("main",)


async def test_a_move_copies_plans_and_the_marks_of_emitted_events(tmp_path: Path) -> None:
    stored = values(WIDE, ACME) | {notices.KEY: b"{}"}
    directory = await state_with(tmp_path / "state", stored)
    registry = SqliteRegistry(directory.registry, CLOCK)
    await registry.read()
    await registry.close()
    replicated = Settings().model_copy(update={"registry": RegistrySettings(url=("gateways://gw:14269",))})
    (directory.path / KEYS_FILE).rename(directory.path / "gateways.db")
    await move(replicated, Settings(), directory, CLOCK, overwrite=False, dry_run=False)
    assert (
        await move(Settings(), Settings(), directory, CLOCK, overwrite=False, dry_run=True)
    ).values == stored


def test_a_move_does_not_undo_a_later_restriction_of_a_plan() -> None:
    older = Contents(nodes={}, values=values(WIDE))
    later = Contents(nodes={}, values=values(NARROWED))
    assert changes_for(older, later).values == {}
    assert changes_for(later, older).conflicts == ("the plan basic",)
