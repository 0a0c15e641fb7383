"""nodegate's own files: private, replaced as a whole, and never half written."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nodegate.base.files.private import (
    TokenFile,
    delete_drafts,
    owner_for,
    read_private,
    renew_token,
    set_aside,
    write_private,
)
from nodegate.errors import Unavailable


def test_a_file_is_private_and_replaced_as_a_whole(tmp_path: Path) -> None:
    file = tmp_path / "token"
    assert read_private(file) is None
    write_private(file, "one\n")
    with file.open() as reader:
        write_private(file, "zwei é\n")
        assert reader.read() == "one\n"  # an open reader still has the complete old file
    assert read_private(file) == "zwei é\n"
    assert file.stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["token"]


def test_a_file_that_others_could_read_is_private_after_it_was_written(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("old")
    file.chmod(0o644)
    write_private(file, "new")
    assert file.stat().st_mode & 0o777 == 0o600


def test_a_disk_that_fails_is_unavailable_and_leaves_the_old_file_alone(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="cannot be written"):
        write_private(tmp_path / "nowhere" / "token", "text")
    (tmp_path / "folder").mkdir()
    with pytest.raises(Unavailable, match="cannot be written"):
        write_private(tmp_path / "folder", "text")
    assert os.listdir(tmp_path) == ["folder"]
    with pytest.raises(Unavailable, match="cannot be read"):
        read_private(tmp_path / "folder")


def test_invalid_utf_8_is_an_error_unless_replacement_is_allowed(tmp_path: Path) -> None:
    file = tmp_path / "log"
    file.write_bytes(b"a\xffb")
    with pytest.raises(Unavailable, match="cannot be read"):
        read_private(file)
    assert read_private(file, errors="replace") == "a\ufffdb"


def test_two_may_write_at_once(tmp_path: Path) -> None:
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda text: write_private(tmp_path / "token", text), ["one", "two"] * 50))
    assert os.listdir(tmp_path) == ["token"]


def test_a_new_token_counts_at_once_and_a_lost_file_changes_nothing(tmp_path: Path) -> None:
    path = tmp_path / "token"
    file = TokenFile(path)
    first = file.token
    assert (path.read_text().strip(), path.stat().st_mode & 0o777) == (first, 0o600)
    assert TokenFile(path).token == first
    second = renew_token(path)
    assert (file.token, second != first) == (second, True)
    path.unlink()
    assert file.token == second
    for text in ("", " \n"):
        path.write_text(text)
        assert file.token == second
    path.write_bytes(b"\xff")
    assert file.token == second
    path.write_text("one of my own\n")
    assert file.token == "one of my own"


def test_on_a_full_disk_the_token_is_still_random(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*given: object, **options: object) -> None:
        raise Unavailable("No space left on device")

    monkeypatch.setattr("nodegate.base.files.private.write_private", full)
    assert len(TokenFile(tmp_path / "token").token) > 40


def test_a_file_written_by_root_belongs_to_the_folders_owner(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        assert owner_for(tmp_path / "token") is None
        return
    os.chown(tmp_path, 1234, 2345)
    assert owner_for(tmp_path / "token") == (1234, 2345)
    write_private(tmp_path / "token", "x", owner=owner_for(tmp_path / "token"))
    assert (tmp_path / "token").stat().st_uid == 1234


def test_damaged_copies_are_bounded_and_the_first_ones_stay(tmp_path: Path) -> None:
    for text in "abcde":
        (tmp_path / "bans").write_text(text)
        set_aside(tmp_path / "bans")
    assert [path.read_text() for path in sorted(tmp_path.iterdir())] == ["a", "b", "e"]


def test_only_old_drafts_are_deleted(tmp_path: Path) -> None:
    for name, written_at in ((".bans.json.7-1", 0), (".bans.json.8-1", 9000), (".admin", 0)):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (written_at, written_at))
    delete_drafts(tmp_path, 10_000)
    assert sorted(os.listdir(tmp_path)) == [".admin", ".bans.json.8-1"]
