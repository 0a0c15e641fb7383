"""The files that `nodegate setup` drafts from those that a host has."""

from pathlib import Path

import pytest

from nodegate.base.kind_files import built_in_kind_files
from nodegate.cli.setup import drafts


def test_a_changed_configuration_still_finds_the_owners_kind_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drafts, "CONFIG", tmp_path / "nodegate.toml")
    shipped = min(built_in_kind_files().values())
    (tmp_path / "kinds").mkdir()
    (tmp_path / "kinds/mine.toml").write_text(shipped.read_text())
    settings = drafts._settings_of('[[nodes]]\nurl = "http://127.0.0.1:1"\nkind = "mine"\n')
    assert [node.kind for node in settings.nodes] == ["mine"]


@pytest.mark.parametrize(
    ("stored", "given", "is_kept"),
    [
        ("http://localhost:8545", "http://127.0.0.1:8545", True),
        ("http://owner:old@127.0.0.1:8545", "http://owner:new@127.0.0.1:8545", False),
    ],
)
def test_a_node_is_replaced_if_its_password_differs_but_not_for_another_name_of_this_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stored: str, given: str, is_kept: bool
) -> None:
    monkeypatch.setattr(drafts, "CONFIG", tmp_path / "nodegate.toml")
    config, fresh = (f'[[nodes]]\nurl = "{url}"\nkind = "evm"\npool = "main"\n' for url in (stored, given))
    changed = drafts._with_node(config, drafts._settings_of(config), fresh)
    assert (stored if is_kept else given) in changed
