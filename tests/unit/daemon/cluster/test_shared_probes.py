"""Another gateway's probe is used only where it saves an own one without hiding a fault."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.daemon.cluster.shared_probes import (
    OWN_PROBE_PERIOD,
    SharedObservation,
    SharedProbes,
    fingerprint,
    is_shareable,
    owner,
)
from nodegate.model import Failure, FailureKind, Instant, Node, Observation, Reading, Seconds

NODES = {
    f"n{number}": Node(id=f"n{number}", url=f"http://192.0.2.{number}:1", kind="iri")
    for number in range(1, 40)
}
MINE = next(node for node in NODES.values() if owner(node.id, ["a", "b"]) == "a")
THEIRS = next(node for node in NODES.values() if owner(node.id, ["a", "b"]) == "b")
AGE = Seconds(4.0)


def shared_probes(me: str = "a", *others: str) -> SharedProbes:
    return SharedProbes(me=me, living=lambda: others or ("b",), max_age=AGE)


def seen(node: Node, at: float, *, ok: bool = True) -> Observation:
    outcome = Reading(height=1) if ok else Failure(kind=FailureKind.REFUSED, text="refused")
    return Observation(node_id=node.id, at=Instant(at), duration=Seconds(0.1), outcome=outcome)


def result(node: Node, *, age: float = 0.5, ok: bool = True) -> SharedObservation:
    return SharedObservation(fingerprint(node), seen(node, -age, ok=ok))


def after_own_probe(node: Node = THEIRS, *, ok: bool = True) -> SharedProbes:
    probes = shared_probes()
    probes.record_own(node, seen(node, 90.0, ok=ok))
    return probes


def test_a_fresh_success_is_taken_over_and_saves_the_next_probe() -> None:
    probes = after_own_probe()
    assert not probes.may_skip(THEIRS, Instant(99.0))
    accepted, to_probe = probes.receive([result(THEIRS)], NODES, Instant(100.0))
    assert ([item.at for item in accepted], to_probe) == ([99.5], [])
    assert probes.may_skip(THEIRS, Instant(100.0))
    assert probes.skipped == 1


def test_a_failure_is_not_taken_over_but_makes_this_gateway_probe() -> None:
    accepted, to_probe = after_own_probe().receive([result(THEIRS, ok=False)], NODES, Instant(100.0))
    assert (accepted, to_probe) == ([], [THEIRS.id])


def test_nothing_is_taken_over_while_the_own_probe_fails() -> None:
    probes = after_own_probe(ok=False)
    assert probes.receive([result(THEIRS)], NODES, Instant(100.0)) == ([], [])
    assert not probes.may_skip(THEIRS, Instant(100.0))


def test_nothing_is_taken_over_before_the_first_own_probe() -> None:
    assert shared_probes().receive([result(THEIRS)], NODES, Instant(100.0)) == ([], [])


@pytest.mark.parametrize(
    "wrong",
    [
        result(THEIRS, age=AGE + 0.1),
        SharedObservation("other", seen(THEIRS, -0.5)),
        result(replace(THEIRS, id="nobody")),
    ],
)
def test_an_old_result_or_one_of_another_node_is_ignored(wrong: SharedObservation) -> None:
    assert after_own_probe().receive([wrong], NODES, Instant(100.0)) == ([], [])


def test_a_result_older_than_the_own_probe_is_not_taken_over() -> None:
    probes = shared_probes()
    probes.record_own(THEIRS, seen(THEIRS, 99.8))
    assert probes.receive([result(THEIRS)], NODES, Instant(100.0)) == ([], [])


def test_every_fifth_probe_is_an_own_one() -> None:
    probes = after_own_probe()
    probes.receive([result(THEIRS)], NODES, Instant(100.0))
    skips = [probes.may_skip(THEIRS, Instant(100.0)) for _ in range(OWN_PROBE_PERIOD)]
    assert skips == [True] * (OWN_PROBE_PERIOD - 1) + [False]


def test_only_new_results_of_own_nodes_are_shared() -> None:
    probes = shared_probes()
    probes.record_own(MINE, seen(MINE, 99.0))
    probes.record_own(THEIRS, seen(THEIRS, 99.0))
    first = probes.report("", Instant(100.0), None)
    assert [item.observation.node_id for item in first.observations] == [MINE.id]
    assert probes.report(first.cursor, Instant(100.0), None).observations == ()
    probes.record_own(MINE, seen(MINE, 101.0))
    assert [
        item.observation.at for item in probes.report(first.cursor, Instant(102.0), None).observations
    ] == [-1.0]


def test_a_cursor_from_before_a_restart_starts_from_the_beginning() -> None:
    probes = shared_probes()
    probes.record_own(MINE, seen(MINE, 99.0))
    assert len(probes.report("otherlife:999", Instant(100.0), None).observations) == 1


def test_a_result_that_is_too_old_is_not_shared() -> None:
    probes = shared_probes()
    probes.record_own(MINE, seen(MINE, 90.0))
    assert probes.report("", Instant(100.0), None).observations == ()


def test_a_gateway_that_lost_the_others_probes_every_node() -> None:
    probes = SharedProbes(me="a", living=tuple, max_age=AGE)
    probes.record_own(THEIRS, seen(THEIRS, 90.0))
    probes.receive([result(THEIRS)], NODES, Instant(100.0))
    assert not probes.may_skip(THEIRS, Instant(100.0))


def test_a_node_with_a_host_name_is_probed_by_every_gateway() -> None:
    named = Node(id="x", url="https://node.example.org", kind="iri")
    assert not is_shareable(named)
    assert is_shareable(Node(id="y", url="http://[2001:db8::1]:14265", kind="iri"))


def test_nodes_that_stay_are_remembered() -> None:
    probes = after_own_probe(MINE)
    probes.retain([MINE.id])
    assert [item.observation.node_id for item in probes.report("", Instant(91.0), None).observations] == [
        MINE.id
    ]


def test_nodes_that_are_gone_are_forgotten() -> None:
    probes = after_own_probe(MINE)
    probes.retain([])
    assert probes.report("", Instant(91.0), None).observations == ()
    assert probes.receive([result(MINE)], NODES, Instant(100.0)) == ([], [])
