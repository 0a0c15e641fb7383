"""The protocol between nodegate and a provider, and the ledger's file."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.daemon.scaling.command import (
    MAX_OUTPUT_BYTES,
    environment,
    parse_started,
    request_document,
)
from nodegate.errors import BadDocument, Malformed
from nodegate.model import Instant, Intent, Status
from nodegate.planner.scaling.decide import RateMeter
from nodegate.planner.scaling.ledger import read_ledgers, write_ledgers
from nodegate.planner.scaling.values import (
    Action,
    Ledger,
    ManagedNode,
    Member,
    Phase,
    ScalingDecision,
    ScalingFacts,
)
from nodegate.settings.pools import ScalingSettings

FACTS = ScalingFacts(
    pool="main",
    rules=ScalingSettings(size=2, start=("start",), stop=("stop",)),
    now=Instant(0),
    members=(
        Member(id="a", url="http://a:1", kind="iri", status=Status.UP, since=Instant(0), intent=Intent.SERVE),
    ),
)
DECISION = ScalingDecision(action=Action.START, why="1 healthy node, 2 wanted", healthy=1, wanted=2)


def test_a_command_gets_the_same_request_on_stdin_and_in_its_environment() -> None:
    document = request_document(FACTS, DECISION, action=Action.START, node="n", kind="iri", url="")
    assert document == {
        "version": 1,
        "action": "start",
        "pool": "main",
        "kind": "iri",
        "node": "n",
        "url": None,
        "reason": "1 healthy node, 2 wanted",
        "healthy": 1,
        "wanted": 2,
        "nodes": [{"id": "a", "url": "http://a:1", "status": "up", "intent": "serve"}],
    }
    inherited = {"PATH": "/bin", "NODEGATE_NODE": "old"}
    assert environment(document, inherited) == {
        "PATH": "/bin",
        "NODEGATE_ACTION": "start",
        "NODEGATE_POOL": "main",
        "NODEGATE_KIND": "iri",
        "NODEGATE_NODE": "n",
        "NODEGATE_URL": "",
        "NODEGATE_REASON": "1 healthy node, 2 wanted",
    }


def test_a_start_response_needs_only_a_url() -> None:
    started = parse_started(b'{"url": "http://192.0.2.17:14265/"}')
    assert (started.url, started.weight, started.tls_verify) == ("http://192.0.2.17:14265", 100, True)
    assert parse_started(b'{"registers_itself": true}').url is None


@pytest.mark.parametrize(
    ("output", "words"),
    [
        (b"", "Invalid JSON"),
        (b"started machine 17", "Invalid JSON"),
        (b"{}", "url is missing"),
        (b'{"url": "192.0.2.17"}', "url: Value error, '192.0.2.17' is not a URL"),
        (b'{"url": "http://a:1", "wait": 3}', "wait: Extra inputs"),
        (b'{"url": "http://a:1", "weight": "9"}', "weight: Input should be a valid integer"),
        (b" " * (MAX_OUTPUT_BYTES + 1), "more than 65536 bytes"),
    ],
)
def test_an_invalid_start_response_is_explained(output: bytes, words: str) -> None:
    with pytest.raises(Malformed, match=words):
        parse_started(output)


@given(st.binary(max_size=200))
@settings(max_examples=200)
def test_no_output_raises_anything_else(output: bytes) -> None:
    with pytest.raises(Malformed) as caught:
        parse_started(b"\x00" + output)
    assert "\n" not in str(caught.value)


owns = st.builds(
    ManagedNode,
    id=st.from_regex("[a-z]{1,9}", fullmatch=True),
    kind=st.just("iri"),
    phase=st.sampled_from(Phase),
    started_at=st.floats(0, 1e9).map(Instant),
    at=st.floats(0, 1e9).map(Instant),
    joined=st.booleans(),
    missing_since=st.none() | st.floats(0, 1e9).map(Instant),
    url=st.sampled_from(["", "http://a:1"]),
)
ledgers = st.builds(
    Ledger,
    own=st.lists(owns, max_size=3).map(lambda found: {own.id: own for own in found}),
    acted_at=st.none() | st.floats(0, 1e9).map(Instant),
    acted=st.text(max_size=9),
    failure=st.text(max_size=9),
    failures=st.integers(0, 99),
    surplus_since=st.none() | st.floats(0, 1e9).map(Instant),
)


@given(st.dictionaries(st.sampled_from(["main", "evm"]), ledgers))
@settings(max_examples=100)
def test_ledgers_are_read_as_they_were_written(books: dict[str, Ledger]) -> None:
    assert read_ledgers(write_ledgers(books), file="scaling.json") == books


@pytest.mark.parametrize("text", ["", "[]", '{"format": 2, "pools": {}}', '{"format": 1, "pools": {"a": 1}}'])
def test_a_damaged_ledger_is_a_fault_and_not_an_empty_one(text: str) -> None:
    with pytest.raises(BadDocument, match=r"scaling\.json: not what nodegate wrote"):
        read_ledgers(text, file="scaling.json")


# The load


def fed(*samples: tuple[float, dict[str, int]]) -> float | None:
    meter = RateMeter()
    for at, counts in samples:
        meter.add(Instant(at), counts)
    return meter.rate()


def test_a_rate_needs_a_while() -> None:
    assert fed() is None
    assert fed((0, {"a": 0}), (4, {"a": 400})) is None
    assert fed((0, {"a": 0}), (5, {"a": 500})) == 100


def test_requests_counted_before_the_first_sample_are_not_load() -> None:
    assert fed((0, {"a": 1_000_000}), (10, {"a": 1_000_100})) == 10


def test_the_rate_survives_counter_resets_and_servers_that_come_and_go() -> None:
    assert fed((0, {"a": 500, "b": 100}), (5, {"a": 50, "b": 100}), (10, {"b": 120, "c": 30})) == 10


def test_the_rate_is_that_of_the_last_half_minute() -> None:
    busy = [(float(at), {"a": 100 * at}) for at in range(0, 41, 5)]
    calm = [(float(at), {"a": 4000}) for at in range(45, 90, 5)]
    assert fed(*busy) == 100
    assert fed(*busy, *calm) == 0
