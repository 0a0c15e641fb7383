"""Waiting for keys of the registry that gateways share among themselves."""

from __future__ import annotations

import asyncio
from pathlib import Path

from contract.registry_contract import FixedClock
from nodegate.common.model import Seconds
from nodegate.nodes.registry.replicated.keys import ReplicatedKeys


async def test_a_prefix_read_returns_at_once_and_with_an_index_waits_for_a_change(
    tmp_path: Path,
) -> None:
    keys = ReplicatedKeys(tmp_path / "keys.db", FixedClock())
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
