"""A short run on real anvil nodes. It asserts only what holds however slow the machine is."""

from __future__ import annotations

from collections.abc import Sequence

from consistency.checks import NO_TIME_LIMITS
from consistency.history import Guarantee, Operation
from consistency.real.workload import AnvilWorkload
from consistency.report import format_summary
from consistency.runner import Options, run_seed
from consistency.targets import Nodegate
from support.nodes.anvil import needs_anvil


class WithoutState(AnvilWorkload):
    """Nothing promises that anvil changes its state and its head in one step, so state reads are not judged."""

    def history(self) -> Sequence[Operation]:
        return [operation for operation in super().history() if not operation.is_state]


@needs_anvil
async def test_blocks_receipts_and_logs_through_the_gateway_are_those_of_a_real_node() -> None:
    options = Options(
        workload=WithoutState,
        target=Nodegate,
        operations=1500,
        duration=6.0,
        faults=["lag"],
        limits=NO_TIME_LIMITS,
    )
    result = await run_seed(1, options)
    assert Guarantee.VALID not in {each.guarantee for each in result.violations}, format_summary([result])
    assert not result.has_too_many_errors, format_summary([result])
