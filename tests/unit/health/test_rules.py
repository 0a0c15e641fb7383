from __future__ import annotations

import math
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.health.formats import listed, parse_version, quoted, short
from nodegate.health.rules import RULES, assess, criteria_of, sync_progress
from nodegate.kinds import adapter_of
from nodegate.model import Criteria, Instant, Reading, Seconds, Status
from nodegate.settings.pools import PoolSettings

HEALTHY = Reading(
    height=1204,
    claimed_tip=1204,
    syncing=False,
    peers=5,
    chain="C",
    app="IRI",
    version="1.8.6-RELEASE",
    head_time=Instant(995.0),
    features=("snapshotPruning", "RemotePOW"),
)
STRICT = Criteria(
    max_lag=1,
    min_peers=2,
    min_version="1.5.0",
    app="IRI",
    chain="C",
    max_latency=Seconds(1.0),
    max_head_age=Seconds(30.0),
    require_pow=True,
)


def found(
    reading: Reading, criteria: Criteria = STRICT, latency: float | None = 0.1
) -> list[tuple[str, Status, str]]:
    seconds = None if latency is None else Seconds(latency)
    return [
        (finding.rule, finding.severity, finding.text)
        for finding in assess(reading, criteria, now=Instant(1000.0), latency=seconds)
    ]


def changed(**fields: object) -> Reading:
    return replace(HEALTHY, **fields)


def test_a_healthy_reading_has_no_findings() -> None:
    assert found(HEALTHY) == []


def test_without_criteria_an_empty_reading_passes() -> None:
    assert found(Reading(), Criteria()) == []


@pytest.mark.parametrize(
    ("fields", "rule", "severity", "words"),
    [
        ({"expected": False, "note": "status 503"}, "expected", Status.DOWN, "status 503"),
        ({"expected": False}, "expected", Status.DOWN, "unexpected response"),
        ({"syncing": True, "head_time": Instant(960.0)}, "syncing", Status.DOWN, "syncing"),
        ({"healthy": False}, "healthy", Status.DOWN, "reports that it is not healthy"),
        ({"height": 1197}, "lag", Status.DOWN, "7 heights behind (limit 1)"),
        ({"peers": 1}, "peers", Status.DOWN, "peer count 1 (minimum 2)"),
        ({"version": "1.4.9"}, "version", Status.DOWN, "'1.4.9' is too old (minimum 1.5.0)"),
        ({"version": "unstable"}, "version", Status.DOWN, "cannot be compared"),
        ({"app": "HORNET"}, "app", Status.DOWN, "is 'HORNET', not 'IRI'"),
        ({"chain": "D"}, "chain", Status.DOWN, "on the wrong chain: 'D', not 'C'"),
        ({"head_time": Instant(960.0)}, "head age", Status.DOWN, "40 s old (limit 30 s)"),
        ({"head_time": Instant(math.nan)}, "head age", Status.DOWN, "nan"),
        ({"head_time": Instant(1100.0)}, "head age", Status.DEGRADED, "100 s in the future"),
        ({"features": ()}, "pow", Status.DOWN, "does not offer proof of work"),
        ({"exposed": ("getNeighbors",)}, "exposed", Status.DEGRADED, "getNeighbors"),
        ({"height": -1, "claimed_tip": None}, "height", Status.DOWN, "invalid height: -1"),
        ({"claimed_tip": 2**64}, "height", Status.DOWN, "invalid tip"),
    ],
)
def test_each_rule_describes_its_finding(
    fields: dict[str, object], rule: str, severity: Status, words: str
) -> None:
    first = found(changed(**fields))[0]
    assert first[:2] == (rule, severity)
    assert words in first[2]


@pytest.mark.parametrize("field", ["height", "peers", "version", "app", "chain", "head_time", "features"])
def test_a_field_that_a_rule_needs_and_the_node_does_not_report_marks_it_down(field: str) -> None:
    findings = found(changed(**{field: None}))
    assert [status for _, status, _ in findings] == [Status.DOWN]
    assert "does not report" in findings[0][2]


