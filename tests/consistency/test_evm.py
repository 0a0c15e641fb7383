"""Short runs of the EVM workload. They assert only what holds however slow the machine is."""

from __future__ import annotations

import pytest

from consistency.checks import NO_TIME_LIMITS
from consistency.evm.workload import EvmWorkload
from consistency.report import format_summary
from consistency.runner import Options, run_seed
from consistency.targets import Direct

CHAIN_FAULTS = ("fast-blocks", "null-rounds", "preconfirmations", "system-logs", "reorg", "short-fork", "lag")


@pytest.mark.parametrize(
    "faults",
    [
        (*CHAIN_FAULTS, "rewind", "stalled-node", "dying-node"),
        (*CHAIN_FAULTS, "silent-pruning"),
        (*CHAIN_FAULTS, "latest-state-only"),
    ],
    ids=lambda faults: faults[-1],
)
async def test_clients_that_call_one_node_directly_see_no_violation(faults: tuple[str, ...]) -> None:
    options = Options(
        workload=EvmWorkload,
        target=Direct,
        operations=2000,
        duration=2.0,
        faults=faults,
        limits=NO_TIME_LIMITS,
    )
    result = await run_seed(1, options)
    assert not result.violations, format_summary([result])
    assert result.operations > result.errors.total()
