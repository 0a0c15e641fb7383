from __future__ import annotations

from nodegate.haproxy.config.pools import pool_names
from nodegate.settings.sections import Settings


def test_pools_come_from_the_file_its_nodes_and_the_registry() -> None:
    settings = Settings.model_validate(
        {"pools": {"b": {}}, "nodes": [{"url": "http://192.0.2.1:1", "kind": "iri", "pool": "c"}]}
    )
    assert pool_names(settings, ["a", "b"]) == ("a", "b", "c")


def test_without_any_pool_there_is_main() -> None:
    assert pool_names(Settings(), []) == ("main",)
