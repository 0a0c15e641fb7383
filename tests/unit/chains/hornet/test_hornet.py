"""Kind `hornet`: the probe's requests for both generations, and how each response is read."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.chains.hornet import Hornet
from nodegate.errors import Malformed
from nodegate.health.rules import assess
from nodegate.model import Answer, Instant, Node, Reading, Seconds, Status

hornet = Hornet()
BORN = 1_700_000_000
STARDUST: dict[str, Any] = {
    "name": "HORNET",
    "version": "2.0.1",
    "status": {
        "isHealthy": True,
        "latestMilestone": {"index": 1205, "timestamp": BORN + 5, "milestoneId": "0x" + "ab" * 32},
        "confirmedMilestone": {"index": 1204, "timestamp": BORN, "milestoneId": "0x" + "cd" * 32},
        "pruningIndex": 900,
    },
    "supportedProtocolVersions": [2],
    "protocol": {"version": 2, "networkName": "shimmer", "bech32Hrp": "smr", "minPowScore": 1500},
    "pendingProtocolParameters": [],
    "metrics": {"blocksPerSecond": 3.5, "referencedBlocksPerSecond": 3.5, "referencedRate": 100},
    "features": ["pow"],
}
CHRYSALIS: dict[str, Any] = {
    "name": "HORNET",
    "version": "1.2.4",
    "isHealthy": True,
    "networkId": "iota-mainnet",
    "bech32HRP": "iota",
    "minPoWScore": 4000,
    "latestMilestoneTimestamp": BORN,
    "latestMilestoneIndex": 1205,
    "confirmedMilestoneIndex": 1205,
    "pruningIndex": 900,
    "features": ["PoW"],
}


def a_node(**options: str | int | float | bool) -> Node:
    return Node(id="n", url="http://192.0.2.1:14265", kind="hornet", options=options)


def an_answer(body: Any = STARDUST, status: int = 200) -> Answer:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Answer(status=status, body=raw, duration=Seconds(0.01))


def unknown(status: int = 404) -> Answer:
    return an_answer({"error": {"code": str(status), "message": "not known here"}}, status)


ROUTES = an_answer({"routes": ["core/v2", "mqtt/v1"]})


def with_status(**changes: Any) -> Answer:
    return an_answer({**STARDUST, "status": {**STARDUST["status"], **changes}})


def paths(node: Node, *answers: Answer) -> list[str]:
    return [question.path for question in hornet.ask(node, answers)]


def test_a_second_generation_node_is_read_from_its_info_and_its_routes() -> None:
    (question,) = hornet.ask(a_node(), ())
    assert (question.method, question.path, question.body) == ("GET", "/api/core/v2/info", b"")
    assert paths(a_node(), an_answer()) == ["/api/routes"]
    assert paths(a_node(), an_answer(), ROUTES) == []
    assert hornet.learned(a_node(), (an_answer(), ROUTES)) == {}
    assert hornet.read(a_node(), (an_answer(), ROUTES)) == Reading(
        height=1204,
        claimed_tip=1205,
        chain="shimmer",
        app="HORNET",
        version="2.0.1",
        head_time=Instant(BORN),
        features=("RemotePOW", "core/v2", "mqtt/v1"),
        healthy=True,
        pruned=900,
    )


def test_only_its_info_is_needed() -> None:
    node = a_node(check_exposed=True)
    silent = an_answer(b"", 0)
    assert [question.optional for question in hornet.ask(node, (an_answer(),))] == [True, True]
    reading = hornet.read(node, (an_answer(), silent, silent))
    assert (reading.height, reading.exposed, reading.features) == (1204, (), None)


@pytest.mark.parametrize(
    "answer", [unknown(401), unknown(404), an_answer(b"busy", 503), an_answer([]), an_answer({"routes": [7]})]
)
def test_a_node_that_keeps_its_routes_to_itself_may_have_any_plug_in(answer: Answer) -> None:
    assert hornet.read(a_node(), (an_answer(), answer)).features is None


@pytest.mark.parametrize("status", [401, 403, 404])
def test_a_node_of_the_first_generation_is_found_and_remembered(status: int) -> None:
    answers = (unknown(status), an_answer({"data": CHRYSALIS}))
    assert paths(a_node(), unknown(status)) == ["/api/v1/info"]
    assert paths(a_node(), *answers) == []
    assert hornet.read(a_node(), answers) == Reading(
        height=1205,
        claimed_tip=1205,
        chain="iota-mainnet",
        app="HORNET",
        version="1.2.4",
        head_time=Instant(BORN),
        features=("RemotePOW",),
        healthy=True,
        pruned=900,
    )
    learned = hornet.learned(a_node(), answers)
    assert learned == {"generation": 1}
    assert paths(a_node(**learned)) == ["/api/v1/info"]


def test_a_node_that_was_upgraded_is_found_again() -> None:
    node = a_node(generation=1)
    answers = (unknown(), an_answer())
    assert paths(node, unknown()) == ["/api/core/v2/info"]
    assert hornet.read(node, answers).chain == "shimmer"
    assert hornet.learned(node, answers) == {"generation": 2}


def test_a_node_with_neither_api_is_reported_with_its_first_response() -> None:
    answers = (unknown(403), unknown(404))
    assert paths(a_node(), *answers) == []
    with pytest.raises(Malformed, match='/api/core/v2/info: status 403, error "not known here"'):
        hornet.read(a_node(), answers)


@pytest.mark.parametrize("status", [302, 429, 500, 503])
def test_a_failure_does_not_trigger_a_probe_for_the_other_generation(status: int) -> None:
    answer = an_answer(b"<html>busy</html>", status)
    assert paths(a_node(), answer) == []
    with pytest.raises(Malformed, match=f"status {status}, body"):
        hornet.read(a_node(), (answer,))


def test_a_node_without_a_milestone_since_its_snapshot_has_no_newest_one() -> None:
    reading = hornet.read(
        a_node(),
        (with_status(isHealthy=False, confirmedMilestone={"index": 7}, latestMilestone={"index": 0}),),
    )
    assert (reading.height, reading.claimed_tip, reading.head_time) == (7, 7, None)


@pytest.mark.parametrize(
    ("age", "status"),
    [(5.0, Status.DOWN), (200.0, Status.DOWN), (310.0, Status.DEGRADED), (86_400.0, Status.DEGRADED)],
)
def test_an_unhealthy_node_is_out_unless_its_network_may_rest(age: float, status: Status) -> None:
    reading = hornet.read(a_node(), (with_status(isHealthy=False),))
    findings = assess(reading, hornet.criteria, now=Instant(BORN + age), latency=Seconds(0.01))
    assert [(finding.rule, finding.severity) for finding in findings] == [("healthy", status)]


def test_a_development_node_without_peers_can_be_taken_as_it_is() -> None:
    node = a_node(health=False)
    assert hornet.faults(node) == ()
    reading = hornet.read(node, (with_status(isHealthy=False),))
    assert assess(reading, hornet.criteria, now=Instant(BORN), latency=Seconds(0.01)) == ()


@pytest.mark.parametrize("first", [(), (unknown(),)])
def test_a_public_peers_route_is_detected_on_demand(first: tuple[Answer, ...]) -> None:
    node = a_node(check_exposed=True)
    info = (*first, an_answer({"data": CHRYSALIS}) if first else an_answer())
    routes = () if first else (ROUTES,)
    assert paths(node, *info)[-1] == ("/api/v1/peers" if first else "/api/core/v2/peers")
    assert paths(node, *info, *routes, unknown(401)) == []
    assert hornet.read(node, (*info, *routes, unknown(401))).exposed == ()
    assert hornet.read(node, (*info, *routes, an_answer([]))).exposed == ("peers",)
    assert paths(node, an_answer(b"busy", 503)) == []


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (an_answer({"name": "HORNET"}), "status is missing, not an object"),
        (with_status(confirmedMilestone=None), "confirmedMilestone is null, not an object"),
        (with_status(confirmedMilestone={"index": "7"}), 'index is the string "7"'),
        (an_answer({**STARDUST, "protocol": []}), "protocol is a list, not an object"),
        (an_answer(b"ok"), "not JSON"),
    ],
)
def test_the_error_for_a_missing_required_field_names_it(answer: Answer, words: str) -> None:
    with pytest.raises(Malformed, match=words):
        hornet.read(a_node(), (answer,))


@pytest.mark.parametrize(
    ("name", "value"), [("generation", 3), ("generation", True), ("health", "no"), ("pow", 1)]
)
def test_wrong_options_are_named(name: str, value: Any) -> None:
    (fault,) = hornet.faults(a_node(**{name: value}))
    assert fault.startswith(f"{name}: ")


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=9),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from([*STARDUST, *CHRYSALIS]), inner)
    ),
    max_leaves=12,
)


@settings(max_examples=200)
@given(st.lists(st.tuples(_JSON, st.sampled_from([200, 403, 404, 503])), min_size=1, max_size=2))
def test_any_responses_are_a_reading_or_malformed(said: list[tuple[Any, int]]) -> None:
    answers = tuple(an_answer(body, status) for body, status in said)
    try:
        reading = hornet.read(a_node(), answers)
    except Malformed:
        return
    assert reading.height is not None
