"""The files that `nodegate setup` drafts from those that a host has."""

from pathlib import Path

import pytest

from nodegate.cli.setup import drafts
from nodegate.common.kind_files import built_in_kind_files


def test_a_changed_configuration_still_finds_the_owners_kind_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drafts, "CONFIG", tmp_path / "nodegate.toml")
    shipped = min(built_in_kind_files().values())
    (tmp_path / "kinds").mkdir()
    (tmp_path / "kinds/mine.toml").write_text(shipped.read_text())
    settings = drafts._settings_of('[[nodes]]\nurl = "http://127.0.0.1:1"\nkind = "mine"\n')
    assert [node.kind for node in settings.nodes] == ["mine"]
