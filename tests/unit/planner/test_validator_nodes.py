"""Which nodes of a pool get validator registrations and build blocks."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.model import Instant, Node, NodeHealth, Ownership, Provider, Standing, Status
from nodegate.planner.validators import validator_nodes

OWN = Node(id="own", url="http://192.0.2.1:5052", kind="beacon")
KEYED = replace(OWN, id="keyed", key="env:KEY")
METERED = replace(OWN, id="metered", provider=Provider(requests_per_day=1000))
REGISTERED = replace(OWN, id="registered", address="192.0.2.9")
ALLOWED = replace(REGISTERED, id="allowed", options={"features": "validators"})


@pytest.mark.parametrize(
    ("pool", "expected"),
    [
        ([OWN, KEYED, METERED, REGISTERED], ["own", "keyed"]),
        ([OWN, replace(KEYED, ownership=Ownership.PROVIDER)], ["own"]),
        ([OWN, replace(KEYED, tier=2)], ["own"]),
        ([OWN, replace(KEYED, tier=2, ownership=Ownership.OWN)], ["own", "keyed"]),
        ([OWN, replace(METERED, ownership=Ownership.OWN)], ["own", "metered"]),
        ([replace(REGISTERED, ownership=Ownership.OWN)], ["registered"]),
        ([replace(OWN, ownership=Ownership.THIRD_PARTY)], []),
        ([OWN, ALLOWED], ["own", "allowed"]),
        ([KEYED, replace(METERED, tier=2), REGISTERED], ["keyed"]),
        ([REGISTERED], []),
    ],
)
def test_other_peoples_nodes_serve_validators_only_if_the_operator_has_chosen_them(
    pool: list[Node], expected: list[str]
) -> None:
    assert [node.id for node in validator_nodes(pool, {})] == expected


@pytest.mark.parametrize(
    ("own", "backup", "standing", "is_chosen"),
    [
        (Status.UP, Status.UP, Standing.STANDBY, False),
        (Status.UP, Status.DOWN, Standing.SERVES, False),
        (Status.UP, Status.UNKNOWN, Standing.SERVES, False),
        (Status.UP, Status.UP, Standing.REPLACES, True),
        (Status.DOWN, Status.UP, Standing.STANDBY, True),  # a provider keeps the first tier serving
    ],
)
def test_a_backup_of_unknown_ownership_serves_validators_only_while_it_is_needed(
    own: Status, backup: Status, standing: Standing, is_chosen: bool
) -> None:
    keyed = replace(KEYED, tier=2)
    health = {
        "own": NodeHealth(node_id="own", status=own, since=Instant(0)),
        "metered": NodeHealth(node_id="metered", status=Status.UP, since=Instant(0)),
        "keyed": NodeHealth(node_id="keyed", status=backup, since=Instant(0), standing=standing),
    }
    assert (keyed in validator_nodes([OWN, METERED, keyed], health)) == is_chosen
