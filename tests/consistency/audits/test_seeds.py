"""A real gateway with a liar in disguise, and honest volunteers of other software, for fixed seeds."""

from __future__ import annotations

from dataclasses import replace

import pytest

from consistency.audits.disguises import Disguise
from consistency.audits.runner import KINDS, run_plan
from consistency.audits.verdict import DEPRIORITISED, REFUSED, SERVING, SUSPENDED, Verdict, draw_plan
from consistency.volunteers.runner import Options, run_plans


def test_the_seeds_cover_every_disguise_forgery_search_and_software() -> None:
    kind = KINDS["evm"]
    plans = [draw_plan("evm", kind, seed) for seed in range(1, 31)]
    assert {each.disguise for each in plans} == set(Disguise)
    assert {each.forgery for each in plans} == set(kind.forgeries)
    assert {search for each in plans for search in each.searches.values()} == set(kind.searches)
    assert {each.software["own-1"] for each in plans} == set(kind.honest_software)


@pytest.mark.parametrize(
    ("liar", "lies", "punished", "fails"),
    [
        (SUSPENDED, 2000, [], False),
        (DEPRIORITISED, 2001, [], True),
        (SERVING, 10, [], True),
        (REFUSED, 200, [], False),
        (SUSPENDED, 10, ["honest-1: suspended"], True),
    ],
)
def test_a_seed_fails_with_a_late_catch_or_an_honest_node_punished(
    liar: str, lies: int, punished: list[str], fails: bool
) -> None:
    plan = draw_plan("evm", KINDS["evm"], 1)
    verdict = Verdict(
        plan=plan, liar=liar, lies=lies, punished=punished, calls=0, honest_calls=0, audits=0, outcomes={}
    )
    assert any(verdict.failures()) == fails


@pytest.mark.scenario
@pytest.mark.timeout(600)
def test_liars_in_disguise_are_caught_and_no_honest_node_is_punished() -> None:
    cases = (("evm", 9, Disguise.NO_PLACE), ("rebased", 2, Disguise.FUTURE))
    plans = [
        replace(draw_plan(kind, KINDS[kind], seed), disguise=each, frequency=1.0)
        for kind, seed, each in cases
    ]
    for future in run_plans(plans, Options(), 2, run_plan):
        verdict = future.result()
        assert not any(verdict.failures()), str(verdict)
