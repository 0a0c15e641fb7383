"""How long a fork may last before its node is ejected."""

from __future__ import annotations

import pytest

from nodegate.common.model import Check, Instant, Mismatch, Seconds
from nodegate.core.health.consensus.disputes import RECHECK_DELAY, Dispute, Progress


@pytest.mark.parametrize(("finalized", "is_confirmed"), [(None, False), (89, False), (90, True)])
def test_being_ahead_excuses_a_fork_only_above_the_finalized_block(
    finalized: int | None, is_confirmed: bool
) -> None:
    progress = Progress(heads={"a": 100, "b": 100, "forked": 104}, finalized=finalized, block_time=Seconds(1))
    mismatch = Mismatch(check=Check.FORK, text="on a minority fork", decided=True)
    dispute = Dispute(mismatch=mismatch, height=90, since=Instant(0), failed_at=Instant(RECHECK_DELAY))
    assert (progress.grace("forked", dispute) <= RECHECK_DELAY) is is_confirmed
