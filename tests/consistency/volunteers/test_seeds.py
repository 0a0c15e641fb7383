"""A real gateway with a lying volunteer, for fixed seeds. Each seed has the bounds of the checker's command."""

from __future__ import annotations

import pytest

from consistency.volunteers.plan import draw_plan
from consistency.volunteers.report import format_verdict
from consistency.volunteers.runner import Options, run_plans

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(600)]

SEEDS = (("evm", 2), ("evm", 4), ("rebased", 3), ("rebased", 7), ("hornet", 1), ("iri", 4), ("iri", 5))


def test_a_liar_deceives_only_its_own_clients_and_gets_no_honest_node_ejected() -> None:
    plans = [draw_plan(kind, seed) for kind, seed in SEEDS]
    verdicts = [each.result() for each in run_plans(plans, Options(operations=800, duration=12.0), jobs=2)]
    for verdict in verdicts:
        assert list(verdict.failures()) == [], format_verdict(verdict, examples=3)
    assert any(verdict.deceived for verdict in verdicts)
