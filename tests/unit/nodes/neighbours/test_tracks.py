from __future__ import annotations

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model import Instant, Seconds
from nodegate.nodes.neighbours.tracks import (
    BARS,
    MAX_SAMPLES,
    State,
    Track,
    cut_off,
    observed,
    removable,
    sparkline,
    turned,
)
from nodegate.nodes.neighbours.values import Neighbour

GRACE = Seconds(60.0)
MAX_GAP = Seconds(30.0)
Tracks = tuple[Track, ...]


def neighbour(name: str, new: int | None, **more: int) -> Neighbour:
    return Neighbour(
        uri=f"tcp://{name}:15600",
        name=name,
        address="",
        connected=True,
        relation="",
        counters={**({} if new is None else {"new": new}), **more},
    )


def after(*readings: tuple[float, dict[str, int]], start: Tracks = ()) -> Tracks:
    tracks = start
    for at, counts in readings:
        found = tuple(neighbour(name, new) for name, new in counts.items())
        tracks = observed(tracks, found, Instant(at), max_gap=MAX_GAP, grace=GRACE)
    return tracks


def states(tracks: Tracks) -> dict[str, State]:
    return {row.neighbour.name: row.state for row in tracks}


def doomed(tracks: Tracks, keep: int = 0) -> list[str]:
    found = removable(tracks, grace=GRACE, keep=keep)
    return [row.neighbour.name for row in found]


def test_a_first_reading_has_no_rates_and_counts_as_live() -> None:
    (row,) = after((0, {"a": 5}))
    assert (row.state, row.quiet, dict(row.per_minute), row.news) == (State.LIVE, 0, {}, ())


def test_rates_are_per_minute_over_the_last_minute() -> None:
    readings = [
        (at, {"a": int(at) * 2 if at <= 100 else 200 + int(at - 100) * 4}) for at in range(0, 201, 10)
    ]
    (row,) = after(*readings)
    assert row.per_minute == {"new": 240.0}
    assert row.news[-1] == 40
    assert row.news[0] == 20


def test_slow_looks_still_give_rates() -> None:
    tracks: Tracks = ()
    for at, new in ((0.0, 0), (300.0, 50)):
        tracks = observed(tracks, (neighbour("a", new),), Instant(at), max_gap=Seconds(900), grace=GRACE)
    assert tracks[0].per_minute == {"new": 10.0}


def test_a_neighbour_with_no_new_transactions_for_the_grace_period_is_dead_and_removable() -> None:
    readings = [(at, {"a": at, "b": 7}) for at in range(0, 60, 10)]
    tracks = after(*readings)
    assert states(tracks) == {"a": State.LIVE, "b": State.QUIET}
    assert doomed(tracks) == []
    tracks = after((60, {"a": 60, "b": 7}), start=tracks)
    assert states(tracks) == {"a": State.LIVE, "b": State.DEAD}
    assert doomed(tracks) == ["b"]


def test_one_new_transaction_brings_a_neighbour_back_to_life() -> None:
    dead = after(*[(at, {"a": at, "b": 7}) for at in range(0, 70, 10)])
    back = after((70, {"a": 70, "b": 8}), start=dead)
    assert states(back)["b"] is State.LIVE
    assert doomed(back) == []
    died = turned((), dead)
    assert [row.neighbour.name for row in died] == ["b"]
    returned = turned(dead, back)
    assert [(row.neighbour.name, row.state) for row in returned] == [("b", State.LIVE)]


def test_while_all_neighbours_are_silent_none_is_removable() -> None:
    tracks = after(*[(at, {"a": 5, "b": 7}) for at in range(0, 200, 10)])
    assert set(states(tracks).values()) == {State.DEAD}
    assert cut_off(tracks)
    assert doomed(tracks) == []
    # The first to speak again does not doom the other, which had no better link than it had itself.
    tracks = after((200, {"a": 6, "b": 7}), start=tracks)
    assert doomed(tracks) == []
    assert not cut_off(tracks)


def test_a_gap_between_readings_adds_only_bounded_quiet_time() -> None:
    tracks = after((0, {"a": 1, "b": 7}), (10, {"a": 2, "b": 7}), (100_000, {"a": 3, "b": 7}))
    assert states(tracks)["b"] is State.QUIET
    assert tracks[1].quiet == 10 + MAX_GAP


def test_a_node_restart_resets_every_neighbours_quiet_time() -> None:
    tracks = after(*[(at, {"a": 100 + at, "b": 70}) for at in range(0, 60, 10)])
    tracks = after((60, {"a": 3, "b": 0}), start=tracks)
    assert [row.quiet for row in tracks] == [0, 0]
    assert all(row.news == () for row in tracks)


