"""Settings of removed features."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.settings.load import load_settings


@pytest.mark.parametrize(
    ("toml", "message"),
    [
        ('\n[remote_firewall]\nlisten = "*:9782"', "toml:2: remote_firewall: delete this table: .* 1.35"),
        ("[remote_firewall]", "toml:1: remote_firewall: delete this table"),
        (
            '[registry]\nurl = "kubernetes://a"\nmigrate_from = "gateways://a"',
            "toml:3: registry.migrate_from: delete this setting: .* first finish the migration",
        ),
        (
            '[registry]\nurl = ["gateways://a:1", "gateways://b"]',
            "toml:2: registry.url: .*`nodegate registry move sqlite --from gateways://`",
        ),
    ],
)
def test_they_are_errors_except_for_commands_on_stored_state(toml: str, message: str, tmp_path: Path) -> None:
    (file := tmp_path / "nodegate.toml").write_text(toml)
    with pytest.raises(BadDocument, match=message):
        load_settings(file, {})
    assert load_settings(file, {}, allow_removed=True).registry.is_replicated == ("a:1" in toml)


def test_one_check_names_them_together_with_other_errors(tmp_path: Path) -> None:
    (file := tmp_path / "nodegate.toml").write_text(
        '[remote_firewall]\n[alerts.rules.x]\non = ["block-refused"]'
    )
    with pytest.raises(BadDocument) as raised:
        load_settings(file, {})
    assert [fault.key for fault in raised.value.faults] == ["remote_firewall", "alerts.rules.x.on"]


def test_the_errors_name_the_variables_and_the_state_directory() -> None:
    variables = {"NODEGATE_REGISTRY__URL": "gateways://a", "NODEGATE_REMOTE_FIREWALL__LISTEN": "*:9782"}
    with pytest.raises(BadDocument, match="--state '/my state'`") as raised:
        load_settings(None, variables | {"NODEGATE_STATE": "/my state"})
    assert [fault.file for fault in raised.value.faults] == list(variables)
    with pytest.raises(BadDocument, match="--state /given`"):
        load_settings(None, variables | {"NODEGATE_STATE": "/my state"}, state=Path("/given"))


@pytest.mark.parametrize("toml", ["registry = 1", "[registry]\nurl = 1", '[registry]\nurl = "etcd://a"'])
def test_other_errors_of_the_registry_are_reported_as_usual(toml: str, tmp_path: Path) -> None:
    (file := tmp_path / "nodegate.toml").write_text(toml)
    with pytest.raises(BadDocument, match=r"toml:.: registry") as raised:
        load_settings(file, {})
    assert "removed" not in str(raised.value)