@pytest.mark.parametrize("fields", [{"height": 1203}, {"head_time": Instant(970.0)}, {"peers": 2}])
def test_a_value_at_the_limit_has_no_finding(fields: dict[str, object]) -> None:
    assert found(changed(**fields)) == []


@pytest.mark.parametrize(("age", "severity"), [(239, Status.DOWN), (240, Status.DEGRADED)])
def test_a_node_that_reports_itself_unhealthy_is_only_degraded_while_its_network_is_stalled(
    age: int, severity: Status
) -> None:
    ill = Reading(healthy=False, head_time=Instant(1000.0 - age))
    ((rule, status, text),) = found(ill, Criteria())
    assert (rule, status) == ("healthy", severity)
    assert ("240 s old" in text) is (severity is Status.DEGRADED)


def test_long_lists_and_strings_from_a_node_are_truncated() -> None:
    assert listed("abcde") == "a, b, c, d, e"
    assert listed("abcdefg") == "a, b, c, d, e and 2 more"
    assert (quoted("x" * 80), quoted("x" * 81)) == (f"'{'x' * 80}'", f"'{'x' * 80}…'")
    assert (short("x" * 80), short("x" * 90), short("a\nb")) == ("x" * 80, "x" * 80, "a b")


@pytest.mark.parametrize(
    ("kind", "unit"),
    [
        ("evm", "block"), ("beacon", "slot"), ("iri", "milestone"), ("hornet", "milestone"), ("http", "height"),
        ("rebased", "checkpoint"), ("rebased-graphql", "checkpoint"), ("rebased-grpc", "checkpoint"),
    ],
)  # fmt: skip
def test_lag_is_reported_in_the_unit_of_the_kind(kind: str, unit: str) -> None:
    criteria = criteria_of(adapter_of(kind).criteria, PoolSettings(max_lag=0))
    texts = [found(changed(height=1204 - lag), criteria)[0][2] for lag in (1, 2)]
    assert texts == [f"1 {unit} behind (limit 0)", f"2 {unit}s behind (limit 0)"]


def test_a_tip_that_the_kind_cannot_know_is_left_to_the_pool() -> None:
    assert found(changed(claimed_tip=None, syncing=None)) == []


@pytest.mark.parametrize(
    ("height", "tip", "age", "counts_as_syncing"),
    [
        (1204, 1204, 5.0, False),  # its newest block is the network's
        (1204, 1204, 7200.0, True),
        (1204, 1204, None, True),
        (1204, 1205, 7200.0, False),  # it names how far it has to go, and that is near
        (1204, 9999, 7200.0, True),
        (1204, None, 7200.0, True),
        (1204, 1204, -300.0, True),  # a clock that is wrong proves nothing
        (0, 0, 7200.0, False),  # a development chain that nobody has used yet
        (0, 0, 1e9, True),  # a node that has yet to fetch everything
    ],
)
def test_a_node_that_reports_syncing_counts_as_syncing_unless_its_own_numbers_disprove_it(
    height: int, tip: int | None, age: float | None, counts_as_syncing: bool
) -> None:
    head = None if age is None else Instant(1000.0 - age)
    reading = Reading(height=height, claimed_tip=tip, syncing=True, head_time=head)
    findings = found(reading, Criteria(max_lag=8))
    assert ("syncing" in [rule for rule, _, _ in findings]) is counts_as_syncing


def test_a_node_that_reports_only_an_old_head_is_degraded() -> None:
    rested = Reading(height=7, head_time=Instant(600.0), rested=Seconds(300.0))
    assert [(rule, status) for rule, status, _ in found(rested, Criteria())] == [
        ("head age", Status.DEGRADED)
    ]
    assert not found(replace(rested, head_time=Instant(700.0)), Criteria())
    assert not found(rested, Criteria(max_head_age=Seconds(500.0)))
    assert not found(replace(rested, height=0), Criteria())  # a new chain with nothing to do


def test_high_or_unmeasured_latency_is_a_finding() -> None:
    assert found(HEALTHY, latency=1.5) == [("latency", Status.DEGRADED, "latency 1.5 s (limit 1 s)")]
    assert [rule for rule, _, _ in found(HEALTHY, latency=None)] == ["latency"]


