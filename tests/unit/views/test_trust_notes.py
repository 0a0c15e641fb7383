"""`status` says where trust is only implied."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.model import Intent, Node, Ownership, Source
from nodegate.settings.sections import Settings
from nodegate.views.trust import trust_notes

OWN_CA = {"peers": "192.0.2.1:14268", "peers_certificate": "gateway.pem", "peers_ca": "ca.pem"}


def notes(*nodes: Node, **cluster: Any) -> list[str]:
    return list(trust_notes(nodes, Settings.model_validate({"cluster": cluster}).cluster))


def pinned(name: str, **fields: Any) -> Node:
    return Node(id=name, url=f"http://{name}.example:8545", kind="evm", **{"address": "192.0.2.7", **fields})


def test_pinned_nodes_are_named_with_the_remedy() -> None:
    (note,) = notes(pinned("eu-1"), pinned("eu-2", intent=Intent.DRAIN), pinned("eu-3", address=None))
    assert ": eu-1, eu-2; " in note
    assert "--ownership own" in note


def test_the_note_of_a_large_fleet_is_short() -> None:
    (note,) = notes(*(pinned(f"n{number}") for number in range(1000)))
    assert "n9 and 990 more" in note


@pytest.mark.parametrize(
    "fields",
    [
        {"ownership": Ownership.OWN},
        {"ownership": Ownership.THIRD_PARTY},
        {"labels": {"volunteer": "alice"}},
        {"source": Source.DISCOVERED},
        {"intent": Intent.REMOVE},
    ],
)
def test_other_pinned_nodes_need_no_note(fields: dict[str, Any]) -> None:
    assert notes(pinned("eu-1", **fields)) == []


def test_a_cluster_with_its_own_ca_is_asked_to_decide_on_forwarding() -> None:
    (note,) = notes(**OWN_CA)
    assert "cluster.forward_clients" in note
    assert notes(**OWN_CA, forward_clients=True) == notes(**OWN_CA, forward_clients=False) == []
    assert notes(peers=OWN_CA["peers"]) == []
