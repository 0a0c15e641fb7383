"""The difference between two versions of the settings."""

from __future__ import annotations

from typing import Any

from nodegate.settings.changes import RESTART_KEYS, reloadable, setting_changes
from nodegate.settings.sections import Settings


def node(name: str, **more: Any) -> dict[str, Any]:
    return {"id": name, "url": f"http://{name}.example:8545", "kind": "evm", **more}


def changes(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    return [str(each) for each in setting_changes(Settings.model_validate(old), Settings.model_validate(new))]


def test_node_order_and_explicit_defaults_are_not_changes() -> None:
    new = {"nodes": [node("b"), node("a")], "gateway": {"maxconn": 4000}}
    assert changes({"nodes": [node("a"), node("b")]}, new) == []


def test_values_are_shown_unless_they_may_be_secret() -> None:
    old = {"nodes": [node("a")], "registry": {"token": "first-secret"}}
    new = {
        "nodes": [node("a", url="https://a.example/second-secret", weight=7)],
        "registry": {"token": "third-secret"},
        "gateway": {"listen": ["*:80"]},
    }
    assert changes(old, new) == [
        'gateway.listen: ["127.0.0.1:14267"] -> ["*:80"]',
        "registry.token: changed",
        "nodes.a.url: changed",
        "nodes.a.weight: 100 -> 7",
    ]


def test_a_reload_keeps_exactly_the_keys_that_need_a_restart() -> None:
    old = Settings()
    new = Settings.model_validate(
        {
            "gateway": {"admin": "127.0.0.1:1", "maxconn": 5},
            "cluster": {"name": "b"},
            "probe": {"interval": 1},
        }
    )
    merged = reloadable(old, new)
    assert [(each.key, each.needs_restart) for each in setting_changes(old, merged)] == [
        ("gateway.maxconn", False),
        ("probe.interval", False),
    ]
    assert [(each.key, each.needs_restart) for each in setting_changes(merged, new)] == [
        ("gateway.admin", True),
        ("cluster.name", True),
    ]


def test_each_key_that_needs_a_restart_exists() -> None:
    data = Settings().model_dump()
    assert all(
        not key or key in data[table] for table, _, key in (each.partition(".") for each in RESTART_KEYS)
    )
