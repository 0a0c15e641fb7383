"""A fleet for health tests: record what each probe saw, then read the nodes' health."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Any

import pytest

from nodegate.health.evaluation import evaluate_health
from nodegate.model import (
    Criteria,
    Failure,
    FailureKind,
    FleetHealth,
    Instant,
    Intent,
    Node,
    NodeHealth,
    Observation,
    Reading,
    Seconds,
    Status,
)
from nodegate.settings.sections import HealthSettings, Settings
from support.daemon.planning import facts_of

REFUSED = Failure(kind=FailureKind.REFUSED, text="connection refused")


class Fleet:
    """One pool of nodes a, b, c, …; `see` is one probe each, all at the same time, followed by an evaluation."""

    def __init__(self, size: int, criteria: Criteria, settings: Settings) -> None:
        self.nodes = {
            name: Node(id=name, url=f"http://192.0.2.{number}:14265", kind="iri")
            for number, name in enumerate("abcdefghij"[:size], start=1)
        }
        self.criteria = criteria
        self.settings = settings
        self.observations: dict[str, Observation] = {}
        self.health = FleetHealth()
        self.resting: set[str] = set()
        self.clock_error = 0.0

    def observe(
        self, name: str, at: float, outcome: Reading | Failure | int, *, latency: float = 0.01
    ) -> None:
        """One probe of one node; an int is the height of an otherwise healthy reading."""
        reading = Reading(height=outcome) if isinstance(outcome, int) else outcome
        self.observations[name] = Observation(
            node_id=name,
            at=Instant(at),
            duration=Seconds(0.02),
            outcome=reading,
            latency=Seconds(latency),
            address=f"192.0.2.{ord(name) - 96}",
        )

    def evaluate(self, now: float) -> FleetHealth:
        """One evaluation, without the overrides (`test_overrides`)."""
        facts = facts_of(
            self.nodes.values(),
            now=Instant(now),
            clock_error=self.clock_error,
            health=self.health,
            observations=self.observations,
            criteria={"main": self.criteria},
            settings=self.settings,
            ages=dict.fromkeys(self.resting, Seconds(inf)),
            chains={pool: view.chain for pool, view in self.health.pools.items() if view.chain is not None},
        )
        self.health = evaluate_health(facts).health
        return self.health

    def see(self, at: float, **outcomes: Reading | Failure | int) -> FleetHealth:
        for name, outcome in outcomes.items():
            self.observe(name, at, outcome)
        return self.evaluate(at)

    def intend(self, name: str, intent: Intent) -> None:
        self.nodes[name] = replace(self.nodes[name], intent=intent)

    def __getitem__(self, name: str) -> NodeHealth:
        return self.health.nodes[name]

    def statuses(self) -> str:
        """`up up down` in the order of the nodes."""
        return " ".join(self[name].status for name in self.nodes)

    @property
    def height(self) -> int | None:
        return self.health.pools["main"].height

    @property
    def serving(self) -> set[str]:
        return {name for name in self.nodes if self[name].status in {Status.UP, Status.DEGRADED}}


@pytest.fixture(scope="session")
def fleet() -> Callable[..., Fleet]:
    """Builds a fleet: `fleet(3)`, `fleet(3, max_lag=1, fall=1)`."""

    def build(size: int, *, rise: int = 2, fall: int = 3, max_age: float = 60.0, **criteria: Any) -> Fleet:
        settings = Settings(health=HealthSettings(rise=rise, fall=fall, max_age=max_age))
        return Fleet(size, Criteria(**criteria), settings)

    return build


@pytest.fixture(scope="session")
def refused() -> Failure:
    return REFUSED
