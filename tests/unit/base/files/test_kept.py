"""Kept files are restored until they are released."""

from __future__ import annotations

import shutil
from pathlib import Path

from nodegate.base.files.kept import keep, release, restore
from nodegate.errors import Unavailable


def test_an_altered_or_deleted_file_gets_its_last_content_again(tmp_path: Path) -> None:
    file = tmp_path / "map"
    assert keep(file, "old")
    assert keep(file, "new")
    assert not keep(file, "new")
    assert restore(tmp_path) == {}
    for alter in (lambda: file.write_text("n"), file.unlink):
        alter()
        assert restore(tmp_path / "other") == {}
        assert restore(tmp_path) == {file: None}
        assert file.read_text() == "new"
    release(file)
    file.unlink()
    assert restore(tmp_path) == {}


def test_a_file_that_cannot_be_restored_is_reported_until_it_can(tmp_path: Path) -> None:
    file = tmp_path / "maps" / "map"
    file.parent.mkdir()
    keep(file, "text")
    shutil.rmtree(file.parent)
    assert isinstance(restore(tmp_path)[file], Unavailable)
    file.parent.mkdir()
    assert restore(tmp_path) == {file: None}