def test_reconnecting_does_not_count_as_activity() -> None:
    tracks = after(*[(at, {"a": 100 + at, "b": 70, "c": at}) for at in range(0, 60, 10)])
    tracks = after((60, {"a": 160, "b": 0, "c": 60}), start=tracks)
    assert states(tracks)["b"] is State.DEAD
    assert doomed(tracks) == ["b"]


def test_a_minimum_of_neighbours_stays_and_the_longest_silent_goes_first() -> None:
    tracks = after((0, {"a": 0, "b": 0, "c": 0}), (10, {"a": 1, "b": 1, "c": 0}))
    tracks = after(*[(at, {"a": at, "b": 1, "c": 0}) for at in range(20, 100, 10)], start=tracks)
    assert doomed(tracks) == ["c", "b"]
    assert doomed(tracks, keep=2) == ["c"]
    assert doomed(tracks, keep=3) == []


def test_a_neighbour_that_is_no_longer_listed_is_forgotten() -> None:
    tracks = after((0, {"a": 0, "b": 0}), (10, {"b": 1}))
    assert list(states(tracks)) == ["b"]


def test_a_clock_that_does_not_move_changes_nothing() -> None:
    tracks = after((10, {"a": 1}))
    assert after((10, {"a": 5}), start=tracks) == tracks


def test_without_a_counter_of_new_transactions_the_total_is_used() -> None:
    tracks: Tracks = ()
    for at, many in ((0.0, 1), (10.0, 9)):
        one = replace(neighbour("a", None), counters={"all": many})
        tracks = observed(tracks, (one,), Instant(at), max_gap=MAX_GAP, grace=GRACE)
    assert tracks[0].news == (8,)


def test_a_sparkline_has_a_bar_for_each_value() -> None:
    assert sparkline([]) == ""
    assert sparkline([0, 0]) == "▁▁"
    assert sparkline([0, 4, 8]) == "▁▄█"


@settings(max_examples=100)
@given(
    st.lists(
        st.tuples(
            st.floats(min_value=0.1, max_value=500),
            st.dictionaries(st.sampled_from("abcd"), st.integers(min_value=0, max_value=50)),
        ),
        max_size=30,
    ),
    st.integers(min_value=0, max_value=4),
)
def test_the_tracks_keep_their_invariants_for_any_readings(
    steps: list[tuple[float, dict[str, int]]], keep: int
) -> None:
    tracks: Tracks = ()
    at = 0.0
    for gap, counts in steps:
        at += gap
        tracks = after((at, counts), start=tracks)
        found = tracks
        gone = removable(found, grace=GRACE, keep=keep)
        assert [row.neighbour.name for row in found] == list(counts)
        assert all(0 <= row.behind <= row.quiet <= at for row in found)
        assert all(rate >= 0 for row in found for rate in row.per_minute.values())
        assert all(set(sparkline(row.news)) <= set(BARS) for row in found)
        assert all(row.state is State.DEAD for row in gone)
        assert len(found) - len(gone) >= min(keep, len(found))
        assert all(len(track.samples) <= MAX_SAMPLES for track in tracks)


def test_on_a_quiet_network_only_a_neighbour_that_sends_nothing_is_dead() -> None:
    tracks: Tracks = ()
    for poll in range(20):
        found = (neighbour("a", 5, all=poll), neighbour("b", 5, all=poll), neighbour("mute", 5, all=7))
        tracks = observed(tracks, found, Instant(10.0 * poll), max_gap=MAX_GAP, grace=GRACE)
    assert states(tracks) == {"a": State.QUIET, "b": State.QUIET, "mute": State.DEAD}
    assert cut_off(tracks)

    found = (neighbour("a", 6, all=20), neighbour("b", 5, all=20), neighbour("mute", 5, all=7))
    tracks = observed(tracks, found, Instant(200.0), max_gap=MAX_GAP, grace=GRACE)
    assert states(tracks) == {"a": State.LIVE, "b": State.QUIET, "mute": State.DEAD}


def test_a_neighbour_that_sends_only_old_transactions_on_a_busy_network_is_dead() -> None:
    tracks: Tracks = ()
    for poll in range(7):
        found = (neighbour("a", poll, all=poll), neighbour("b", 5, all=poll))
        tracks = observed(tracks, found, Instant(10.0 * poll), max_gap=MAX_GAP, grace=GRACE)
    assert states(tracks) == {"a": State.LIVE, "b": State.DEAD}
