"""Kind `beacon`: the probe's requests, how responses are read, and what its policy allows."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.beacon import OPTIONAL_PATHS, Beacon
from nodegate.chains.beacon.blobs import is_empty_list, probe_blobs
from nodegate.errors import Malformed
from nodegate.health.rules import assess
from nodegate.kinds.policies import load_policy
from nodegate.model import Answer, Instant, Node, Reading, Seconds, Status
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request

beacon = Beacon()
STATE = {"head_slot": "12000320", "sync_distance": "1", "is_syncing": False, "is_optimistic": False}
ANSWERS: tuple[Any, ...] = (
    {"version": "Prysm/v6.0.4 (linux amd64)"},
    {"connected": "80", "disconnected": "3"},
    {"chain_id": "1", "address": "0x00000000219ab540356cbb839cbe05303d7705fa"},
    {"finalized": {"epoch": "375008", "root": "0xab"}},
    {"header": {"message": {"slot": "1"}}},
)


def a_node(**options: int) -> Node:
    return Node(id="n", url="http://192.0.2.1:5052", kind="beacon", options=options)


def an_answer(data: Any, status: int = 200) -> Answer:
    raw = data if isinstance(data, bytes) else json.dumps({"data": data}).encode()
    return Answer(status=status, body=raw, duration=Seconds(0.01))


def read(*further: Any, node: Node | None = None, **state: Any) -> Reading:
    return beacon.read(node or a_node(), (an_answer({**STATE, **state}), *map(an_answer, further or ANSWERS)))


def findings(reading: Reading) -> list[tuple[Status, str]]:
    found = assess(reading, beacon.criteria, now=Instant(0), latency=Seconds(0.1))
    return [(each.severity, each.rule) for each in found]


def test_the_probe_reads_the_slot_first_and_then_the_optional_fields() -> None:
    (question,) = beacon.ask(a_node(), ())
    assert (question.method, question.path, question.optional) == ("GET", "/eth/v1/node/syncing", False)
    further = beacon.ask(a_node(), (an_answer(STATE),))
    assert [each.path for each in further] == list(OPTIONAL_PATHS)
    assert all(each.optional and each.parallel for each in further)
    (oldest,) = beacon.ask(a_node(), (an_answer(STATE), *map(an_answer, ANSWERS[:-1])))
    assert (oldest.path, oldest.optional) == ("/eth/v1/beacon/headers/1", True)
    assert beacon.ask(a_node(), (an_answer(STATE), *map(an_answer, ANSWERS))) == ()
    assert read() == Reading(
        height=12000320,
        claimed_tip=12000321,
        syncing=False,
        peers=80,
        chain="1",
        app="Prysm",
        version="6.0.4",
        healthy=True,
        epoch=375008,
        first_block=0,
    )
    assert findings(read()) == []


def test_fields_that_the_node_does_not_expose_are_unknown() -> None:
    closed = (an_answer(b"", 0), an_answer(b"<html>", 200), an_answer({}, 403), an_answer([]))
    reading = beacon.read(a_node(), (an_answer(STATE), *closed))
    assert (reading.height, reading.peers, reading.chain, reading.epoch) == (12000320, None, None, None)
    assert reading.expected


@pytest.mark.parametrize(
    ("state", "rule"),
    [
        ({"el_offline": True}, "healthy"),
        ({"is_optimistic": True}, "healthy"),
        ({"sync_distance": "3"}, "lag"),
        ({"is_syncing": True, "sync_distance": "900"}, "syncing"),
        ({"is_syncing": True, "sync_distance": "1"}, "syncing"),
    ],
)
def test_a_node_that_cannot_serve_validators_is_down(state: dict[str, Any], rule: str) -> None:
    assert (Status.DOWN, rule) in findings(read(**state))


def test_a_node_that_follows_the_clock_and_finalizes_nothing_is_down() -> None:
    def finalized(epoch: int) -> tuple[Any, ...]:
        return (*ANSWERS[:3], {"finalized": {"epoch": str(epoch)}})

    head = 12000320 // 32
    assert read(*finalized(head - 10)).expected
    stuck = read(*finalized(head - 11))
    assert findings(stuck) == [(Status.DOWN, "expected")]
    assert stuck.note == "its last finalized epoch is 11 behind its head: it may be on a fork"
    assert read(*finalized(head - 11), node=a_node(max_unfinalized=11)).expected
    assert beacon.faults(a_node(max_unfinalized=0)) == (
        "max_unfinalized: write a whole number of at least 1, not 0",
    )


@given(st.binary(max_size=200), st.sampled_from([200, 500, 404]))
def test_any_first_response_is_a_reading_or_malformed(body: bytes, status: int) -> None:
    try:
        reading = beacon.read(a_node(), (an_answer(body, status),))
    except Malformed:
        return
    assert reading.height is not None


@pytest.mark.parametrize(
    ("request_line", "said"),
    [
        ("GET /eth/v1/node/health", "health"),
        ("GET /eth/v1/beacon/states/head/root", "state"),
        ("GET /eth/v1/beacon/states/head/validators?id=1", "validators"),
        ("POST /eth/v1/beacon/states/head/validator_balances", "validators"),
        ("GET /eth/v1/beacon/states/head/validators/1", "validator"),
        ("GET /eth/v2/beacon/blocks/head", "blocks"),
        ("POST /eth/v2/beacon/blocks?broadcast_validation=gossip", "submit_block"),
        ("GET /eth/v1/events?topics=head", "events"),
        ("POST /eth/v1/validator/duties/attester/7", "duties"),
        ("GET /eth/v1/validator/attestation_data?slot=1", "validator_reads"),
        ("POST /eth/v1/validator/prepare_beacon_proposer", "validator_writes"),
        ("GET /eth/v3/validator/blocks/5?randao_reveal=0x", "new_block"),
        ("GET /eth/v2/debug/beacon/states/finalized", "whole_state"),
        ("GET /eth/v1/node/peers", "method-denied"),
        ("GET /eth/v1/node/identity", "method-denied"),
        ("GET /eth/v1/debug/fork_choice", "method-denied"),
        ("POST /eth/v1/beacon/rewards/attestations/7", "attestation_rewards"),
        ("POST /prysm/validators/performance", "prysm_performance"),
        ("POST /nimbus/v1/timesync", "nimbus_timesync"),
        ("GET /lighthouse/staking", "lighthouse_staking"),
        ("GET /lighthouse/nat", "path-unknown"),
    ],
)
def test_the_policy_is_for_validators_explorers_and_checkpoint_sync(request_line: str, said: str) -> None:
    method, target = request_line.split(" ")
    body, headers = (b"[]", [("content-type", b"application/json")]) if method == "POST" else (b"", [])
    request = GuardRequest(method=method, target=target.encode(), headers=headers, body=body)
    verdict = validate_request(load_policy("beacon").policy, request)
    assert (verdict.facts.method if verdict.facts else verdict.rule) == said


def test_unfinalized_epochs_up_to_the_configured_limit_are_not_a_fork() -> None:
    state = {"head_slot": str(32 * 375_018 + 31)}
    assert read(**state).expected
    assert not read(**state, node=a_node(max_unfinalized=9)).expected
    assert read(head_slot=str(32 * 375_019), node=a_node(max_unfinalized=11)).expected
    assert not read(head_slot=str(32 * 375_019)).expected


@pytest.mark.parametrize(
    ("body", "is_empty"),
    [(b'{"finalized":true,"data":[]}', True), (b"", True), (b'{"data":["0x01"]}', False), (b"\0\1", False)],
)
def test_an_empty_list_of_blobs_is_recognised_in_json_and_ssz(body: bytes, is_empty: bool) -> None:
    assert is_empty_list(body) is is_empty


@pytest.mark.parametrize(("status", "first_slot"), [(200, 320), (404, 0), (503, None), (0, None)])
def test_the_first_slot_with_blobs_is_learned_unless_its_request_has_failed(
    status: int, first_slot: int | None
) -> None:
    spec = b'{"data":{"DENEB_FORK_EPOCH":"10","SLOTS_PER_EPOCH":"32"}}' if status == 200 else b""
    search = probe_blobs(Node(id="a", url="http://192.0.2.1:5052", kind="beacon", pool="main"), 1_000_000, 0)
    (request,) = next(search)
    assert request.path == "/eth/v1/config/spec"
    response = Answer(status=status, body=spec, duration=Seconds(0.0))
    try:
        while True:
            search.send((response,))
            response = Answer(status=503, body=b"", duration=Seconds(0.0))
    except StopIteration as end:
        learned = end.value
    assert learned.get("deneb_slot") == first_slot
