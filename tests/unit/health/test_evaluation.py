from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.health.evaluation import restore_since
from nodegate.model import Failure, FleetHealth, Instant, NodeHealth, Reading, Status

Build = Callable[..., Any]


def test_a_node_is_unknown_until_its_first_probe_ends(fleet: Build) -> None:
    pool = fleet(1)
    pool.evaluate(5.0)
    first = pool["a"]
    assert (first.status, first.reasons, first.observed_at) == (
        Status.UNKNOWN,
        ("not probed yet",),
        None,
    )
    pool.evaluate(6.0)
    assert pool["a"] is first


def test_the_first_observation_counts_at_once(fleet: Build, refused: Failure) -> None:
    pool = fleet(2)
    pool.see(10.0, a=100, b=refused)
    assert pool.statuses() == "up down"
    assert pool["a"].reasons == ()
    assert pool["a"].since == 10.0
    assert pool["b"].reasons == ("connection refused",)
    assert pool["b"].rules == ("refused",)


def test_a_node_evaluated_before_its_first_probe_is_down_on_its_first_failure(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(1, fall=3)
    pool.evaluate(1.0)
    pool.see(2.0, a=refused)
    assert (pool["a"].status, pool["a"].failures) == (Status.DOWN, 1)


def test_a_down_on_one_first_failure_is_marked_as_such(fleet: Build, refused: Failure) -> None:
    pool = fleet(1, fall=3)
    for probe, failures in enumerate((1, 2, 3), start=1):
        pool.see(float(probe), a=refused)
        assert (pool["a"].status, pool["a"].failures, pool["a"].since) == (Status.DOWN, failures, 1.0)


def test_a_node_goes_down_after_fall_failures_and_the_reasons_count_them(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(1, fall=3)
    pool.see(1.0, a=100)
    pool.see(2.0, a=refused)
    assert (pool["a"].status, pool["a"].reasons) == (Status.UP, ("1 of 3 failures: connection refused",))
    assert (pool["a"].since, pool["a"].height, pool["a"].lag, pool["a"].address) == (1.0, 100, 0, "192.0.2.1")
    pool.see(3.0, a=refused)
    assert pool["a"].status is Status.UP
    pool.see(4.0, a=refused)
    assert (pool["a"].status, pool["a"].since, pool["a"].reasons) == (
        Status.DOWN,
        4.0,
        ("connection refused",),
    )


def test_a_lagging_node_goes_down_after_as_many_probes_as_an_unresponsive_one(fleet: Build) -> None:
    pool = fleet(3, fall=3, max_lag=1)
    for at, status in enumerate((Status.UP, Status.UP, Status.UP, Status.DOWN)):
        pool.see(float(at), a=900 if at else 1000, b=1000, c=1000)
        assert pool["a"].status is status


def test_a_node_that_hangs_is_down_at_once_and_comes_back_as_any_other(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(2, fall=3, rise=2)
    pool.see(1.0, a=100, b=100)
    pool.observe("a", 2.0, refused)
    pool.observations["a"] = replace(pool.observations["a"], hangs=True)
    pool.evaluate(2.0)
    assert (pool.statuses(), pool["a"].failures) == ("down up", 3)
    pool.see(3.0, a=100)
    assert pool["a"].status is Status.DOWN
    pool.see(4.0, a=100)
    assert pool["a"].status is Status.UP


def test_one_successful_probe_resets_the_failures(fleet: Build, refused: Failure) -> None:
    pool = fleet(1, fall=2)
    pool.see(0.0, a=100)
    for probe in range(1, 9, 2):
        pool.see(float(probe), a=refused)
        pool.see(float(probe + 1), a=100)
    assert pool["a"].status is Status.UP
    assert pool["a"].failures == 0


def test_a_node_comes_back_after_rise_successes_and_a_failure_resets_the_count(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(1, rise=2, fall=3)
    pool.see(1.0, a=refused)
    pool.see(2.0, a=100)
    assert (pool["a"].status, pool["a"].reasons) == (
        Status.DOWN,
        ("recovering: 1 of 2 good probes",),
    )
    pool.see(3.0, a=refused)
    assert pool["a"].failures >= 3, "a relapse is as down as before, not a first failure"
    pool.see(4.0, a=100)
    pool.see(5.0, a=100)
    assert (pool["a"].status, pool["a"].since, pool["a"].reasons) == (Status.UP, 5.0, ())


def test_an_observation_counts_once_however_often_it_is_evaluated(fleet: Build, refused: Failure) -> None:
    pool = fleet(1, fall=3)
    pool.see(1.0, a=100)
    pool.see(2.0, a=refused)
    for now in range(3, 20):
        pool.evaluate(float(now))
    assert (pool["a"].status, pool["a"].failures) == (Status.UP, 1)


def test_slowness_degrades_after_fall_and_heals_after_rise(fleet: Build) -> None:
    pool = fleet(1, rise=2, fall=3, max_latency=1.0)
    pool.see(0.0, a=100)
    for probe in (1, 2, 3):
        pool.observe("a", probe, 100, latency=2.0)
        pool.evaluate(probe)
        expected = Status.UP if probe < 3 else Status.DEGRADED
        assert pool["a"].status is expected
    assert pool["a"].reasons == ("latency 2 s (limit 1 s)",)
    pool.see(4.0, a=100)
    assert pool["a"].reasons == ("recovering: 1 of 2 good probes",)
    pool.see(5.0, a=100)
    assert pool["a"].status is Status.UP


def test_hard_failures_count_while_degraded_and_are_not_mixed_up_with_soft_ones(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(1, fall=3, max_latency=1.0)
    pool.observe("a", 0.0, 100, latency=2.0)
    pool.evaluate(0.0)
    assert pool["a"].status is Status.DEGRADED
    pool.see(1.0, a=refused)
    pool.see(2.0, a=refused)
    assert pool["a"].status is Status.DEGRADED
    pool.observe("a", 3.0, 100, latency=2.0)
    pool.evaluate(3.0)
    pool.see(4.0, a=refused)
    pool.see(5.0, a=refused)
    assert (pool["a"].status, pool["a"].reasons) == (
        Status.DEGRADED,
        ("2 of 3 failures: connection refused",),
    )
    pool.see(6.0, a=refused)
    assert pool["a"].status is Status.DOWN


def test_two_slow_responses_and_one_failure_do_not_eject_a_node(fleet: Build, refused: Failure) -> None:
    pool = fleet(1, fall=3, max_latency=1.0)
    pool.see(0.0, a=100)
    for probe in (1, 2):
        pool.observe("a", probe, 100, latency=2.0)
        pool.evaluate(probe)
    pool.see(3.0, a=refused)
    assert pool["a"].status is Status.DEGRADED


def test_the_wrong_chain_is_down_at_once_and_needs_rise_to_come_back(fleet: Build) -> None:
    pool = fleet(1, rise=2, fall=3, chain="main")
    right = Reading(height=1, chain="main")
    wrong = Reading(height=1, chain="other")
    pool.see(1.0, a=right)
    pool.see(2.0, a=wrong)
    assert (pool["a"].status, pool["a"].rules) == (Status.DOWN, ("chain",))
    assert pool["a"].failures >= 3, "it is not a lost packet"
    pool.see(3.0, a=right)
    assert pool["a"].status is Status.DOWN
    pool.see(4.0, a=right)
    assert pool["a"].status is Status.UP


def test_an_old_observation_makes_unknown_and_keeps_what_was_known(fleet: Build) -> None:
    pool = fleet(1, max_age=60.0)
    pool.see(1.0, a=100)
    pool.evaluate(61.0)
    assert pool["a"].status is Status.UP
    pool.evaluate(61.5)
    verdict = pool["a"]
    assert (verdict.status, verdict.since, verdict.address, verdict.height) == (
        Status.UNKNOWN,
        61.0,
        "192.0.2.1",
        100,
    )
    assert verdict.reasons == ("not probed for over 60 s",)
    pool.evaluate(99.0)
    assert pool["a"] == verdict


def test_after_stale_health_one_success_is_enough_but_one_failure_is_not(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(2, fall=3, max_age=60.0)
    pool.see(1.0, a=100, b=100)
    pool.evaluate(100.0)
    assert pool.statuses() == "unknown unknown"
    pool.see(101.0, a=100, b=refused)
    assert pool.statuses() == "up unknown"
    pool.see(102.0, b=refused)
    pool.see(103.0, b=refused)
    assert pool.statuses() == "up down"


def test_long_dead_nodes_stay_down_although_they_are_probed_less_often(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(1, max_age=60.0)
    pool.see(1.0, a=refused)
    pool.evaluate(68.0)
    assert pool["a"].status is Status.DOWN
    pool.see(90.0, a=refused)
    pool.see(91.0, a=refused)
    pool.evaluate(300.0)
    assert pool["a"].status is Status.UNKNOWN
    since = pool["a"].since
    pool.evaluate(500.0)
    assert pool["a"].since == since
    pool.see(301.0, a=refused)
    assert pool["a"].status is Status.DOWN, "its failures are counted on from before"


def test_an_observation_that_was_dropped_makes_a_node_new_again(fleet: Build) -> None:
    pool = fleet(1)
    pool.see(1.0, a=100)
    del pool.observations["a"]
    pool.evaluate(2.0)
    assert (pool["a"].status, pool["a"].address) == (Status.UNKNOWN, None)


def test_the_proven_address_is_the_last_one_that_answered_well(fleet: Build, refused: Failure) -> None:
    pool = fleet(1, fall=1)
    pool.see(1.0, a=100)
    pool.observe("a", 2.0, refused)
    pool.observations["a"] = replace(pool.observations["a"], address="198.51.100.9")
    pool.evaluate(2.0)
    assert (pool["a"].status, pool["a"].address) == (Status.DOWN, "192.0.2.1")
    pool.observe("a", 3.0, Reading(height=100, syncing=True))
    pool.observations["a"] = replace(pool.observations["a"], address="198.51.100.9")
    pool.evaluate(3.0)
    assert pool["a"].address == "192.0.2.1"


@pytest.mark.parametrize(
    ("others", "expected"),
    [((1000, 1000), "up"), ((1000,), "up"), ((1005, 1003), "up"), ((1030, 1030), "down"), ((1030,), "down"), ((10,), "down"), ((), "down")],
)  # fmt: skip
def test_where_the_pool_stands_decides_over_a_node_that_calls_itself_syncing(
    fleet: Build, others: tuple[int, ...], expected: str
) -> None:
    pool = fleet(1 + len(others), max_lag=8, fall=1)
    for at in (1.0, 3.0):
        pool.see(at, a=Reading(height=1000, syncing=True), **dict(zip("bc", others, strict=False)))
    assert pool["a"].status == expected
    assert ("syncing" in " ".join(pool["a"].reasons)) is (expected == "down")


@pytest.mark.parametrize(
    ("tip", "syncing", "reason", "rules"),
    [
        (1040, True, "syncing, 40 blocks behind (limit 8)", ("lag", "syncing")),
        (9000, True, "syncing, 8,000 blocks behind (limit 8)", ("lag", "syncing")),
        (1020, True, "syncing, 40 blocks behind the pool (limit 8)", ("lag", "syncing")),
        (1040, False, "40 blocks behind (limit 8)", ("lag",)),
        (None, False, "40 blocks behind the pool (limit 8)", ("lag",)),
    ],
)
def test_only_the_largest_lag_is_reported_in_the_unit_of_the_kind(
    fleet: Build, tip: int | None, syncing: bool, reason: str, rules: tuple[str, ...]
) -> None:
    pool = fleet(3, max_lag=8, unit="block")
    pool.see(1.0, a=Reading(height=1000, claimed_tip=tip, syncing=syncing), b=1040, c=1040)
    assert (pool["a"].status, pool["a"].reasons, pool["a"].rules) == (Status.DOWN, (reason,), rules)


def test_no_blocks_are_allowed_for_the_time_between_probes_until_the_pools_pace_is_known(
    fleet: Build,
) -> None:
    pool = fleet(4)
    pool.see(1.0, a=1000, b=1000, c=1000)
    pool.see(11.0, d=Reading(height=990, syncing=True))
    assert (pool["d"].status, pool["d"].rules) == (Status.DOWN, ("syncing",))


def test_nodes_that_all_report_syncing_do_not_vouch_for_each_other(fleet: Build) -> None:
    pool = fleet(3)
    pool.see(1.0, **dict.fromkeys("abc", Reading(height=0, syncing=True)))
    assert pool.statuses() == "down down down"


@given(
    heights=st.lists(st.integers(0, 3000), min_size=1, max_size=5),
    mine=st.integers(0, 3000),
    tip=st.none() | st.integers(0, 3000),
)
@settings(max_examples=200)
def test_calling_itself_syncing_never_makes_a_node_healthier(
    fleet: Build, heights: list[int], mine: int, tip: int | None
) -> None:
    statuses = []
    for syncing in (False, True):
        pool = fleet(1 + len(heights), max_lag=8, fall=1)
        reading = Reading(height=mine, claimed_tip=None if tip is None else max(mine, tip), syncing=syncing)
        pool.see(1.0, a=reading, **dict(zip("bcdef", heights, strict=False)))
        statuses.append(pool["a"].status)
    order = (Status.UP, Status.DEGRADED, Status.DOWN)
    assert order.index(statuses[0]) <= order.index(statuses[1])


def test_a_nodes_long_version_text_is_cut(fleet: Build) -> None:
    pool = fleet(1)
    pool.see(1.0, a=Reading(height=1, version="1.0\n" + "x" * 10_000))
    assert len(pool["a"].version) < 100
    assert pool["a"].version.isprintable()


def model_status(outcomes: list[str], rise: int, fall: int) -> Status:
    """The table in the docstring of nodegate.health.evaluation, written down a second time without counters."""
    seen: list[str] = []
    status = Status.UNKNOWN
    for outcome in outcomes:
        seen.append(outcome)
        if len(seen) == 1:
            status = {"up": Status.UP, "slow": Status.DEGRADED, "down": Status.DOWN}[outcome]
            start = 1
            continue
        run = seen[start:]
        if seen[-fall:] == ["down"] * fall and status is not Status.DOWN:
            status = Status.DOWN
            start = len(seen)
        elif status is Status.UP and len(run) >= fall and all(o != "up" for o in run[-fall:]):
            status = Status.DEGRADED
            start = len(seen)
        elif status is Status.DEGRADED and len(run) >= rise and all(o == "up" for o in run[-rise:]):
            status = Status.UP
            start = len(seen)
        elif status is Status.DOWN and len(run) >= rise and all(o != "down" for o in run[-rise:]):
            status = {"up": Status.UP, "slow": Status.DEGRADED}[outcome]
            start = len(seen)
    return status


@given(
    outcomes=st.lists(st.sampled_from(["up", "slow", "down"]), min_size=1, max_size=25),
    rise=st.integers(1, 4),
    fall=st.integers(1, 4),
    passes=st.integers(1, 3),
)
@settings(max_examples=200)
def test_the_state_machine_matches_its_model(
    fleet: Build, refused: Failure, outcomes: list[str], rise: int, fall: int, passes: int
) -> None:
    pool = fleet(1, rise=rise, fall=fall, max_latency=1.0)
    for at, outcome in enumerate(outcomes):
        pool.observe(
            "a", float(at), refused if outcome == "down" else 100, latency=2.0 if outcome == "slow" else 0.1
        )
        for repeat in range(passes):
            pool.evaluate(at + repeat / 10)
    assert pool["a"].status is model_status(outcomes, rise, fall)
    assert (pool["a"].reasons == ()) <= (pool["a"].status is Status.UP)


@given(
    heights=st.lists(
        st.lists(st.one_of(st.none(), st.integers(0, 50), st.just(10**30)), min_size=4, max_size=4),
        min_size=1,
        max_size=8,
    ),
    later=st.floats(0, 30),
)
@settings(max_examples=100)
def test_evaluation_is_idempotent(
    fleet: Build, refused: Failure, heights: list[list[int | None]], later: float
) -> None:
    pool = fleet(4, max_lag=1)
    at = 0.0
    for row in heights:
        at += 2.0
        pool.see(at, **{name: refused if h is None else h for name, h in zip("abcd", row, strict=True)})
    before: FleetHealth = pool.health
    assert pool.evaluate(at) == before
    assert pool.evaluate(at + later) == before


@pytest.mark.parametrize("size", [1, 5])
def test_verdicts_are_on_the_nodes_of_the_inventory_and_no_others(fleet: Build, size: int) -> None:
    pool = fleet(size)
    pool.see(1.0, **dict.fromkeys(pool.nodes, 7))
    gone, _ = pool.nodes.popitem()
    pool.evaluate(2.0)
    assert gone not in pool.health.nodes
    assert set(pool.health.nodes) == set(pool.nodes)


@pytest.mark.parametrize(
    ("status", "then", "since"), [(Status.UP, 3.0, 3.0), (Status.DOWN, 3.0, 5.0), (Status.UP, 9.0, 5.0)]
)
def test_a_node_that_is_as_in_an_earlier_run_has_been_so_since(status: Status, then: float, since: float):
    evaluated = FleetHealth(nodes={"a": NodeHealth(node_id="a", status=Status.UP, since=Instant(5.0))})
    standing = {"a": (status, Instant(then)), "gone": (status, Instant(then))}
    assert restore_since(evaluated, standing).nodes["a"].since == since


def test_a_node_with_an_old_head_is_reported_as_syncing_while_its_height_rises(fleet: Build) -> None:
    pool = fleet(1, max_head_age=60.0)
    reasons = []
    for at, height in enumerate((1000, 1200, 1200), start=40 * 86_400):
        pool.see(float(at), a=Reading(height=height, head_time=Instant(0.0)))
        reasons += pool["a"].reasons
    assert reasons == [
        "syncing or stalled at height 1,000, 40 days behind (limit 60 s)",
        "syncing at height 1,200, 40 days behind (limit 60 s)",
        "syncing or stalled at height 1,200, 40 days behind (limit 60 s)",
    ]
