"""Kind `rebased`: the probe's requests to an IOTA Rebased full node, and how its responses are read."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.chains.rebased import Rebased
from nodegate.chains.rebased.calls import error_of
from nodegate.errors import Malformed
from nodegate.health.rules import assess
from nodegate.kinds.jsonrpc import Call
from nodegate.model import Answer, Instant, Node, Reading, Seconds, Status
from nodegate.model.node_errors import ErrorClass

rebased = Rebased()
BORN = 1_780_000_000
CHECKPOINT: dict[str, Any] = {
    "epoch": "612",
    "sequenceNumber": "90210345",
    "digest": "4vJ9JU1bJJE96FWSJKvHsmmFADCg4gpZQff4P3bkLKi",
    "networkTotalTransactions": "1234567890",
    "timestampMs": f"{BORN}250",
    "transactions": [],
    "checkpointCommitments": [],
    "validatorSignature": "",
}
PAGE = {"data": [CHECKPOINT], "nextCursor": "90210345", "hasNextPage": True}
UNKNOWN = {"error": {"code": -32601, "message": "Method not found"}}


KNOWN_EPOCH = {"known_asked_epoch": 612, "known_asked_at": BORN, "known_epoch_due": BORN + 86_400}


def a_node(**options: str | int | float | bool) -> Node:
    """One whose history is not due, which `test_rebased_history.py` covers."""
    settled = {"history": False, "known_at": BORN}
    return Node(id="n", url="http://192.0.2.1:9000", kind="rebased", options=settled | options)


def an_answer(members: Any, *, status: int = 200, partial: bool = False) -> Answer:
    body = {"jsonrpc": "2.0", "id": 1, **members} if isinstance(members, dict) else members
    return Answer(status=status, body=json.dumps(body).encode(), duration=Seconds(0.01), partial=partial)


def result(value: Any) -> Answer:
    return an_answer({"result": value})


def newest(**changes: Any) -> Answer:
    return result({**PAGE, "data": [{**CHECKPOINT, **changes}]})


def asked(node: Node, *answers: Answer) -> list[tuple[str, list[Any]]]:
    calls = [json.loads(question.body) for question in rebased.ask(node, answers)]
    return [(call["method"], call["params"]) for call in calls]


def test_the_newest_checkpoint_is_requested_first_and_the_rest_only_if_the_node_responds() -> None:
    assert asked(a_node()) == [("iota_getCheckpoints", [None, 1, True])]
    rest = [("iota_getChainIdentifier", [])]
    assert asked(a_node(), newest()) == rest
    assert asked(a_node(version=True), newest()) == [*rest, ("rpc.discover", [])]
    assert asked(a_node(), newest(), result("6364aad5")) == []
    assert asked(a_node(), an_answer({"error": {"code": -32050, "message": "try again"}})) == []


@pytest.mark.parametrize(
    ("code", "message", "is_lacking"),
    [
        (-32600, "a later wording", True),
        (-32003, "a later wording", True),
        (-32600, "Monthly capacity limit exceeded", False),
        (-32603, "a later wording", False),
    ],
)
def test_a_probe_recognises_missing_data_by_the_code(code: int, message: str, is_lacking: bool) -> None:
    found = error_of(
        Call(method="iota_getCheckpoint"), an_answer({"error": {"code": code, "message": message}})
    )
    assert (found is ErrorClass.NOT_FOUND) is is_lacking


def test_all_responses_combine_into_a_reading() -> None:
    document = {"openrpc": "1.2.6", "info": {"title": "IOTA JSON-RPC", "version": "1.15.1"}, "methods": []}
    answers = (newest(), result("6364aad5"), result(document))
    assert rebased.read(a_node(version=True), answers) == Reading(
        height=90210345,
        chain="6364aad5",
        version="1.15.1",
        head_time=Instant(BORN + 0.25),
        epoch=612,
    )


@pytest.mark.parametrize("odd", [UNKNOWN, {"result": None}, {"result": 7}, {"result": {"info": []}}, "no"])
def test_only_the_newest_checkpoint_is_needed(odd: Any) -> None:
    answers = (newest(), *[an_answer(odd)] * 2)
    reading = rebased.read(a_node(version=True), answers)
    assert (reading.height, reading.chain, reading.version) == (90210345, None, None)


def test_the_chain_id_is_required_only_until_it_is_known() -> None:
    questions = rebased.ask(a_node(version=True), (newest(),))
    assert [question.optional for question in questions] == [False, True]
    known = a_node(known_chain="6364aad5")
    due = newest(sequenceNumber="90210344")
    assert [question.optional for question in rebased.ask(known, (due,))] == [True]
    assert rebased.read(known, (due, an_answer({}, status=0))).chain == "6364aad5"


def test_a_node_without_the_first_method_is_queried_for_its_method_list() -> None:
    unknown = an_answer(UNKNOWN)
    listed = result({"methods": [{"name": "iota_getCheckpointsV2"}, {}]})
    assert asked(a_node(), unknown) == [("rpc.discover", [])]
    assert asked(a_node(), unknown, listed) == [("iota_getCheckpointsV2", [None, 1, True])]
    for nothing in (unknown, result({"methods": [{"name": "sui_getCheckpoints"}]})):
        assert asked(a_node(), unknown, nothing) == []
        with pytest.raises(Malformed, match='iota_getCheckpoints: error -32601 "Method not found"'):
            rebased.read(a_node(), (unknown, nothing))


def test_values_that_rarely_change_are_queried_only_occasionally() -> None:
    answers = (newest(), result("6364aad5"))
    node = a_node(version=False, **rebased.learned(a_node(), answers), **KNOWN_EPOCH)
    assert asked(node, newest()) == []
    assert replace(rebased.read(node, answers[:1]), epoch_due=None) == rebased.read(a_node(), answers)
    due = newest(sequenceNumber="90210344")
    assert asked(node, due) == [("iota_getChainIdentifier", [])]
    assert rebased.learned(node, (due, result("6364aad5"))) == {}
    assert rebased.learned(node, (due, result("4c78adac"))) == {
        "known_chain": "4c78adac",
        "known_at": BORN,
        **KNOWN_EPOCH,
    }


def test_the_version_is_requested_once_an_hour_but_not_in_the_first_probe() -> None:
    discover = [("rpc.discover", [])]
    document = result({"info": {"version": "1.15.1"}})
    assert asked(a_node(), newest(), result("6364aad5")) == []
    node = a_node(known_chain="6364aad5", **KNOWN_EPOCH)
    assert asked(node, newest()) == discover
    node = a_node(**rebased.learned(node, (newest(), document)))
    assert asked(node, newest()) == []
    assert rebased.read(node, (newest(),)).version == "1.15.1"
    assert asked(a_node(**{**node.options, "version_at": BORN - 3600}), newest()) == discover


def test_a_node_that_withholds_its_version_is_healthy_and_is_not_asked_again_at_once() -> None:
    node = a_node(known_chain="6364aad5", **KNOWN_EPOCH)
    answers = (newest(), an_answer({}, status=0))
    assert rebased.read(node, answers).version is None
    assert asked(a_node(**rebased.learned(node, answers)), newest()) == []


def test_numbers_may_be_numbers_and_a_page_may_hold_one_checkpoint_more() -> None:
    page = {"data": [{"sequenceNumber": 12, "timestampMs": BORN * 1000}, {"sequenceNumber": 11}]}
    assert rebased.read(a_node(), (result(page),)) == Reading(height=12, head_time=Instant(BORN))


def test_the_beginning_of_a_long_checkpoint_is_enough() -> None:
    whole = result({"data": [{**CHECKPOINT, "transactions": ["x" * 44] * 99}]})
    cut = Answer(status=200, body=whole.body[:600], duration=Seconds(0.01), partial=True)
    assert rebased.read(a_node(), (cut,)).height == 90210345


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (an_answer({"error": {"code": -32050, "message": "Too many requests"}}), "Too many requests"),
        (an_answer("down", status=503), "status 503"),
        (result(None), "iota_getCheckpoints: the result is null"),
        (result({"data": []}), "there is no checkpoint"),
        (newest(sequenceNumber="many"), 'sequenceNumber is the string "many", not a number'),
        (newest(timestampMs=None), "timestampMs is null, not a number"),
        (result({"data": [{}]}), "sequenceNumber is missing, not a number"),
    ],
)
def test_without_the_newest_checkpoint_there_is_no_reading(answer: Answer, words: str) -> None:
    with pytest.raises(Malformed, match=words):
        rebased.read(a_node(), (answer,))
    with pytest.raises(Malformed, match="no response"):
        rebased.read(a_node(), ())


@pytest.mark.parametrize(("age", "rules"), [(1, []), (59, []), (61, ["head age"])])
def test_a_node_whose_newest_checkpoint_is_old_is_down(age: int, rules: list[str]) -> None:
    reading = rebased.read(a_node(), (newest(timestampMs=str(BORN * 1000)),))
    findings = assess(reading, rebased.criteria, now=Instant(BORN + age), latency=Seconds(0.01))
    assert [finding.rule for finding in findings] == rules
    assert all(finding.severity is Status.DOWN for finding in findings)


@pytest.mark.parametrize(("name", "value"), [("history", "yes"), ("version", 1), ("batch", True)])
def test_a_wrong_option_is_named(name: str, value: str | int) -> None:
    (fault,) = rebased.faults(replace(a_node(), options={name: value}))
    assert fault.startswith(f"{name}: ")


_JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=9),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["data", "info", "sequenceNumber", "timestampMs"]), inner)
    ),
    max_leaves=12,
)


@settings(max_examples=200)
@given(st.lists(_JSON, min_size=1, max_size=4))
def test_any_responses_are_a_reading_or_malformed(said: list[Any]) -> None:
    node = a_node(version=True)
    answers = tuple(map(result, said))
    rebased.ask(node, answers)
    try:
        reading = rebased.read(node, answers)
    except Malformed:
        return
    assert reading.height is not None


def test_a_node_that_has_the_method_under_another_name_is_probed_by_that_name() -> None:
    unknown = an_answer(UNKNOWN)
    listed = result({"methods": [{"name": "iotax_getCheckpoints"}], "info": {"version": "2"}})
    answers = (unknown, listed, newest(), result("6364aad5"))
    assert (rebased.read(a_node(), answers).height, rebased.read(a_node(), answers).version) == (
        90210345,
        "2",
    )
    learned = rebased.learned(a_node(), answers)
    assert learned["known_method"] == "iotax_getCheckpoints"
    assert asked(a_node(**learned)) == [("iotax_getCheckpoints", [None, 1, True])]


def test_the_epochs_end_is_requested_once_per_epoch_and_again_only_after_a_failure() -> None:
    def probed(node: Node, *answers: Answer) -> tuple[Node, float | None]:
        return a_node(version=False, **rebased.learned(node, answers)), rebased.read(node, answers).epoch_due

    def state(epoch: str) -> Answer:
        return result({"epoch": epoch, "epochStartTimestampMs": f"{BORN}900", "epochDurationMs": "86400000"})

    request = [("iotax_getLatestIotaSystemState", [])]
    node = a_node(version=False, known_chain="6364aad5")
    assert asked(node, newest()) == request
    node, due = probed(node, newest(), state("612"))
    assert due == BORN + 86_400
    assert asked(node, newest()) == []

    # A provider's lagging backend, say.
    node, due = probed(node, newest(epoch="613"), state("612"))
    assert due is None
    assert asked(node, newest(epoch="613")) == []
    later = newest(epoch="613", timestampMs=f"{BORN + 30}000")
    assert asked(replace(node, options={**node.options, "known_at": BORN + 30}), later) == request
