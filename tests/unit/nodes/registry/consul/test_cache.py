"""What is kept of Consul for a start without it."""

from __future__ import annotations

import json
import os
import stat
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from nodegate.common.errors import Unavailable
from nodegate.common.model import Instant
from nodegate.common.ports import Entry
from nodegate.nodes.catalog import Check, Instance
from nodegate.nodes.registry.consul.cache import (
    CachedInventory,
    CacheWriter,
    read_cache,
    write_cache,
)
from nodegate.nodes.registry.consul.records import StoreIdentity
from support import until

CHECK = Check(id="c", name="c", status="passing", service_id="a")
MEMORY = CachedInventory(
    store=StoreIdentity(id="s", after="r", confirmed="x"),
    index=42,
    read_at=Instant(1e9),
    entries={"nodegate/nodes/ü": Entry(key="nodegate/nodes/ü", value=b"\x00\xff", version=7)},
    instances=(
        Instance(
            service="s",
            id="a",
            node="n",
            address="::1",
            port=1,
            tags=("t",),
            meta={"k": "v"},
            checks=(CHECK,),
        ),
    ),
    lost_instances=frozenset({("n", "a")}),
    origin=("http://127.0.0.1:8500",),
)


def test_the_cached_inventory_round_trips(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    write_cache(file, MEMORY)
    os.utime(file, (0.0, 0.0))
    assert read_cache(file) == MEMORY
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["inventory.json"]


def test_a_file_of_a_release_that_knew_no_losses_is_understood(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    write_cache(file, MEMORY)
    document = json.loads(file.read_text())
    for name in ("after", "confirmed", "lost_instances", "origin"):
        del document[name]
    file.write_text(json.dumps(document))
    found = read_cache(file)
    assert found is not None
    assert (found.store, found.lost_instances, found.entries) == (
        StoreIdentity(id="s"),
        frozenset(),
        MEMORY.entries,
    )


def test_its_time_is_that_of_the_last_read_that_confirmed_it(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    write_cache(file, MEMORY)
    os.utime(file, (1e9 + 500, 1e9 + 500))
    found = read_cache(file)
    assert found is not None
    assert found.read_at == 1e9 + 500


@pytest.mark.parametrize(
    "content",
    [
        "",
        "{",
        "[]",
        "{}",
        '{"format": 2}',
        '{"format": 1, "store": "s", "index": 1, "read_at": 1, "entries": [1]}',
    ],
)
def test_a_file_that_nodegate_did_not_write_is_left_aside(tmp_path: Path, content: str) -> None:
    file = tmp_path / "inventory.json"
    file.write_text(content)
    assert read_cache(file) is None
    assert file.read_text() == content


def test_a_file_cut_anywhere_is_left_aside(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    write_cache(file, MEMORY)
    whole = file.read_text()
    assert json.loads(whole)
    for length in range(0, len(whole) - 1, 37):
        file.write_text(whole[:length])
        assert read_cache(file) is None


def test_a_missing_cache_file_is_read_as_none(tmp_path: Path) -> None:
    assert read_cache(tmp_path / "inventory.json") is None


def test_an_unwritable_cache_path_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="cannot cache the inventory"):
        write_cache(tmp_path / "missing" / "inventory.json", MEMORY)
    assert os.listdir(tmp_path) == []


class Clock:
    def __init__(self) -> None:
        self.at = 0.0

    def now(self) -> Instant:
        return Instant(self.at)


async def kept(keeper: CacheWriter, *, same: bool) -> None:
    keeper.update(lambda: MEMORY, unchanged=same)
    await keeper.finish()


async def test_changes_that_follow_each_other_are_written_once_and_the_last_one_counts(
    tmp_path: Path,
) -> None:
    file = tmp_path / "inventory.json"
    keeper = CacheWriter(file, Clock())
    made = list[int]()

    def memory(index: int) -> CachedInventory:
        made.append(index)
        return replace(MEMORY, index=index)

    for index in (1, 2, 3):
        keeper.update(partial(memory, index), unchanged=False)
    assert not file.exists()  # a waiter for changes does not wait for the disk
    await until(file.exists, what="the inventory is kept")
    await keeper.finish()
    found = read_cache(file)
    assert found is not None
    assert (made, found.index) == ([3], 3)


async def test_a_keeper_writes_what_is_new_and_only_that(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    clock = Clock()
    keeper = CacheWriter(file, clock)
    assert keeper.load() is None
    await kept(keeper, same=True)  # the first one, whatever it is
    assert file.exists()
    file.unlink()
    await kept(keeper, same=True)
    assert not file.exists()
    await kept(keeper, same=False)
    assert file.exists()
    clock.at = 1e9 + 700
    await kept(keeper, same=True)
    assert file.stat().st_mtime == clock.at


async def test_a_late_write_does_not_make_the_inventory_younger(tmp_path: Path) -> None:
    clock = Clock()
    clock.at = MEMORY.read_at
    keeper = CacheWriter(tmp_path / "inventory.json", clock)
    keeper.update(lambda: MEMORY, unchanged=False)
    clock.at += 2
    await keeper.finish()
    assert keeper.load() == MEMORY


async def test_a_disk_that_takes_nothing_stops_nothing_and_is_tried_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    folder = tmp_path / "later"
    keeper = CacheWriter(folder / "inventory.json", Clock())
    for _ in range(2):
        await kept(keeper, same=False)
    assert len(caplog.records) == 1
    folder.mkdir()
    await kept(keeper, same=True)
    assert (folder / "inventory.json").exists()
