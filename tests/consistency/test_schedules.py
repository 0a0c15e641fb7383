"""A real gateway under the fault schedules of fixed seeds. It takes three minutes, and should have two cores to itself."""

from __future__ import annotations

import math
from collections.abc import Sequence

import pytest

from consistency.checks import Limits
from consistency.evm.workload import EvmWorkload
from consistency.history import Guarantee, Harm
from consistency.lab.beacon import BeaconWorkload
from consistency.lab.bitcoin import BitcoinWorkload
from consistency.lab.cometbft import CometbftWorkload
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import IriWorkload
from consistency.lab.rebased import RebasedWorkload
from consistency.report import (
    ERRORS,
    EXEMPT,
    OPERATIONS,
    count_findings,
    format_counterexamples,
    format_seed,
    format_summary,
)
from consistency.runner import Options, Result, run_seeds
from consistency.targets import Nodegate
from consistency.workload import Workload

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(1200)]

MAX_PER_10_000: dict[str, float | None] = {
    Guarantee.VALID: 0,
    # The checker also counts the races under "Limitations" in docs/concepts/consistency.md, which rare timing can hit.
    Guarantee.MONOTONIC: 1,
    Guarantee.SHARED: 1,
    Guarantee.READ_YOUR_WRITES: 0,
    # Likewise a failed check before the first late node is known (consistency.md). It affects several calls at once.
    Guarantee.COMPLETE: 2,
    Guarantee.CONTAINED: 0,
    Guarantee.EJECTION: 0,
    Harm.WRONG_TO_OWN: None,
    Harm.WRONG_TO_OTHERS: None,
    Harm.AVOIDABLE_ERROR: None,
    Harm.LOST_WITH_RELAY: None,
    Harm.LOST_WITH_GATEWAY: 0,
    ERRORS: 400,
    EXEMPT: None,
}
"""The bound of each row, per 10,000 operations of all seeds. A row with None is only printed."""

MAX_ERROR_SHARE_OF_A_SEED = 0.2
"""So that the total cannot hide one kind of node, or one schedule, that fails."""

EVM_SEEDS = (1, 2, 5, 7, 6, 9, 18, 24)
"""The last four have wrong data: a gap in old logs, wrong state, a lost log index, and a fork."""

SEEDS_BY_WORKLOAD = {
    RebasedWorkload: 108,
    HornetWorkload: 109,
    IriWorkload: 110,
    BeaconWorkload: 111,
    BitcoinWorkload: 112,
    CometbftWorkload: 113,
}

LIMITS = Limits(ejection=math.inf)
"""The time until an ejection depends on the machine. `evm/test_rounds.py` asserts it in virtual time."""

JOBS = 2


def run_schedules(evm_seeds: Sequence[int], workloads: Sequence[type[Workload]]) -> list[Result]:
    evm = Options(workload=EvmWorkload, target=Nodegate, operations=4000, duration=28.0, limits=LIMITS)
    cases = [(seed, evm) for seed in evm_seeds]
    for workload in workloads:
        faults = ["late-node", "lag"]
        if workload is BeaconWorkload:
            faults += ["empty-slots", "reorg"]
        options = Options(
            workload=workload, target=Nodegate, operations=1500, duration=10.0, faults=faults, limits=LIMITS
        )
        cases.append((SEEDS_BY_WORKLOAD[workload], options))
    return list(run_seeds(cases, JOBS))


@pytest.fixture(scope="module")
def results() -> Sequence[Result]:
    return run_schedules(EVM_SEEDS, list(SEEDS_BY_WORKLOAD))


def test_every_count_is_within_its_bound(
    results: Sequence[Result], capsys: pytest.CaptureFixture[str]
) -> None:
    check_bounds(results, capsys)


def test_no_seed_passes_by_refusing_calls(results: Sequence[Result]) -> None:
    check_error_shares(results)


def test_a_short_run_is_within_the_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    """CI runs only this one."""
    results = run_schedules((1, 9), (RebasedWorkload, HornetWorkload))
    check_bounds(results, capsys)
    check_error_shares(results)


def check_bounds(results: Sequence[Result], capsys: pytest.CaptureFixture[str]) -> None:
    counts = count_findings(results)
    operations = counts.pop(OPERATIONS)
    lines = ["", *map(format_seed, results), f"{OPERATIONS:<50}{operations:>8,}"]
    exceeded = []
    for row, count in counts.items():
        rate = MAX_PER_10_000[row]
        bound = "not asserted"
        if rate is not None:
            allowed = math.floor(rate * operations / 10_000)
            bound = f"at most {allowed:,}"
            if count > allowed:
                exceeded.append(row)
        lines.append(f"{row:<50}{count:>8,}  {bound}")
    lines += [format_counterexamples(result) for result in results if result.violations]
    with capsys.disabled():
        print("\n".join(lines))
    assert not exceeded, format_summary(results, examples=2)


def check_error_shares(results: Sequence[Result]) -> None:
    for result in results:
        assert result.errors.total() <= MAX_ERROR_SHARE_OF_A_SEED * result.operations, format_summary(
            [result]
        )


def test_the_schedules_reach_the_caches_and_the_comparison_of_nodes(results: Sequence[Result]) -> None:
    assert any(result.cache_hits for result in results)
    assert any(ejection.for_wrong_data for result in results for ejection in result.ejections)
