"""The bounds of the consistency suite can fail."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from consistency.bounds import ONE_GATEWAY, THREE_GATEWAYS, Bounds, exceeded
from consistency.history import Exemption, Guarantee, Harm, Violation
from consistency.runner import Result

pytestmark = pytest.mark.parametrize("bounds", [ONE_GATEWAY, THREE_GATEWAYS], ids=["one", "three"])

CLEAN = Result(
    seed=1, schedule=(), operations=10**6, cache_hits=0, errors=Counter(), ejections=(), violations=()
)


def test_one_violation_in_a_million_calls_exceeds_them(bounds: Bounds) -> None:
    assert exceeded([CLEAN], bounds) == []
    for guarantee in Guarantee:
        planted = replace(CLEAN, violations=[Violation(guarantee, "planted", ())])
        assert exceeded([CLEAN, planted], bounds) == [guarantee]


def test_every_harm_and_every_exemption_has_a_bound(bounds: Bounds) -> None:
    harms = [Violation(harm, "planted", ()) for harm in Harm] * 500
    planted = replace(CLEAN, harms=harms, exempt=Counter(dict.fromkeys(Exemption, 50)))
    assert exceeded([planted], bounds) == [*Harm, *Exemption]
