"""Which gateway probes which node: the same assignment everywhere, few moves, and local probes when in doubt."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.daemon.cluster.shared_probes import (
    OWN_PROBE_PERIOD,
    SharedObservation,
    SharedProbes,
    fingerprint,
    owner,
    read_report,
    report_json,
)
from nodegate.model import Failure, FailureKind, Instant, Node, Observation, Reading, Seconds

GATEWAYS = st.lists(st.text("abcdefgh0123", min_size=1, max_size=6), min_size=1, max_size=6, unique=True)
NODES = [f"node-{number}" for number in range(600)]
AGE = Seconds(4.0)


@given(gateways=GATEWAYS, data=st.data())
@settings(max_examples=100)
def test_the_owner_does_not_depend_on_the_order_of_the_gateways(
    gateways: list[str], data: st.DataObject
) -> None:
    shuffled = data.draw(st.permutations(gateways))
    assert all(owner(node, gateways) == owner(node, shuffled) for node in NODES[:40])


@given(gateways=GATEWAYS.filter(lambda names: len(names) > 1), data=st.data())
@settings(max_examples=60)
def test_a_gateway_that_goes_moves_only_its_own_nodes(gateways: list[str], data: st.DataObject) -> None:
    gone = data.draw(st.sampled_from(gateways))
    left = [name for name in gateways if name != gone]
    for node in NODES[:100]:
        if owner(node, gateways) != gone:
            assert owner(node, left) == owner(node, gateways)


def test_nodes_spread_evenly() -> None:
    counts = Counter(owner(node, ["a", "b", "c"]) for node in NODES)
    assert set(counts) == {"a", "b", "c"}
    assert all(150 <= count <= 250 for count in counts.values()), counts


def test_the_nodes_of_a_lost_gateway_spread_over_all_others() -> None:
    heirs = Counter(
        owner(node, ["a", "b", "d"]) for node in NODES if owner(node, ["a", "b", "c", "d"]) == "c"
    )
    assert set(heirs) == {"a", "b", "d"}
    assert min(heirs.values()) >= 25, heirs


def test_a_node_has_no_owner_when_there_is_no_gateway() -> None:
    assert owner("node", []) is None


def owned_by(name: str) -> str:
    return next(node for node in NODES if owner(node, ["a", "b"]) == name)


def skips(
    node_id: str,
    *,
    heard: float | None = 98.0,
    own: bool | None = True,
    skipped: int = 0,
    now: float = 100.0,
    living: Sequence[str] = ("a", "b"),
) -> bool:
    """Whether `a` leaves a probe to the node's owner, which was `heard` of then. Its own last probe was good or not (None:
    there was none), and so many were `skipped` since."""
    node = Node(id=node_id, url="http://192.0.2.1:1", kind="iri")
    seen = Observation(node_id=node_id, at=Instant(0.0), duration=Seconds(0.1), outcome=Reading(height=1))
    bad = replace(seen, outcome=Failure(kind=FailureKind.REFUSED, text="refused"))
    probes = SharedProbes(me="a", living=lambda: living, max_age=AGE)
    if own is not None:
        probes.record_own(node, replace(seen, at=Instant(-1.0)))
    if heard is not None:
        probes.receive([SharedObservation(fingerprint(node), seen)], {node_id: node}, Instant(heard))
        for _ in range(skipped):
            probes.may_skip(node, Instant(heard))
    if own is False:
        probes.record_own(node, bad)
    return probes.may_skip(node, Instant(now))


def test_another_gateways_node_is_skipped_while_its_shared_result_is_fresh() -> None:
    assert skips(owned_by("b"))


def test_an_own_node_is_never_skipped() -> None:
    assert not skips(owned_by("a"))


def test_a_stale_shared_result_is_ignored() -> None:
    assert skips(owned_by("b"), now=98.0 + AGE)
    assert not skips(owned_by("b"), now=98.0 + AGE + 0.01)


def test_a_node_that_was_never_probed_locally_is_probed() -> None:
    assert not skips(owned_by("b"), own=None)


def test_a_node_that_failed_a_local_probe_is_probed_until_it_passes_one() -> None:
    assert not skips(owned_by("b"), own=False)


def test_every_gateway_periodically_probes_by_itself() -> None:
    assert skips(owned_by("b"), skipped=OWN_PROBE_PERIOD - 2)
    assert not skips(owned_by("b"), skipped=OWN_PROBE_PERIOD - 1)


def test_the_nodes_of_a_dead_gateway_are_probed() -> None:
    assert not skips(owned_by("b"), living=("a",))


@given(
    heard=st.none() | st.floats(0, 100),
    own=st.none() | st.booleans(),
    skipped=st.integers(0, 10),
    living=GATEWAYS,
    node=st.sampled_from(NODES),
)
@settings(max_examples=200)
def test_every_skipped_node_has_a_fresh_successful_result_from_another_live_gateway(
    heard: float | None, own: bool | None, skipped: int, living: list[str], node: str
) -> None:
    if skips(node, heard=heard, own=own, skipped=skipped, living=living):
        assert own is True
        assert heard is not None
        assert 100.0 - heard <= AGE
        assert owner(node, {*living, "a"}) in set(living) - {"a"}
        assert skipped < OWN_PROBE_PERIOD


def test_a_peers_probe_gets_the_latency_of_this_gateways_distance() -> None:
    node = Node(id=owned_by("b"), url="http://192.0.2.1:1", kind="evm")
    here, peer = (SharedProbes(me=name, living=lambda: "ab", max_age=AGE) for name in "ab")
    now = Instant(100.0)
    probe = Observation(node_id=node.id, at=now, duration=Seconds(1), outcome=Reading())
    here.record_own(node, replace(probe, at=Instant(now - 1), round_trip=Seconds(0.125)))
    peer.record_own(node, replace(probe, latency=Seconds(0.75), round_trip=Seconds(0.5)))
    report = read_report(report_json(peer.report("", now, None)))
    (accepted,), _ = here.receive(report.observations, {node.id: node}, now)
    assert (accepted.latency, accepted.round_trip) == (0.375, 0.125)