def test_the_wrong_chain_is_named_before_everything_else() -> None:
    reading = changed(chain="D", peers=0, syncing=True, head_time=None)
    assert [rule for rule, _, _ in found(reading, replace(STRICT, max_head_age=None))] == [
        "chain",
        "syncing",
        "peers",
    ]


def test_an_invalid_minimum_version_is_a_finding() -> None:
    ((rule, status, text),) = found(HEALTHY, Criteria(min_version="newest"))
    assert (rule, status) == ("version", Status.DOWN)
    assert "correct the setting" in text


@pytest.mark.parametrize(
    ("older", "newer"),
    [
        ("1.9.9", "1.10.0"), ("1.5.6", "1.8.6-RELEASE"), ("1.8.0-beta", "1.8.0"), ("1.8.0-rc1", "1.8.0-RELEASE"),
        ("v1.13.4-stable-3f907d6a", "v1.13.5"), ("1", "1.0.1"), ("1.4.2.1", "1.5"), ("1.7.9", "1.8.0-beta"),
    ],
)  # fmt: skip
def test_versions_are_compared_as_versions(older: str, newer: str) -> None:
    first = parse_version(older)
    second = parse_version(newer)
    assert first is not None
    assert second is not None
    assert first < second


@pytest.mark.parametrize(("one", "other"), [("1.5", "1.5.0"), ("v1.8.6", "1.8.6-RELEASE"), (" 1.0 ", "1")])
def test_equal_versions_are_equal(one: str, other: str) -> None:
    assert parse_version(one) == parse_version(other) is not None


@pytest.mark.parametrize("text", ["", "latest", "1..2", "1.2.", "x1.2", "1." * 50, "9" * 5000, "²"])
def test_an_invalid_version_is_parsed_as_none(text: str) -> None:
    assert parse_version(text) is None


def test_a_pools_settings_override_the_kinds_defaults_field_by_field() -> None:
    merged = criteria_of(STRICT, PoolSettings(max_lag=5, chain="X", min_peers=0))
    assert (merged.max_lag, merged.chain, merged.min_peers) == (5, "X", 0)
    assert (merged.app, merged.max_latency, merged.require_pow) == ("IRI", 1.0, True)
    assert criteria_of(STRICT, PoolSettings()) == STRICT


_SCALARS = st.one_of(st.none(), st.integers(), st.integers(min_value=0, max_value=3000), st.just(16**5000))
_READINGS = st.builds(
    Reading,
    height=_SCALARS,
    claimed_tip=_SCALARS,
    syncing=st.sampled_from([None, True, False]),
    peers=_SCALARS,
    chain=st.none() | st.text(max_size=200),
    app=st.none() | st.text(max_size=200),
    version=st.none() | st.text(max_size=200),
    head_time=st.none() | st.floats(),
    exposed=st.lists(st.text(max_size=50), max_size=8).map(tuple),
    features=st.none() | st.lists(st.text(max_size=9), max_size=3).map(tuple),
    expected=st.booleans(),
    note=st.text(max_size=2000),
)


@given(reading=_READINGS, latency=st.none() | st.floats(min_value=0, max_value=1e6))
@settings(max_examples=200)
def test_any_reading_gives_short_printable_findings_and_never_an_exception(
    reading: Reading, latency: float | None
) -> None:
    seconds = None if latency is None else Seconds(latency)
    findings = assess(reading, STRICT, now=Instant(1000.0), latency=seconds)
    assert len(findings) <= len(RULES)
    for finding in findings:
        assert finding.text.isprintable()
        assert 0 < len(finding.text) < 600
        assert finding.severity in {Status.DEGRADED, Status.DOWN}


def test_sync_progress_names_the_distance_and_is_empty_for_a_current_node() -> None:
    criteria = Criteria(unit="block", max_lag=8)
    syncing = Reading(height=100, claimed_tip=5100, syncing=True)
    assert sync_progress(syncing, criteria, now=Instant(0.0)) == "syncing, 5,000 blocks behind (limit 8)"
    assert sync_progress(Reading(height=100), criteria, now=Instant(0.0)) == ""
