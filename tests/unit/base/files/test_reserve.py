"""The reserve lets files and databases be changed on a full disk, on which nothing that is freed comes back."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nodegate.base.files import reserve
from nodegate.base.files.private import DiskFull, write_private
from nodegate.base.files.reserve import Purpose
from nodegate.base.files.sqlite import DatabaseSpec, SqliteFile
from nodegate.errors import Unavailable
from support.disks import fill, needs_root, reading, small_disk, use_up_inodes

SIZES = {Purpose.SERVING: {"large": 50_000}, Purpose.CHANGES: {"small": 3000, "large": 50_000}}
SPEC = DatabaseSpec(
    name="notes", application=1, schema=1, tables="CREATE TABLE notes (text);", has_reserve=True
)


@pytest.fixture(params=["tmpfs", "ext4"])
def disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", ext4=request.param == "ext4"):
        reserve.refill(tmp_path / "disk", SIZES)
        yield tmp_path / "disk"


@needs_root
@pytest.mark.extended
def test_a_file_can_be_replaced_again_and_again(disk: Path) -> None:
    for number in range(50):
        fill(disk / "stuffing")
        write_private(disk / "bans", f"ban {number}", reserve=Purpose.CHANGES)
        assert (disk / "bans").read_text() == f"ban {number}"
    assert reserve.shortage(disk) == "space"
    assert (disk / "bans").stat().st_mode & 0o777 == 0o600


@needs_root
@pytest.mark.extended
def test_one_purpose_cannot_use_up_another_and_a_refill_needs_room(disk: Path) -> None:
    def write(name: str, purpose: Purpose | None) -> None:
        fill(disk / "stuffing")
        write_private(disk / name, "x" * 40_000, reserve=purpose)

    write("first", Purpose.SERVING)
    reserve.refill(disk, SIZES)
    for purpose in (Purpose.SERVING, None):
        with pytest.raises(DiskFull, match="second cannot be written: No space left"):
            write("second", purpose)
    write("keys", Purpose.CHANGES)
    (disk / "stuffing").unlink()
    reserve.refill(disk, SIZES)
    write("second", Purpose.SERVING)


@needs_root
@pytest.mark.extended
def test_inodes_are_released_only_when_a_start_lacks_them(disk: Path) -> None:
    free = os.statvfs(disk).f_favail
    reserve.release_inodes(disk / "lock")
    assert os.statvfs(disk).f_favail == free
    for _ in range(reserve.SPARE_INODES // reserve.START_INODES):
        use_up_inodes(disk)
        assert reserve.shortage(disk) == "inodes"
        reserve.release_inodes(disk / "lock")
        assert os.statvfs(disk).f_favail == reserve.START_INODES


@needs_root
@pytest.mark.extended
def test_a_database_grows_into_its_reserve_also_after_it_was_closed(disk: Path) -> None:
    file = SqliteFile(disk / "notes.db", SPEC)
    file.transact(lambda db: None, write=False)
    (disk / "node").mkdir()
    for _ in range(100):
        file.close()
        fill(disk / "stuffing")
        use_up_inodes(disk / "node")
        file.transact(lambda db: db.execute("INSERT INTO notes VALUES (zeroblob(1000))"))
    file.close()
    with sqlite3.connect(disk / "notes.db") as db:
        assert db.execute("SELECT count(*) FROM notes").fetchone() == (100,)


def add_note(file: SqliteFile, size: int = 100) -> None:
    file.transact(lambda db: db.execute("INSERT INTO notes VALUES (zeroblob(?))", (size,)))


def count_notes(file: SqliteFile) -> int:
    return file.transact(lambda db: db.execute("SELECT count(*) FROM notes").fetchone()[0], write=False)


@needs_root
@pytest.mark.extended
def test_an_open_database_is_changed_on_a_full_disk_while_another_program_reads_it(disk: Path) -> None:
    with closing(SqliteFile(disk / "notes.db", SPEC)) as file:
        add_note(file)
        for _ in range(30):
            fill(disk / "stuffing")
            use_up_inodes(disk)
            with reading(disk / "notes.db"):
                for _ in range(20):
                    add_note(file)
            add_note(file)
        assert count_notes(file) == 1 + 30 * 21


@needs_root
@pytest.mark.extended
def test_a_change_that_exceeds_the_reserve_does_not_prevent_smaller_ones(disk: Path) -> None:
    with closing(SqliteFile(disk / "notes.db", SPEC)) as file:
        add_note(file)
        fill(disk / "stuffing")
        add_note(file, 150_000)
        with reading(disk / "notes.db"), pytest.raises(Unavailable, match=r"full.*end the other program"):
            add_note(file, 150_000)
        for _ in range(200):
            fill(disk / "stuffing")
            add_note(file)
        assert count_notes(file) == 202


@needs_root
@pytest.mark.extended
def test_a_database_that_was_opened_on_a_full_disk_admits_readers_again_once_there_is_room(
    disk: Path,
) -> None:
    with closing(SqliteFile(disk / "notes.db", SPEC)) as file:
        add_note(file)
        file.close()
        fill(disk / "stuffing")
        add_note(file)
        (disk / "stuffing").unlink()
        assert count_notes(file) == 2
        fill(disk / "stuffing")
        with reading(disk / "notes.db"):
            add_note(file)
        assert count_notes(file) == 3


@needs_root
@pytest.mark.extended
def test_other_programs_can_read_and_write_a_database_that_was_closed_on_a_full_disk(disk: Path) -> None:
    file = SqliteFile(disk / "notes.db", SPEC)
    add_note(file)
    fill(disk / "stuffing")
    file.finish()
    fill(disk / "stuffing")
    with closing(sqlite3.connect(disk / "notes.db", isolation_level=None)) as earlier_release:
        earlier_release.execute("PRAGMA journal_mode = PERSIST")
        earlier_release.execute("INSERT INTO notes VALUES (1)")
        assert earlier_release.execute("SELECT count(*) FROM notes").fetchone() == (2,)


@needs_root
@pytest.mark.extended
def test_a_reader_that_came_while_the_database_was_closed_stops_no_change_on_a_full_disk(disk: Path) -> None:
    with closing(SqliteFile(disk / "notes.db", SPEC)) as file:
        add_note(file)
        file.finish()
        with reading(disk / "notes.db"):
            fill(disk / "stuffing")
            add_note(file)
        assert count_notes(file) == 2


def test_a_spare_that_a_crash_has_left_linked_to_a_live_file_is_not_overwritten(tmp_path: Path) -> None:
    reserve.refill(tmp_path, {Purpose.CHANGES: {}})
    (tmp_path / "token").write_text("live")
    os.link(tmp_path / "token", tmp_path / reserve.FOLDER / Purpose.CHANGES / ".replaced")
    assert not reserve.replace_with_spare(tmp_path / "bans", b"other", Purpose.CHANGES)
    assert (tmp_path / "token").read_text() == "live"
