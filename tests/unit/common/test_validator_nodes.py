"""Which nodes of a pool get validator registrations and build blocks."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.common.model import Node, Provider
from nodegate.common.model.validators import validator_nodes

OWN = Node(id="own", url="http://192.0.2.1:5052", kind="beacon")
KEYED = replace(OWN, id="keyed", key="env:KEY")
METERED = replace(OWN, id="metered", provider=Provider(requests_per_day=1000))
REGISTERED = replace(OWN, id="registered", address="192.0.2.9")
ALLOWED = replace(REGISTERED, id="allowed", options={"features": "validators"})


@pytest.mark.parametrize(
    ("pool", "expected"),
    [
        ([OWN, KEYED, METERED, REGISTERED], ["own"]),
        ([OWN, ALLOWED], ["own", "allowed"]),
        ([KEYED, replace(METERED, tier=2), REGISTERED], ["keyed"]),
        ([REGISTERED], []),
    ],
)
def test_other_peoples_nodes_serve_validators_only_if_the_operator_has_chosen_them(
    pool: list[Node], expected: list[str]
) -> None:
    assert [node.id for node in validator_nodes(pool)] == expected
