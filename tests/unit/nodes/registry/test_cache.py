"""The file from which a gateway starts while its shared registry is unreachable."""

from __future__ import annotations

import os
import stat
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from nodegate.model import Instant
from nodegate.nodes.registry.cache import CacheFile
from support import until

DOCUMENT = {"read_at": 1e9, "index": 42}


class Clock:
    def __init__(self) -> None:
        self.at = 0.0

    def now(self) -> Instant:
        return Instant(self.at)


def loaded(file: Path) -> list[tuple[int, Instant]]:
    found = list[tuple[int, Instant]]()
    CacheFile(file, Clock()).load(lambda document, read_at: found.append((document["index"], read_at)))
    return found


async def kept(keeper: CacheFile, *, same: bool) -> None:
    keeper.update(DOCUMENT.copy, unchanged=same)
    await keeper.finish()


async def test_the_file_is_private_and_as_old_as_the_last_read_that_confirmed_it(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    assert loaded(file) == []
    await kept(CacheFile(file, Clock()), same=False)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert os.listdir(tmp_path) == [file.name]
    assert loaded(file) == [(42, 1e9)]
    os.utime(file, (1e9 + 500, 1e9 + 500))
    assert loaded(file) == [(42, 1e9 + 500)]


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b"[]", b"{}", b'{"read_at": 1}', b'{"read_at": 1, "index": 4']
)
def test_a_file_that_nodegate_did_not_write_is_left_aside(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "inventory.json"
    file.write_bytes(content)
    assert loaded(file) == []
    assert file.read_bytes() == content
    assert "is ignored" in caplog.text


async def test_changes_that_follow_each_other_are_written_once_and_the_last_one_counts(
    tmp_path: Path,
) -> None:
    file = tmp_path / "inventory.json"
    keeper = CacheFile(file, Clock())
    made = list[int]()

    def memory(index: int) -> dict[str, Any]:
        made.append(index)
        return DOCUMENT | {"index": index}

    for index in (1, 2, 3):
        keeper.update(partial(memory, index), unchanged=False)
    assert not file.exists()  # a waiter for changes does not wait for the disk
    await until(file.exists, what="the inventory is kept")
    await keeper.finish()
    assert (made, loaded(file)) == ([3], [(3, 1e9)])


async def test_a_keeper_writes_what_is_new_and_only_that(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    clock = Clock()
    keeper = CacheFile(file, clock)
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
    clock.at = 1e9
    keeper = CacheFile(tmp_path / "inventory.json", clock)
    keeper.update(DOCUMENT.copy, unchanged=False)
    clock.at += 2
    await keeper.finish()
    assert loaded(tmp_path / "inventory.json") == [(42, 1e9)]


async def test_a_disk_that_takes_nothing_stops_nothing_and_is_tried_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    folder = tmp_path / "later"
    keeper = CacheFile(folder / "inventory.json", Clock())
    for _ in range(2):
        await kept(keeper, same=False)
    (logged,) = caplog.messages
    assert logged.startswith("cannot cache the inventory")
    folder.mkdir()
    await kept(keeper, same=True)
    assert (folder / "inventory.json").exists()
