"""A short run of the checker against a real gateway."""

from __future__ import annotations

import pytest

from consistency.checks import NO_TIME_LIMITS
from consistency.evm.workload import EvmWorkload
from consistency.history import Guarantee
from consistency.report import format_summary
from consistency.runner import Options, run_seed
from consistency.targets import Nodegate
from consistency.workload import Run

pytestmark = pytest.mark.scenario

NEED_TIMELY_PROBES = {Guarantee.READ_YOUR_WRITES, Guarantee.EJECTION}
"""On an overloaded machine, probes time out, and clients move to a node that lacks their transaction."""


def nodes_in_lockstep(run: Run) -> EvmWorkload:
    """No node is behind, so the results do not depend on how soon the gateway notices that."""
    workload = EvmWorkload(run)
    workload.network.is_in_lockstep = True
    return workload


async def test_caches_and_subscriptions_follow_a_chain_with_reorgs_as_one_node_does() -> None:
    options = Options(
        workload=nodes_in_lockstep,
        target=Nodegate,
        operations=3000,
        duration=10.0,
        faults=("reorg", "null-rounds", "preconfirmations"),
        limits=NO_TIME_LIMITS,
    )
    result = await run_seed(1, options)
    violations = [each for each in result.violations if each.guarantee not in NEED_TIMELY_PROBES]
    assert not violations, format_summary([result])
    assert result.operations > result.errors.total()
