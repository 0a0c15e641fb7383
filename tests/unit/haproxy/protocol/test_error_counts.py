from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.protocol.error_counts import ErrorCount, ErrorCounts, with_blameless, with_totals

KEY = (1, "pool_main", "a")
FEW = st.integers(0, 5)


@given(st.lists(st.tuples(FEW, FEW, FEW)))
def test_errors_never_decrease_or_overshoot_and_end_exact(polls: list[tuple[int, int, int]]) -> None:
    counts: ErrorCounts = {}
    errors = blameless = shown = 0
    for new_errors, before_reading, after_reading in [*polls, (0, 0, 0)]:
        errors += new_errors
        blameless += before_reading + after_reading
        counts = with_blameless(counts, {KEY: before_reading + after_reading})
        counts = with_totals(counts, {KEY: errors + blameless - after_reading})
        assert shown <= counts[KEY].errors <= errors
        shown = counts[KEY].errors
    assert shown == errors


def test_a_replaced_server_starts_again_and_a_deleted_one_is_forgotten() -> None:
    counts = {KEY: ErrorCount(total=50, errors=10)}
    assert with_totals(with_blameless(counts, {KEY: 2}), {KEY: 3}) == {KEY: ErrorCount(total=3, errors=1)}
    assert with_totals(counts, {}) == {}
