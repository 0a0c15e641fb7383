"""What the page of an owner says of a node."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.model import (
    FleetHealth,
    Intent,
    Inventory,
    Observation,
    Ownership,
    Reading,
    Seconds,
    Snapshot,
    Status,
)
from nodegate.settings.sections import Settings
from nodegate.views.releases import outdated_nodes
from nodegate.web.portal.owners import owned_node
from nodegate.web.portal.records import Registration, State
from support.daemon.daemon_double import T0, a_verdict, an_iri

MINE = Registration(
    id="r",
    email="ann@example.org",
    url="http://a.example:14265",
    address="192.0.2.1",
    counted_as="192.0.2.1",
    kind="iri",
    pool="main",
    state=State.ACTIVE,
    created_at=T0,
    node_id="n",
    weight=10,
    reason="as before",
)


def page(registration: Registration = MINE, status: Status = Status.UP, **node: Any) -> dict[str, Any]:
    """What the page has of the node, which is in the registry."""
    fleet_health = FleetHealth(nodes={"n": a_verdict("n", status, reasons=("it lags",))})
    inventory = Inventory(nodes=(an_iri("n", **node),), index=1, read_at=T0)
    snapshot = Snapshot(at=T0, started_at=T0, ready=True, health=fleet_health, inventory=inventory)
    settings = Settings.model_validate({"portal": {"probation": 100}}).portal
    return owned_node(registration, snapshot, outdated_nodes(snapshot), settings)


@pytest.mark.parametrize(
    ("node", "status", "reasons", "can"),
    [
        ({}, "out", ("it lags",), (True, False)),
        ({"intent": Intent.DRAIN, "by_owner": True}, "paused", (), (False, True)),
        ({"intent": Intent.DRAIN}, "paused", (), (False, False)),
        ({"intent": Intent.REMOVE, "by_owner": True}, "leaving", (), (False, False)),
    ],
)
def test_an_owner_sees_why_a_node_is_out_and_may_resume_what_he_paused(
    node: dict[str, Any], status: str, reasons: tuple[str, ...], can: tuple[bool, bool]
) -> None:
    found = page(status=Status.DOWN, **node)
    assert (found["status"], found["reasons"]) == (status, reasons)
    assert (found["can_pause"], found["can_resume"]) == can
    if status == "paused":
        assert found["description"].startswith("You have" if can[1] else "The operator")


def test_a_registration_without_a_node_shows_its_own_reason() -> None:
    for state, open_ in ((State.REMOVED, False), (State.WAITING, True)):
        found = page(replace(MINE, state=state))
        assert (found["status"], found["reasons"], found["facts"]) == (state.value, ("as before",), ())
        assert (found["open"], found["progress"], found["can_pause"]) == (open_, None, False)
    joining = page(replace(MINE, node_id="other"))
    assert (joining["status"], joining["reasons"]) == ("joining", ())


def test_the_way_to_the_full_weight_ends_at_a_hundred_percent() -> None:
    shown = [page(replace(MINE, proven=Seconds(proven)))["progress"] for proven in (0.0, 50.0, 100.0, 300.0)]
    assert shown == [0, 50, 100, 100]
    assert page(replace(MINE, weight=None))["progress"] is None


def test_an_owner_is_told_to_which_release_to_upgrade() -> None:
    versions = {"n": "1.8.5", "own": "1.8.6"}
    snapshot = Snapshot(
        at=T0,
        started_at=T0,
        health=FleetHealth(nodes={name: a_verdict(name) for name in versions}),
        inventory=Inventory(
            nodes=(an_iri("n", ownership=Ownership.THIRD_PARTY), an_iri("own")), index=1, read_at=T0
        ),
        observations={
            name: Observation(
                node_id=name, at=T0, duration=Seconds(0), outcome=Reading(app="IRI", version=version)
            )
            for name, version in versions.items()
        },
    )
    found = owned_node(MINE, snapshot, outdated_nodes(snapshot), Settings().portal)
    assert (found["status"], found["upgrade"][-13:]) == ("up", "to IRI 1.8.6.")
    assert page()["upgrade"] is None


def test_only_known_facts_are_shown() -> None:
    assert [name for name, _ in page()["facts"]] == ["IP address", "Status since"]
