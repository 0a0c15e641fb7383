"""Real gateways under the fault schedules of fixed seeds. That takes about 26 minutes, and needs two idle cores."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

import pytest

from consistency.bounds import (
    DISTANT_NODES,
    LAST_GOOD_NODE,
    ONE_GATEWAY,
    THREE_GATEWAYS,
    Bounds,
    exceeded,
    format_bounds,
)
from consistency.checks import Limits
from consistency.cluster import Cluster, RollingUpgrade
from consistency.evm.workload import EvmWorkload
from consistency.lab.beacon import BeaconWorkload
from consistency.lab.bitcoin import BitcoinWorkload
from consistency.lab.cometbft import CometbftWorkload
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import IriWorkload
from consistency.lab.rebased import RebasedWorkload
from consistency.lab.rebased_epochs import EpochWorkload
from consistency.lab.rebased_grpc import GrpcWorkload
from consistency.lab.rebased_indexers import IndexerWorkload, MixedWorkload
from consistency.report import (
    format_seed,
    format_summary,
)
from consistency.runner import Options, Result, run_seeds
from consistency.targets import Nodegate
from consistency.workload import Workload
from support import links

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(1200)]

MAX_ERROR_SHARE_OF_A_SEED = 0.2
"""So that the total cannot hide one kind of node, or one schedule, that fails."""

EVM_SEEDS = (1, 2, 5, 7, 6, 9, 18, 24)
"""The last four have wrong data: a gap in old logs, wrong state, a lost log index, and a fork."""

CLUSTER_SEEDS = range(1, 11)
UPGRADE_SEEDS = (1, 2)
DISTANT_SEEDS = range(1, 11)
LOSS_SEEDS = range(1, 11)
LOSSES = ("last-node-dies", "last-node-drained", "last-node-restarts")

SEEDS_BY_WORKLOAD = {
    RebasedWorkload: 108,
    HornetWorkload: 109,
    IriWorkload: 110,
    BeaconWorkload: 111,
    BitcoinWorkload: 112,
    CometbftWorkload: 113,
    EpochWorkload: 114,
    GrpcWorkload: 115,
    IndexerWorkload: 116,
    MixedWorkload: 117,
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
    check_bounds(results, ONE_GATEWAY, capsys)


def test_no_seed_passes_by_refusing_calls(results: Sequence[Result]) -> None:
    check_error_shares(results)


def test_a_short_run_is_within_the_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    """CI runs only this one."""
    results = run_schedules((1, 9), (RebasedWorkload, HornetWorkload))
    check_bounds(results, ONE_GATEWAY, capsys)
    check_error_shares(results)


def test_three_gateways_are_within_the_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    options = Options(workload=EvmWorkload, target=Cluster, operations=4000, limits=LIMITS)
    results = list(run_seeds([(seed, options) for seed in CLUSTER_SEEDS], jobs=1))
    check_bounds(results, THREE_GATEWAYS, capsys)
    check_error_shares(results)


def test_no_judged_node_serves_when_the_last_good_one_is_lost(capsys: pytest.CaptureFixture[str]) -> None:
    options = Options(workload=EvmWorkload, target=Nodegate, operations=4000, duration=36.0, limits=LIMITS)
    cases = [(seed, replace(options, faults=[LOSSES[seed % len(LOSSES)]])) for seed in LOSS_SEEDS]
    results = list(run_seeds(cases, JOBS))
    check_bounds(results, LAST_GOOD_NODE, capsys)
    for result in results:
        assert any(each.for_lag or each.for_wrong_data for each in result.ejections), format_seed(result)


@pytest.mark.parametrize("workload", [EvmWorkload, RebasedWorkload])
def test_distant_nodes_are_within_the_bounds(
    workload: type[Workload], capsys: pytest.CaptureFixture[str]
) -> None:
    if why := links.missing():
        pytest.skip(why)
    options = Options(workload=workload, target=Nodegate, operations=2000, is_distant=True, limits=LIMITS)
    results = list(run_seeds([(seed, options) for seed in DISTANT_SEEDS], JOBS))
    check_bounds(results, DISTANT_NODES, capsys)
    check_error_shares(results)


def test_a_rolling_upgrade_from_the_last_release_is_within_the_bounds(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = Options(workload=EvmWorkload, target=RollingUpgrade, operations=4000, limits=LIMITS)
    results = list(run_seeds([(seed, options) for seed in UPGRADE_SEEDS], jobs=1))
    check_bounds(results, THREE_GATEWAYS, capsys)
    check_error_shares(results)


def check_bounds(results: Sequence[Result], bounds: Bounds, capsys: pytest.CaptureFixture[str]) -> None:
    with capsys.disabled():
        print("", *map(format_seed, results), format_bounds(results, bounds), sep="\n")
    assert exceeded(results, bounds) == [], format_summary(results, examples=2)


def check_error_shares(results: Sequence[Result]) -> None:
    for result in results:
        assert result.errors.total() <= MAX_ERROR_SHARE_OF_A_SEED * result.operations, format_summary(
            [result]
        )


def test_the_schedules_reach_the_caches_and_the_comparison_of_nodes(results: Sequence[Result]) -> None:
    assert any(result.cache_hits for result in results)
    assert any(ejection.for_wrong_data for result in results for ejection in result.ejections)
