"""The node lists that a release exported are read with the same third parties and owners."""

from __future__ import annotations

from pathlib import Path

from nodegate.model.trust import owner_of
from nodegate.nodes.records.lists.read import read_list
from released.records import of_each_release_with, read_json


@of_each_release_with("node-lists.json")
def test_an_export_keeps_its_third_parties_and_their_owners(release: Path) -> None:
    rows = read_json(release / "community.json")["nodes"]
    owners = {row["url"]: row["owner"] for row in rows}
    for form, text in read_json(release / "node-lists.json").items():
        nodes = [each.node() for each in read_list(text, "export", form=form).nodes]
        found = {node.url: owner_of(node) if node.is_third_party else None for node in nodes}
        assert any(found.values())
        if form == "plain":  # it omits the nodes that are suspended or have a key
            assert found.items() <= owners.items()
        else:
            assert found == owners
