"""`uninstall --purge` deletes the gateway's files, and never the owner's."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

import pytest

from nodegate.host import services, survey
from nodegate.host.setup import answers
from nodegate.host.setup.plan import HEADING
from nodegate.host.undo import data

GATEWAYS = (
    "etc/nodegate.toml", "etc/setup.toml", "state/registry.db", "state/token", "state/haproxy/haproxy.cfg",
    "downloads/abc",
)  # fmt: skip


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, path in (
        ("CONFIG", "etc/nodegate.toml"),
        ("FLEET", "etc/fleet.toml"),
        ("SERVICE_STATE", "state"),
        ("DOWNLOADS", "downloads"),
    ):
        monkeypatch.setattr(data, name, tmp_path / path)
    monkeypatch.setattr(answers, "FILE", tmp_path / "etc/setup.toml")
    monkeypatch.setattr(data, "service_account", lambda: None)
    monkeypatch.setattr(survey, "owner_name", lambda _: survey.USER)
    return tmp_path


def put(root: Path, *names: str, text: str = "") -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def mount(monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
    monkeypatch.setattr(Path, "is_mount", lambda path: path == folder)


def purged(root: Path) -> set[str]:
    """The files that are left after two purges."""
    for _ in range(2):
        for step in list(data.steps(purge=True, keeps_fleet=False)):
            if step.action:
                step.action()
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()}


def plan(root: Path) -> str:
    return " ".join(step.text for step in data.steps(purge=True, keeps_fleet=False)).replace(f"{root}/", "")


def test_nothing_is_left_of_a_gateway_alone(root: Path) -> None:
    put(root, *GATEWAYS, "etc/fleet.toml", text=HEADING)
    (root / "etc/downloads").symlink_to(root / "downloads")
    purged(root)
    assert list(root.iterdir()) == []


def test_what_the_gateway_writes_after_the_plan_is_deleted_too(root: Path) -> None:
    put(root, *GATEWAYS)
    actions = [step.action for step in data.steps(purge=True, keeps_fleet=False) if step.action]
    put(root, "state/.admin")
    for action in actions:
        action()
    assert list(root.iterdir()) == []


def test_the_owners_files_among_the_settings_stay_and_are_named(root: Path) -> None:
    owners = {"etc/bought.key", "etc/certificate.pem", "etc/fleet.toml", "etc/nodegate.toml.kept-1"}
    put(root, *GATEWAYS, *owners)
    assert f"may be yours: {', '.join(sorted(owners))}." in plan(root)
    assert purged(root) == owners


def test_the_owners_files_in_the_state_directory_stay_and_are_named(root: Path) -> None:
    own = {
        "state/notes.txt",
        "state/backup.tar",
        "state/registry.db.old",
        "state/mainnet/blocks.db",
        "state/.bashrc",
        "state/.config/mine",
        "state/.env.template",
        "state/my-inventory.json",
        "state/access.log.2025",
    }
    put(root, *GATEWAYS, *own)
    assert "state/notes.txt" in plan(root)
    assert purged(root) == own


def test_adopted_data_stays(root: Path) -> None:
    put(root, "state/chain/blocks", "state/token")
    services.note_adopted(root / "state")
    put(root, *GATEWAYS)
    assert purged(root) == {"state/chain/blocks", "state/.adopted"}


def test_a_folder_that_was_given_up_comes_back_and_outlasts_another_purge(root: Path) -> None:
    put(root, *GATEWAYS, "state.kept-1/blocks", "state.kept-1/token")
    assert purged(root) == {"state/blocks", "state/token"}


def test_a_copy_stays_beside_a_mounted_state_directory(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put(root, *GATEWAYS, "state.kept-1/blocks")
    mount(monkeypatch, root / "state")
    assert "may be yours: state.kept-1." in plan(root)
    assert purged(root) == {"state.kept-1/blocks"}
    assert (root / "state").is_dir()


def test_a_volume_below_the_state_directory_stays(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put(root, *GATEWAYS, "state/chain/blocks")
    mount(monkeypatch, root / "state/chain")
    assert purged(root) == {"state/chain/blocks"}


def test_the_account_stays_while_it_owns_files(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data, "service_account", lambda: pwd.getpwuid(os.getuid()))
    monkeypatch.setattr(data, "FIRST_LOGIN_UID", os.getuid() + 1)
    put(root, *GATEWAYS)
    assert "Delete the user" in plan(root)
    put(root, "etc/bought.key")
    assert "The user nodegate stays" in plan(root)
