"""The key-value store in one SQLite file."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from contract.registry_contract import FixedClock
from nodegate.errors import Conflict, NotFound
from nodegate.model import Seconds
from nodegate.store.sqlite import SqliteKeys


async def test_a_prefix_read_returns_at_once_and_with_an_index_waits_for_a_change(
    tmp_path: Path,
) -> None:
    keys = SqliteKeys(tmp_path / "keys.db", FixedClock())
    await keys.put("a/1", b"one")
    first = await keys.below("a/")
    assert {key: entry.value for key, entry in first.entries.items()} == {"a/1": b"one"}
    assert (await keys.below("a/", index=first.index, wait=Seconds(0.01))).index == first.index
    waiting = asyncio.create_task(keys.below("a/", index=first.index))
    await keys.put("b/1", b"elsewhere")
    await keys.get("b/1")
    assert not waiting.done()
    await keys.put("a/2", b"two")
    assert list((await waiting).entries) == ["a/1", "a/2"]
    await keys.close()


async def test_writes_compare_versions_and_a_deleted_key_is_gone_until_it_is_created_again(
    tmp_path: Path,
) -> None:
    keys = SqliteKeys(tmp_path / "keys.db", FixedClock())
    first = await keys.put("a", b"one", version=0)
    with pytest.raises(Conflict):
        await keys.put_all([("b", b"other", 0), ("a", b"two", 0)])
    assert await keys.get("b") is None
    before = await keys.below("")
    await keys.delete("a", version=first)
    after = await keys.below("", index=before.index)
    assert (after.entries, after.index > before.index) == ({}, True)
    with pytest.raises(NotFound):
        await keys.delete("a")
    assert await keys.put("a", b"again", version=0) > first
    await keys.close()
