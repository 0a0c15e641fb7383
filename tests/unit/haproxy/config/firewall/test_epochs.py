"""Until when the head cache serves an epoch's results."""

from __future__ import annotations

from nodegate.haproxy.config.caching.epochs import Epoch, current_epoch
from nodegate.model import Instant, Observation, Reading, Seconds
from nodegate.model.trust import Trust

NOW = 1000.0
VOLUNTEERS = Trust(owners={"a": "anna", "b": "ben"})


def seen(epoch: int | None, height: int, due: float | None, head_time: float = NOW) -> Observation:
    reading = Reading(epoch=epoch, height=height, epoch_due=due, head_time=head_time)
    return Observation(node_id="", at=Instant(NOW), duration=Seconds(0.1), outcome=reading)


def test_the_newest_epoch_of_a_trusted_node_counts() -> None:
    nodes = {"a": seen(7, 99, 990), "b": seen(8, 104, 2000), "c": seen(8, 102, None)}
    assert current_epoch(nodes, Trust(), 0.0) == Epoch(number=8, first_height=102, until=1998)


def test_nothing_is_cached_without_a_due_time() -> None:
    assert current_epoch({"a": seen(7, 99, None)}, Trust(), 0.0).until == 0
    assert current_epoch({"a": seen(None, 99, None)}, Trust(), 0.0) is None


def test_a_clock_that_is_behind_the_chain_does_not_prolong_the_epoch() -> None:
    assert current_epoch({"a": seen(7, 99, 2000, head_time=NOW + 30)}, Trust(), 0.0).until == 1968
    assert current_epoch({"a": seen(7, 99, 2000, head_time=NOW - 30)}, Trust(), 0.0).until == 1998
    assert current_epoch({"a": seen(7, 99, 2000)}, Trust(), 30.0).until == 1968


def test_a_third_party_has_no_say_beside_a_trusted_node() -> None:
    trust = Trust(trusted=frozenset("a"), owners={"b": "ben"})
    for lie in (seen(9, 1, 9000), seen(7, 1, 1), seen(7, 99, 2000, head_time=5000)):
        found = current_epoch({"a": seen(7, 99, 2000), "b": lie}, trust, 0.0)
        assert found == Epoch(number=7, first_height=99, until=1998)


def test_among_third_parties_a_liar_can_only_stop_the_caching() -> None:
    honest = seen(7, 99, 2000)
    assert current_epoch({"a": honest, "b": seen(7, 99, 9000)}, VOLUNTEERS, 0.0).until == 1998
    assert current_epoch({"a": honest, "b": seen(8, 99, 9000)}, VOLUNTEERS, 0.0).until == 0
