from __future__ import annotations

from itertools import count

from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.subscriptions.splice import MAX_LAG_SECONDS, SETTLE_SECONDS, Splice

TICKS_PER_SECOND = 10


@given(
    pauses=st.lists(st.sampled_from([0, 0, 1, 7, 30, 120]), min_size=1, max_size=80),
    lag=st.integers(-45, 200),
    start=st.integers(0, 300),
)
def test_each_event_comes_once_and_in_order_whether_the_next_node_is_behind_or_ahead(
    pauses: list[int], lag: int, start: int
) -> None:
    ticks = [50 + sum(pauses[: number + 1]) for number in range(len(pauses))]
    splice: Splice[str, int] = Splice()
    delivered: list[int] = []
    has_moved = False
    for tick in count():
        now = tick / TICKS_PER_SECOND
        if tick == start:
            splice.begin(now)
        for number, at in enumerate(ticks):
            if at + lag * has_moved == tick and splice.admits("feed", b"%d" % number, now):
                delivered.append(number)
        if tick < start or has_moved:
            if has_moved and tick > ticks[-1] + 200:
                break
            continue
        for number, at in enumerate(ticks):
            if at + lag == tick:
                splice.hold("feed", b"%d" % number, number)
        if splice.overlaps("feed") or splice.is_settled((tick - start) / TICKS_PER_SECOND):
            delivered += splice.finish(now)
            has_moved = True
    assert delivered == list(range(len(ticks)))


def test_two_nodes_that_send_different_events_never_settle() -> None:
    splice: Splice[str, str] = Splice()
    splice.begin(0)
    splice.admits("feed", b"1", 1)
    splice.hold("feed", b"9", "9")
    assert not splice.is_settled(100 * SETTLE_SECONDS)


def test_an_unordered_stream_loses_nothing_that_only_the_next_node_has() -> None:
    splice: Splice[str, str] = Splice(is_ordered=lambda _: False)
    splice.begin(0)
    for name in "ba":
        splice.admits("feed", name.encode(), 1)
    for name in "cad":
        splice.hold("feed", name.encode(), name)
    assert splice.is_settled(SETTLE_SECONDS)
    assert splice.finish(5) == ["c", "d"]
    assert not splice.admits("feed", b"b", 6)


def test_equal_content_is_a_new_event_once_the_next_node_cannot_be_behind_any_more() -> None:
    splice: Splice[str, str] = Splice()
    assert splice.admits("feed", b"on", 0)
    assert splice.admits("feed", b"on", 1)
    splice.begin(2)
    assert splice.finish(7) == []
    assert splice.admits("feed", b"on", 7 + MAX_LAG_SECONDS)
