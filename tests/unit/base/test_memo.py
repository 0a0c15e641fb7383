from __future__ import annotations

from functools import partial

from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.memo import REMEMBERED_CALLS, Memo, fleet_cache, trim_fleet_caches


def scaled(numbers: list[int], *, factor: int = 1) -> list[int]:
    return [factor * number for number in numbers]


@given(st.lists(st.tuples(st.lists(st.integers(0, 1), max_size=2), st.integers(1, 2)), min_size=5))
def test_a_memoised_function_returns_what_the_plain_one_does(calls: list[tuple[list[int], int]]) -> None:
    reusing = partial(Memo().call, scaled)
    for numbers, factor in calls:
        assert reusing(numbers, factor=factor) == scaled(numbers, factor=factor)


def test_only_the_results_that_were_used_last_are_kept() -> None:
    reusing = partial(Memo().call, scaled)
    first = reusing([-1])
    others = [reusing([number]) for number in range(REMEMBERED_CALLS - 1)]
    assert reusing([-1]) is first
    reusing([-2])
    assert reusing([-1]) is first
    assert reusing([0]) is not others[0]


def test_a_fleet_cache_is_emptied_once_it_is_far_larger_than_the_fleet() -> None:
    cached = fleet_cache(lambda _: object())
    first, *_ = map(cached, range(2000))
    trim_fleet_caches(servers=2000)
    assert cached(0) is first
    trim_fleet_caches(servers=10)
    assert cached(0) is not first


def test_a_slowly_filling_cache_is_emptied_with_one_that_overflows() -> None:
    per_node, per_server = (fleet_cache(lambda number: [number]) for _ in range(2))
    first = per_node(0)
    for number in range(2000):
        per_server(number)
    trim_fleet_caches(servers=10)
    assert per_node(0) is not first
