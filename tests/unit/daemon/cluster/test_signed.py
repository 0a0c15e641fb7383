"""Probe results between gateways survive JSON, and only signed ones are accepted."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.daemon.cluster.link import request_signature, response_signature, signatures_match
from nodegate.daemon.cluster.shared_probes import (
    ProbeReport,
    SharedObservation,
    fingerprint,
    read_report,
    report_json,
)
from nodegate.errors import Malformed
from nodegate.model import Failure, FailureKind, Instant, Node, Observation, Reading, Seconds

TEXT = st.text(max_size=20)
OPTIONAL = st.none() | TEXT
FLOATS = st.floats(0, 1e6, allow_nan=False).map(lambda number: round(number, 3))

READINGS = st.builds(
    Reading,
    height=st.none() | st.integers(0, 2**60),
    claimed_tip=st.none() | st.integers(0, 2**60),
    syncing=st.none() | st.booleans(),
    peers=st.none() | st.integers(0, 1000),
    chain=OPTIONAL,
    app=OPTIONAL,
    version=OPTIONAL,
    head_time=st.none() | FLOATS.map(Instant),
    exposed=st.lists(TEXT, max_size=3).map(tuple),
    features=st.none() | st.lists(TEXT, max_size=3).map(tuple),
    expected=st.booleans(),
    note=TEXT,
)
FAILURES = st.builds(Failure, kind=st.sampled_from(FailureKind), text=TEXT)
OBSERVATIONS = st.builds(
    Observation,
    node_id=TEXT,
    at=FLOATS.map(lambda age: Instant(-age)),
    outcome=READINGS | FAILURES,
    duration=FLOATS.map(Seconds),
    latency=st.none() | FLOATS.map(Seconds),
    address=OPTIONAL,
)
REPORTS = st.builds(
    ProbeReport,
    cursor=TEXT,
    observations=st.lists(st.builds(SharedObservation, TEXT, OBSERVATIONS), max_size=4).map(tuple),
    not_up=st.none() | st.dictionaries(TEXT, TEXT, max_size=3),
)


@given(REPORTS)
@settings(max_examples=200)
def test_a_report_survives_json(report: ProbeReport) -> None:
    assert read_report(report_json(report)) == report


@given(st.binary(max_size=80))
@settings(max_examples=200)
def test_arbitrary_bytes_raise_only_malformed(raw: bytes) -> None:
    with pytest.raises(Malformed):
        read_report(raw)


@pytest.mark.parametrize(
    "raw",
    [
        b'{"cursor": "a", "words": [{}]}',
        b'{"cursor": "a", "words": [{"node": "a", "print": "", "age": -1, "duration": 0, "reading": {}}]}',
        b'{"cursor": "a", "words": [{"node": "a", "print": "", "age": 1e300, "duration": 0, "reading": {}}]}',
        b'{"cursor": "a", "words": [{"node": "a", "print": "", "age": 0, "duration": 0, "failure": "x", "text": ""}]}',
        b'{"words": []}',
    ],
)
def test_impossible_results_are_malformed(raw: bytes) -> None:
    with pytest.raises(Malformed):
        read_report(raw)


def node(**changes: Any) -> Node:
    return Node(**({"id": "n", "url": "http://192.0.2.1:1", "kind": "iri"} | changes))


@pytest.mark.parametrize(
    "changes",
    [
        {"url": "http://192.0.2.2:1"},
        {"kind": "evm"},
        {"pool": "other"},
        {"tls_verify": False},
        {"options": {"a": 1}},
    ],
)
def test_a_node_that_is_probed_differently_has_another_fingerprint(changes: dict[str, object]) -> None:
    assert fingerprint(node(**changes)) != fingerprint(node())


def test_fields_that_do_not_affect_the_probe_do_not_change_the_fingerprint() -> None:
    assert fingerprint(node(weight=1, version=7)) == fingerprint(node())


@given(st.binary(min_size=1, max_size=40), st.binary(min_size=1, max_size=40), st.binary(max_size=60))
@settings(max_examples=100)
def test_a_signature_is_valid_for_only_one_secret_request_and_response(
    secret: bytes, other: bytes, body: bytes
) -> None:
    right = response_signature(secret, nonce="n1", body=body)
    assert signatures_match(right, response_signature(secret, nonce="n1", body=body))
    assert not signatures_match(right, response_signature(secret, nonce="n2", body=body))
    assert not signatures_match(right, response_signature(secret, nonce="n1", body=body + b"!"))
    if secret.rstrip(b"\0") != other.rstrip(b"\0"):  # HMAC pads its key with zeros
        assert not signatures_match(right, response_signature(other, nonce="n1", body=body))
    asked = request_signature(secret, path="/a", time="1", nonce="n1")
    assert not signatures_match(asked, request_signature(secret, path="/b", time="1", nonce="n1"))
    assert not signatures_match("é", asked)
