"""Short runs of the lab's workloads. They assert only what holds however slow the machine is."""

from __future__ import annotations

import pytest

from consistency.checks import NO_TIME_LIMITS
from consistency.lab.beacon import BeaconWorkload
from consistency.lab.bitcoin import BitcoinWorkload
from consistency.lab.cometbft import CometbftWorkload
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import IriWorkload
from consistency.lab.rebased import RebasedWorkload
from consistency.lab.workload import LabWorkload
from consistency.report import format_summary
from consistency.runner import Options, run_seed
from consistency.targets import Direct


class PatientRebasedWorkload(RebasedWorkload):
    """Without a gateway, a sender finds its transaction only if it has asked the node to wait for it."""

    request_type = "WaitForLocalExecution"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "workload",
    [PatientRebasedWorkload, HornetWorkload, IriWorkload, BeaconWorkload, BitcoinWorkload, CometbftWorkload],
    ids=lambda workload: workload.kind,
)
async def test_clients_that_call_one_node_directly_see_no_violation(workload: type[LabWorkload]) -> None:
    faults = ["late-node", "lag"]
    if workload is BeaconWorkload:
        faults += ["empty-slots", "reorg"]
    options = Options(
        workload=workload, target=Direct, operations=600, duration=3.0, faults=faults, limits=NO_TIME_LIMITS
    )
    result = await run_seed(1, options)
    assert result.passed, format_summary([result])
