"""How long a difference may last before its node is ejected."""

from __future__ import annotations

import pytest

from nodegate.health.consensus.disputes import RECHECK_DELAY, Dispute, Disputes, Progress
from nodegate.health.consensus.votes import Result
from nodegate.model import Check, Instant, Mismatch, Seconds


@pytest.mark.parametrize(("finalized", "is_confirmed"), [(None, False), (89, False), (90, True)])
def test_being_ahead_excuses_a_fork_only_above_the_finalized_block(
    finalized: int | None, is_confirmed: bool
) -> None:
    progress = Progress(heads={"a": 100, "b": 100, "forked": 104}, finalized=finalized, block_time=Seconds(1))
    mismatch = Mismatch(check=Check.FORK, text="on a minority fork", decided=True)
    dispute = Dispute(mismatch=mismatch, height=90, since=Instant(0), failed_at=Instant(RECHECK_DELAY))
    assert (progress.grace("forked", dispute) <= RECHECK_DELAY) is is_confirmed


def failure(height: int, expected: str, actual: str | None = None, check: Check = Check.FORK) -> Result:
    return Result("n", check, height, Mismatch(check=check, text="differs", decided=True), expected, actual)


def is_ejected_after(rounds: dict[int, list[Result]]) -> bool:
    """`rounds` has the results by time, in seconds."""
    progress = Progress(heads={"n": 200}, block_time=Seconds(1))
    disputes = Disputes()
    for now, results in rounds.items():
        disputes = disputes.after(results, {"n"}, progress, Instant(now))
    return bool(disputes.ejected)


@pytest.mark.parametrize(
    ("recheck", "is_ejected"),
    [
        pytest.param([failure(100, "b", "a")], True, id="nothing has changed"),
        pytest.param([failure(100, "c", "a")], True, id="the node misses a second reorg"),
        pytest.param([failure(100, "c", "b")], False, id="the node follows each reorg late"),
        pytest.param([failure(103, "d", "c")], True, id="the kind shows only new heights"),
        pytest.param([failure(90, "d", "c")], False, id="another reorg after a rewind"),
        pytest.param(
            [Result("n", Check.FORK, 101), failure(103, "d", "c")], False, id="the node has rejoined between"
        ),
    ],
)
def test_a_recheck_confirms_only_the_same_fork(recheck: list[Result], is_ejected: bool) -> None:
    assert is_ejected_after({0: [failure(100, "b", "a")], 3: recheck}) is is_ejected


def test_after_a_reorg_of_the_checked_block_a_short_recheck_of_the_next_one_is_enough() -> None:
    orphan = [failure(100, "a", check=Check.STATE)]
    successor = [failure(100, "b", check=Check.STATE)]
    assert not is_ejected_after({0: orphan, 3: successor})
    assert not is_ejected_after({3: successor, 4: successor})
    assert is_ejected_after({0: orphan, 3: successor, 4: successor})
