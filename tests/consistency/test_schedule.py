"""The faults that seeds choose."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import combinations, pairwise

from consistency.evm.workload import EvmWorkload
from consistency.runner import Result
from consistency.schedule import choose, draw
from consistency.workload import Run

FAULTS = EvmWorkload(Run(seed=1, operations=1, duration=1)).faults()
SEEDS = range(1, 101)


def test_a_hundred_seeds_combine_all_pairs_of_faults_of_correct_nodes() -> None:
    chosen = [choose(FAULTS, seed) for seed in SEEDS]
    for first, second in combinations(
        [fault for fault in FAULTS if not fault.wrong_data and not fault.is_optional], 2
    ):
        excluded = first.name in second.excludes or second.name in first.excludes
        assert any(first in faults and second in faults for faults in chosen) != excluded, (first, second)


def test_the_faults_with_wrong_data_take_turns() -> None:
    wrong = [[fault.name for fault in choose(FAULTS, seed) if fault.wrong_data] for seed in SEEDS]
    assert max(map(len, wrong)) == 1
    assert {name for names in wrong for name in names} == {fault.name for fault in FAULTS if fault.wrong_data}


def test_a_seed_fixes_its_episodes_and_those_of_one_fault_do_not_overlap() -> None:
    episodes = draw(FAULTS, 7, duration=30)
    assert episodes == draw(FAULTS, 7, duration=30) != draw(FAULTS, 8, duration=30)
    lags = [episode for episode in episodes if episode.fault.name == "lag"]
    assert len(lags) > 1
    assert all(first.start + first.seconds < second.start for first, second in pairwise(lags))


def test_the_frequency_multiplies_only_the_recurring_faults_that_take_no_time() -> None:
    faults = [
        replace(FAULTS[0], name="reorg", seconds=(0.0, 0.0), episodes=2),
        replace(FAULTS[0], name="rewind", seconds=(0.0, 0.0), episodes=1),
        replace(FAULTS[0], name="lag", seconds=(1.0, 2.0), episodes=2),
    ]
    counts = Counter(episode.fault.name for episode in draw(faults, 7, duration=30, frequency=4))
    assert counts == {"reorg": 8, "rewind": 1, "lag": 2}


def test_a_run_with_too_many_errors_fails_without_a_violation() -> None:
    def result(errors: int) -> Result:
        counts = Counter(refused=errors)
        return Result(
            seed=1, schedule=(), operations=100, cache_hits=0, errors=counts, ejections=(), violations=()
        )

    assert result(5).passed
    assert not result(6).passed
