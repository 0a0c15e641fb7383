from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from math import inf
from typing import Any

import pytest

from nodegate.daemon.pools import max_probe_interval, observation_ages, seen_pools
from nodegate.model import (
    DeprioritisedReason,
    FleetHealth,
    Instant,
    Inventory,
    PoolView,
    Provider,
    Standing,
)
from nodegate.settings.sections import Settings
from support.daemon.daemon_double import T0, a_verdict, an_iri
from support.daemon.planning import facts_of


@pytest.mark.parametrize(
    ("fields", "level"),
    [
        ({}, False),
        ({"deprioritised": DeprioritisedReason.SLOW}, True),
        ({"rests_until": Instant(T0 + 900)}, True),
    ],
)
def test_a_pool_is_level_when_all_nodes_that_serve_have_its_height(
    fields: dict[str, Any], level: bool
) -> None:
    verdicts = {"a": a_verdict("a", height=100), "b": a_verdict("b", height=90, **fields)}
    fleet_health = FleetHealth(nodes=verdicts, pools={"main": PoolView(pool="main", height=100)})
    assert seen_pools(facts_of([an_iri("a"), an_iri("b")], health=fleet_health))["main"].level is level


@pytest.mark.parametrize(
    ("provider", "standing", "paid"),
    [
        (Provider(requests_per_day=1000), Standing.SERVES, True),
        (Provider(price=Decimal(40)), Standing.SERVES, True),
        (Provider(price=Decimal(40)), Standing.STANDBY, False),
        (Provider(max_batch=10), Standing.SERVES, False),
        (None, Standing.SERVES, False),
    ],
)
def test_a_pool_is_paid_while_calls_go_to_a_provider_that_counts_them(
    provider: Provider | None, standing: Standing, paid: bool
) -> None:
    verdicts = {"a": a_verdict("a"), "b": a_verdict("b", standing=standing)}
    nodes = [an_iri("a"), replace(an_iri("b"), provider=provider)]
    assert seen_pools(facts_of(nodes, health=FleetHealth(nodes=verdicts)))["main"].paid is paid


def test_observations_stay_valid_during_a_cooldown_and_longer_for_providers() -> None:
    nodes = (an_iri("own"), an_iri("asked"), replace(an_iri("paid"), provider=Provider(price=Decimal(40))))
    ages = observation_ages(Inventory(nodes=nodes, index=1, read_at=T0), {"own"}, Settings())
    assert ages == {"own": inf, "paid": 180.0}


@pytest.mark.parametrize(
    ("settings", "longest"),
    [({}, 15.0), ({"health": {"max_age": 20.0}}, 5.0), ({"probe": {"interval": 2.0}}, 0.0)],
)
def test_a_large_fleet_is_probed_less_often_unless_the_interval_is_set(
    settings: dict[str, Any], longest: float
) -> None:
    assert max_probe_interval(Settings.model_validate(settings)) == longest
