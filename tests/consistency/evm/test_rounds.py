"""Ejection needs proof, for the comparison of nodes in virtual time."""

from __future__ import annotations

import math

import pytest

from consistency.checks import Limits
from consistency.evm.rounds import check_rounds


@pytest.mark.parametrize("index", range(24))
def test_only_wrong_nodes_are_ejected_and_within_ten_seconds(seed: int, index: int) -> None:
    assert check_rounds(seed + index) == []


@pytest.mark.sampled
@pytest.mark.parametrize("index", range(8))
def test_a_reorg_every_second_ejects_no_correct_node(seed: int, index: int) -> None:
    assert check_rounds(seed + index, frequency=4, limits=Limits(ejection=math.inf)) == []


def test_a_late_ejection_is_reported() -> None:
    with_long_fork = 24
    (violation,) = check_rounds(with_long_fork, limits=Limits(ejection=1.0))
    assert violation.rule == "wrong node stayed in service"
