"""Short runs of the IOTA and beacon workloads. They assert only what holds however slow the machine is."""

from __future__ import annotations

import pytest

from consistency.checks import NO_TIME_LIMITS
from consistency.history import Guarantee
from consistency.lab.beacon import BeaconWorkload
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import IriWorkload
from consistency.lab.rebased import RebasedWorkload
from consistency.lab.workload import LabWorkload
from consistency.report import format_summary
from consistency.runner import Options, Result, run_seed
from consistency.targets import Direct, Nodegate, Target

each_kind = pytest.mark.parametrize(
    "workload",
    [RebasedWorkload, HornetWorkload, IriWorkload, BeaconWorkload],
    ids=lambda workload: workload.kind,
)


async def short_run(workload: type[LabWorkload], target: type[Target]) -> Result:
    faults = ["late-node", "lag"]
    if workload is BeaconWorkload:
        faults += ["empty-slots", "reorg"]
    options = Options(
        workload=workload, target=target, operations=600, duration=3.0, faults=faults, limits=NO_TIME_LIMITS
    )
    result = await run_seed(1, options)
    assert result.operations > result.errors.total()
    return result


@each_kind
async def test_clients_that_call_one_node_directly_see_no_violation(workload: type[LabWorkload]) -> None:
    result = await short_run(workload, Direct)
    assert not result.violations, format_summary([result])


@each_kind
async def test_every_result_through_the_gateway_is_valid(workload: type[LabWorkload]) -> None:
    """The other guarantees end when a node counts as failed, which a slow machine can cause."""
    result = await short_run(workload, Nodegate)
    assert Guarantee.VALID not in {each.guarantee for each in result.violations}, format_summary([result])
