from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model import Failure, Instant, Intent, Reading, Status

Build = Callable[..., Any]
HUGE = 10**400


def walked(
    pool: Any, *, step: float = 10.0, start: int = 1000, advances: int = 20, every: float = 2.0
) -> float:
    """Let all nodes of `pool` walk together until the pool has learned its step; returns the time."""
    at = 0.0
    while at <= advances * step:
        pool.see(at, **dict.fromkeys(pool.nodes, start + int(at // step)))
        at += every
    return at


def test_the_quorum_is_the_largest_height_that_a_majority_reached(fleet: Build) -> None:
    pool = fleet(5)
    pool.see(1.0, a=10, b=11, c=12, d=13, e=14)
    assert pool.height == 12
    assert pool.health.pools["main"].voters == 5


@pytest.mark.parametrize("size", [3, 4, 5, 7])
@pytest.mark.parametrize("lie", [0, 500, 1100, 10**6, 2**63 - 1, 2**63, HUGE, -5])
def test_one_liar_neither_leads_nor_sinks_anyone(fleet: Build, size: int, lie: int) -> None:
    pool = fleet(size, max_lag=1)
    for at in range(0, 60, 2):
        honest = 1000 + at // 10
        pool.see(float(at), **(dict.fromkeys(pool.nodes, honest) | {"a": lie}))
        assert pool.height == honest
        assert all(pool[name].status is Status.UP for name in list(pool.nodes)[1:])
        assert pool["a"].status is Status.DOWN


@given(
    honest=st.lists(st.integers(1000, 1010), min_size=2, max_size=6),
    lies=st.lists(st.one_of(st.integers(-10, 3000), st.just(HUGE)), min_size=1, max_size=12),
    tips=st.lists(st.one_of(st.none(), st.integers(0, 10**20)), min_size=12, max_size=12),
)
@settings(max_examples=150)
def test_no_liar_moves_the_quorum_out_of_the_honest_range(
    fleet: Build, honest: list[int], lies: list[int], tips: list[int | None]
) -> None:
    pool = fleet(len(honest) + 1, max_lag=10)
    names = list(pool.nodes)
    for at, (lie, tip) in enumerate(zip(lies, tips, strict=False)):
        readings: dict[str, Any] = {name: base + at for name, base in zip(names[1:], honest, strict=True)}
        pool.see(2.0 * at, a=Reading(height=lie, claimed_tip=tip), **readings)
        assert min(honest) + at <= pool.height <= max(honest) + at
        assert {name for name in names[1:] if pool[name].status is not Status.UP} == set()


def test_a_liar_that_wavers_between_honest_nodes_does_not_change_the_learned_pace(fleet: Build) -> None:
    pool = fleet(3, max_lag=10)
    for tick in range(600):
        true = 1000 + tick // 30  # one height a minute
        pool.see(2.0 * tick, a=true - 4 + tick % 5, b=true - 4, c=true)
        assert (pool["b"].status, pool["c"].status) == (Status.UP, Status.UP)
    assert pool.health.pools["main"].step > 20


def test_a_jumping_liar_does_not_shake_the_others(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    for at in range(0, 40, 2):
        pool.see(float(at), a=(10**9 if at % 4 else 5), b=1000 + at // 10, c=1000 + at // 10)
        assert (pool["b"].status, pool["c"].status) == (Status.UP, Status.UP)


def test_a_false_height_that_arrives_first_is_detected_by_the_quorum(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.1, a=10**6)
    assert (pool["a"].status, pool.height) == (Status.UP, None)
    pool.see(0.2, b=1000)
    assert pool.statuses() == "up up unknown"
    pool.see(0.3, c=1000)
    assert pool.statuses() == "down up up"
    assert "ahead of the pool's tip 1,000" in pool["a"].reasons[0]
    assert pool["a"].failures >= 3, "this is not one lost packet"


@pytest.mark.parametrize("is_known", [True, False], ids=["running", "just started"])
def test_a_probe_from_before_a_rewind_shows_no_lead_but_later_ones_do(fleet: Build, is_known: bool) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.0, **dict.fromkeys("abc" if is_known else "a", 1030))
    pool.see(1.0, b=1000, c=1000)
    assert (pool.statuses(), pool.height) == ("up up up", 1000)
    for at in (1.1, 1.2, 1.3):
        pool.see(at, a=1030, b=1000, c=1000)
    assert pool.statuses() == "down up up"
    assert "30 heights ahead of the pool's tip" in pool["a"].reasons[0]


def test_the_lag_reason_states_the_numbers(fleet: Build) -> None:
    pool = fleet(3, max_lag=1, fall=1)
    pool.see(0.0, a=1197, b=1204, c=1204)
    assert pool["a"].status is Status.DOWN
    assert pool["a"].reasons == ("7 heights behind the pool (limit 1)",)
    assert pool["a"].lag == 7


def test_a_node_may_be_behind_by_max_lag(fleet: Build) -> None:
    pool = fleet(3, max_lag=7, fall=1)
    pool.see(0.0, a=1197, b=1204, c=1204)
    assert pool.statuses() == "up up up"


def test_a_node_that_is_slightly_ahead_stays_up(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.0, a=1005, b=1000, c=1000)
    assert pool.statuses() == "up up up"
    assert pool["a"].lag == 0


def test_the_well_connected_are_not_called_liars_by_a_majority_that_admits_to_be_syncing(
    fleet: Build,
) -> None:
    pool = fleet(5, max_lag=1)
    behind = Reading(height=500, claimed_tip=1000)
    blind = Reading(height=400, syncing=True)
    pool.see(0.0, a=1000, b=1000, c=behind, d=behind, e=blind)
    assert pool.statuses() == "up up down down down"
    pool = fleet(5, max_lag=1)
    pool.see(0.0, a=1000, b=1000, c=blind, d=blind, e=blind)
    assert pool.statuses() == "up up down down down"


def test_a_single_node_is_evaluated_only_by_its_own_report(fleet: Build) -> None:
    pool = fleet(1, max_lag=1)
    pool.see(0.0, a=10**6)
    assert pool.statuses() == "up"
    pool = fleet(1, max_lag=1)
    pool.see(0.0, a=Reading(height=10, claimed_tip=20))
    assert pool.statuses() == "down"


def block(height: int, time: float) -> Reading:
    return Reading(height=height, claimed_tip=height, head_time=Instant(time))


@pytest.mark.parametrize("timed", [True, False])
def test_in_a_pool_of_two_the_node_that_is_ahead_and_advancing_is_preferred_from_the_start(
    fleet: Build, timed: bool
) -> None:
    pool = fleet(2, max_lag=8)
    for second in range(1000, 1400, 5):  # a block each second, and each node is probed every ten
        name, behind = ("a", 20) if second % 10 else ("b", 0)
        height = second - behind
        pool.see(float(second), **{name: block(height, height) if timed else height})
        if second > 1000:
            assert pool.statuses() == ("down up" if timed else "degraded up")
            assert pool["a"].lag in {15, 20, 25}  # one of them was asked five seconds later
            assert pool["b"].lag == 0
            assert "heights behind the pool" in pool["a"].reasons[0]


@pytest.mark.parametrize("dead", [0, 1])
def test_of_two_responding_nodes_the_one_with_an_old_head_goes_down(
    fleet: Build, refused: Failure, dead: int
) -> None:
    pool = fleet(2 + dead, max_lag=8)
    for second in range(2_000_000, 2_000_200, 2):
        pool.see(
            second, a=block(0, 1000), b=block(19_000_000 + second, second), **{"c": refused} if dead else {}
        )
        assert pool.statuses() == "down up" + dead * " down"
    assert "heights behind the pool" in pool["a"].reasons[0]


def test_two_nodes_that_are_close_together_stay_up_and_their_distance_is_shown(fleet: Build) -> None:
    pool = fleet(2, max_lag=8)
    for at in range(1000, 1300, 2):
        pool.see(float(at), a=at - 5, b=at)
        assert pool.statuses() == "up up"
        assert (pool["a"].lag, pool["b"].lag) == (5, 0)


LIES: dict[str, Callable[[int], Reading]] = {
    "more blocks than there can be": lambda at: block(at + 10**6, at),
    "blocks from the future": lambda at: block(at + 50, at + 90),
    "old blocks at great heights": lambda at: block(at + 50, at - 900),
    "one block for ever": lambda at: block(5000, 1000),
    "a height without time that no chain has": lambda at: Reading(height=at + 10**9),
}


@pytest.mark.parametrize("lie", LIES)
def test_in_a_pool_of_two_a_false_height_is_not_preferred_and_neither_node_is_ejected(
    fleet: Build, lie: str
) -> None:
    pool = fleet(2, max_lag=1)
    for at in range(1000, 1200, 2):
        pool.see(float(at), a=block(at, at), b=LIES[lie](at))
    assert pool.statuses() == "degraded degraded"
    assert "either may be wrong" in " ".join(pool["a"].reasons)
    assert pool["a"].lag == 0


def test_when_the_one_that_was_ahead_dies_the_other_goes_on(fleet: Build, refused: Failure) -> None:
    pool = fleet(2, max_lag=1)
    pool.see(0.0, a=980, b=1000)
    for at in range(2, 60, 2):
        pool.see(float(at), a=980 + at, b=refused)
    assert pool.statuses() == "up down"


def test_in_a_pool_of_two_the_node_that_reports_its_lag_goes_down_and_the_other_stays_up(
    fleet: Build,
) -> None:
    pool = fleet(2, max_lag=1)
    pool.see(0.0, a=1000, b=Reading(height=900, claimed_tip=1000))
    assert pool.statuses() == "up down"


def test_a_third_node_that_is_dead_does_not_make_two_a_quorum(fleet: Build, refused: Failure) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.0, a=1000, b=9000, c=refused)
    assert pool.statuses() == "degraded degraded down"


def test_a_survivor_does_not_undo_what_a_majority_had_reached(fleet: Build, refused: Failure) -> None:
    pool = fleet(3, max_lag=1, fall=1)
    pool.see(0.0, a=900, b=1000, c=1000)
    assert pool["a"].status is Status.DOWN
    pool.see(2.0, a=901, b=refused, c=refused)
    pool.see(4.0, a=902)
    assert pool.height == 1000
    assert pool["a"].status is Status.DOWN


def test_half_of_a_pool_does_not_undo_what_all_had_reached(fleet: Build, refused: Failure) -> None:
    pool = fleet(4, max_lag=1)
    pool.see(0.0, **dict.fromkeys("abcd", 1000))
    pool.see(2.0, a=10, b=900, c=1000, d=1000)
    assert pool.height == 1000
    pool.see(4.0, a=900, b=900, c=refused, d=refused)
    assert pool.height == 1000


def test_a_chain_that_starts_again_is_followed_down(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.0, a=1000, b=1000, c=1000)
    for at in (2.0, 4.0, 6.0, 8.0):
        pool.see(at, a=3, b=3, c=3)
    assert pool.height == 3
    assert pool.statuses() == "up up up"


def test_the_height_does_not_waver_when_voters_come_and_go(fleet: Build, refused: Failure) -> None:
    pool = fleet(3)
    pool.see(0.0, a=101, b=100, c=101)
    pool.see(2.0, a=refused)
    assert pool.height == 101


def test_a_node_in_cooldown_has_no_vote_and_the_pool_advances(fleet: Build) -> None:
    pool = fleet(2, max_lag=50)
    now = walked(pool, step=2.0)
    pool.resting = {"b"}
    for at in range(int(now), int(now) + 120, 2):
        pool.see(float(at), a=1000 + at // 2)
        assert pool.height == 1000 + at // 2
        assert pool.health.pools["main"].voters == 1


def test_a_node_in_cooldown_since_a_restart_does_not_keep_the_height_unknown(fleet: Build) -> None:
    pool = fleet(2)
    pool.resting = {"b"}
    pool.see(0.0, a=500)
    assert pool.height == 500


def test_a_node_that_is_being_removed_has_no_vote(fleet: Build) -> None:
    pool = fleet(3)
    pool.intend("c", Intent.REMOVE)
    pool.see(0.0, a=100, b=100, c=7)
    assert (pool.height, pool.health.pools["main"].voters) == (100, 2)


def test_newcomers_do_not_unsettle_a_known_pool(fleet: Build) -> None:
    pool = fleet(9, max_lag=1)
    late = {name: pool.nodes.pop(name) for name in "defghi"}
    pool.see(0.0, a=1000, b=1000, c=500)
    assert pool.statuses() == "up up down"
    pool.nodes |= late
    pool.see(2.0, a=1000, b=1000, c=500)
    assert (pool.height, pool["c"].status) == (1000, Status.DOWN)
    pool.see(4.0, a=1001, b=1001, c=1001)
    assert pool.height == 1001


# --- heights that are read at different times ---


@pytest.mark.sampled
@pytest.mark.parametrize("step", [0.2, 0.5, 1.0, 12.0, 60.0])
@pytest.mark.parametrize("interval", [0.5, 2.0, 10.0])
def test_honest_nodes_that_are_probed_at_different_times_never_lag(
    fleet: Build, step: float, interval: float
) -> None:
    pool = fleet(5, max_lag=1, fall=1)
    offset = {
        name: interval * share for name, share in zip(pool.nodes, (0.0, 0.19, 0.45, 0.46, 0.95), strict=True)
    }
    due = dict(offset)
    now = 0.0
    while now < max(30 * interval, 10 * step):
        now = min(due.values())
        for name in pool.nodes:
            if due[name] <= now:
                pool.observe(name, due[name], 10_000 + int(due[name] / step))
                due[name] += interval
        pool.evaluate(now + 0.3 * interval % 1.0)
        assert {verdict.reasons for verdict in pool.health.nodes.values()} <= {
            (),
            ("not probed yet",),
        }


def test_on_a_fast_chain_a_node_that_is_really_behind_is_found(fleet: Build) -> None:
    pool = fleet(3, max_lag=5, fall=1)
    for tick in range(40):
        at = 2.0 * tick
        for share, name in enumerate(pool.nodes):
            when = at + 0.6 * share
            true = 10_000 + int(when / 0.2)
            pool.observe(name, when, true - (200 if name == "b" and tick > 20 else 0))
            pool.evaluate(when)
    assert pool.statuses() == "up down up"


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize(("duration", "lag", "is_up"), [(3.0, 25, True), (0.3, 25, False), (3.0, 200, False)])
def test_a_node_may_lack_the_blocks_that_were_made_during_its_probe(
    fleet: Build, size: int, duration: float, lag: int, is_up: bool
) -> None:
    pool = fleet(size, max_lag=5, fall=1)
    for at in range(0, 80, 2):
        height = 10_000 + 10 * at
        for name in pool.nodes:
            pool.observe(name, at, height)
        if at > 60:
            pool.observe("b", at, height - lag, latency=0.3)
            pool.observations["b"] = replace(pool.observations["b"], duration=duration)
        pool.evaluate(at)
    assert (pool["b"].status is Status.UP) == is_up


def test_a_node_probed_before_the_others_advanced_does_not_lag(fleet: Build) -> None:
    pool = fleet(5, max_lag=1, fall=1)
    pool.observe("a", 0.0, 10_000)
    for name in "bcde":
        pool.observe(name, 0.9, 10_004)
    pool.evaluate(1.0)
    assert pool.statuses() == "up up up up up"
    pool.observe("a", 0.0, 9_000)
    pool.health = type(pool.health)()
    pool.evaluate(1.0)
    assert pool.statuses() == "down up up up up"


# --- freshness ---


def test_the_step_is_learned_from_the_advances_of_the_quorum(fleet: Build) -> None:
    pool = fleet(3)
    walked(pool, step=10.0, advances=20)
    view = pool.health.pools["main"]
    assert view.step == pytest.approx(10.0, abs=0.5)
    assert view.advances >= 10


def test_the_first_advance_is_not_timed_because_its_start_was_not_observed(fleet: Build) -> None:
    pool = fleet(3)
    for at, height in ((9.9, 100), (10.0, 101), (20.0, 102)):
        pool.see(at, a=height, b=height, c=height)
    assert pool.health.pools["main"].step == pytest.approx(10.0)


def test_the_pace_of_a_pool_that_catches_up_is_not_the_chains(fleet: Build) -> None:
    pool = fleet(3)
    at = walked(pool, step=10.0, advances=20)
    for tick in range(30):
        height = 1020 + 50 * tick
        behind = Reading(height=height, claimed_tip=height + 5000)
        pool.see(at + 2.0 * tick, a=behind, b=behind, c=height)
    assert pool.height == 1020 + 50 * 29
    assert pool.health.pools["main"].step == pytest.approx(10.0, abs=0.5)


def test_a_halt_and_a_burst_do_not_distort_the_block_time(fleet: Build) -> None:
    pool = fleet(3)
    at = walked(pool, step=10.0, advances=20)
    pool.see(at + 3600, **dict.fromkeys(pool.nodes, 1022))
    pool.see(at + 3601, **dict.fromkeys(pool.nodes, 1500))
    assert pool.health.pools["main"].step == pytest.approx(10.0, rel=0.3)


@pytest.mark.parametrize("size", [3, 4])
def test_a_node_that_stands_while_the_pool_moves_on_is_down(fleet: Build, size: int) -> None:
    pool = fleet(size)  # no max_lag: only freshness can find it
    at = walked(pool, step=10.0)
    frozen = pool["a"].height
    while at < 500:
        pool.see(at, **(dict.fromkeys(pool.nodes, 1000 + int(at // 10)) | {"a": frozen}))
        at += 2.0
    assert pool.statuses() == " ".join(["down", *["up"] * (size - 1)])
    assert pool["a"].rules == ("stall",)
    assert f"stalled at {frozen:,} for" in pool["a"].reasons[0]
    assert pool.health.pools["main"].voters == size - 1, "who is frozen has no vote"


def test_a_stalled_pool_is_degraded_and_no_node_is_ejected(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    at = walked(pool, step=10.0)
    stands = pool.height
    while at < 400:
        pool.see(at, **dict.fromkeys(pool.nodes, stands))
        at += 2.0
    assert pool.statuses() == "degraded degraded degraded"
    assert "network halt or frozen nodes" in pool["a"].reasons[0]
    pool.see(at, **dict.fromkeys(pool.nodes, stands + 1))
    pool.see(at + 2, **dict.fromkeys(pool.nodes, stands + 1))
    assert pool.statuses() == "up up up"


def test_when_two_of_three_freeze_the_one_that_moves_is_not_thrown_out(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    at = walked(pool, step=10.0)
    frozen = pool.height
    while at < 2000:
        pool.see(at, a=frozen, b=frozen, c=1000 + int(at // 10))
        at += 2.0
    assert pool.statuses() == "degraded degraded degraded"


def test_max_stall_overrides_what_was_learned(fleet: Build) -> None:
    pool = fleet(1, fall=1, max_stall=5.0)
    pool.see(0.0, a=10)
    pool.see(4.0, a=10)
    assert pool.statuses() == "up"
    pool.see(6.0, a=10)
    assert pool.statuses() == "degraded"


def test_infrequent_probes_of_an_advancing_pool_are_not_a_stall(fleet: Build) -> None:
    pool = fleet(3, fall=1, max_age=2000.0)
    for round_ in range(12):
        for share, name in enumerate(pool.nodes):
            at = 300.0 * round_ + 100.0 * share
            pool.observe(name, at, 1000 + int(at // 12))
            pool.evaluate(at)
    assert pool.statuses() == "up up up"


# --- chain identity ---


def reading(chain: str | None) -> Reading:
    return Reading(height=100, chain=chain)


def test_a_node_that_leaves_the_pools_chain_is_down_at_once(fleet: Build) -> None:
    pool = fleet(3)
    pool.see(0.0, a=reading("x"), b=reading("x"), c=reading("x"))
    pool.see(2.0, a=reading("x"), b=reading("x"), c=reading("y"))
    assert pool.statuses() == "up up down"
    assert pool["c"].reasons == (
        "on chain 'y', but the pool is on 'x': move the node to another pool, or set chain = 'y' in [pools.main] and reload",
    )
    assert pool.health.pools["main"].chain == "x"


def test_two_on_different_chains_are_both_down_until_an_operator_decides(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(2)
    pool.see(0.0, a=reading("x"), b=reading("y"))
    assert pool.statuses() == "down down"
    assert "evenly split between 'x', 'y'" in pool["a"].reasons[0]
    pool.see(2.0, a=refused, b=reading("y"))
    assert pool.statuses() == "down down"
    pool.observe("a", 4.0, reading("x"))
    pool.intend("b", Intent.REMOVE)
    pool.evaluate(4.0)
    assert pool.statuses() == "up down"


def test_a_tie_between_chains_goes_to_that_of_the_better_tier(fleet: Build) -> None:
    pool = fleet(2)
    pool.nodes["a"] = replace(pool.nodes["a"], tier=2)
    pool.see(0.0, a=reading("x"), b=reading("y"))
    assert pool.statuses() == "down up"


def test_a_node_of_another_chain_stays_on_it_while_it_reports_none(fleet: Build, refused: Failure) -> None:
    pool = fleet(3)
    pool.see(0.0, a=reading("x"), b=reading("x"), c=reading("y"))
    for at, outcome in enumerate((refused, reading(None), reading(None), reading(None)), start=1):
        pool.see(float(at), c=outcome)
        assert (pool["c"].status, "chain" in pool["c"].rules) == (Status.DOWN, True)


def test_the_heights_of_a_former_chain_are_forgotten(fleet: Build) -> None:
    pool = fleet(3, max_lag=1)
    pool.see(0.0, a=reading("x"), b=reading("x"), c=Reading(height=5, chain="y"))
    pool.criteria = replace(pool.criteria, chain="y")
    pool.evaluate(1.0)
    assert (pool.statuses(), pool.height) == ("down down up", 5)


@given(
    size=st.integers(1, 5),
    passes=st.lists(
        st.dictionaries(st.sampled_from("abcde"), st.sampled_from(["x", "y", "z", None])), max_size=12
    ),
)
def test_only_one_chain_is_ever_healthy_in_a_pool(
    fleet: Build, refused: Failure, size: int, passes: list[dict[str, str | None]]
) -> None:
    pool = fleet(size)
    reported = {}
    served = set()
    for at, probes in enumerate(passes):
        chains = {name: chain for name, chain in probes.items() if name in pool.nodes}
        pool.see(20.0 * at, **{name: reading(chain) if chain else refused for name, chain in chains.items()})
        reported |= {name: chain for name, chain in chains.items() if chain}
        served |= {reported[name] for name in pool.serving}
    assert len(served) <= 1


def test_the_unheard_could_turn_a_majority_so_it_waits_for_them(fleet: Build) -> None:
    pool = fleet(7)
    pool.see(0.0, a=reading("y"), b=reading("y"), c=reading("x"))
    assert not pool.serving
    pool.see(1.0, d=reading("x"), e=reading("x"), f=reading("x"), g=reading("x"))
    assert pool.statuses() == "down down up up up up up"


def test_a_configured_chain_is_not_outvoted(fleet: Build) -> None:
    pool = fleet(3, chain="x")
    pool.see(0.0, a=reading("x"), b=reading("y"), c=reading("y"))
    assert pool.statuses() == "up down down"
    assert pool.health.pools["main"].voters == 1


def test_the_chain_stays_known_when_most_nodes_die(fleet: Build, refused: Failure) -> None:
    pool = fleet(3)
    pool.see(0.0, a=reading("x"), b=reading("x"), c=reading("x"))
    pool.see(2.0, a=reading("x"), b=refused, c=refused)
    pool.see(4.0, a=reading("y"))
    assert pool["a"].status is Status.DOWN


def test_nodes_that_do_not_report_their_chain_still_vote_on_height(fleet: Build) -> None:
    pool = fleet(4)
    pool.see(0.0, a=reading("x"), b=reading("x"), c=reading("x"), d=reading(None))
    assert pool.health.pools["main"].voters == 4
    assert pool.statuses() == "up up up up"


def test_readings_that_are_too_old_have_no_vote(fleet: Build) -> None:
    pool = fleet(3, max_age=60.0)
    pool.see(0.0, a=500, b=500, c=500)
    pool.see(100.0, c=700)
    assert pool.health.pools["main"].voters == 1
    assert pool.height == 700


def stalled_for(pool: Any) -> float:
    """For how many seconds the pool was observed to be stalled."""
    view = pool.health.pools["main"]
    return float(view.stood_at - view.height_at)


@pytest.mark.parametrize("size", [1, 2, 3, 4])
def test_a_pool_is_stalled_for_as_long_as_half_of_its_nodes_are_observed_to_be(
    fleet: Build, size: int
) -> None:
    pool = fleet(size)
    now = walked(pool)
    frozen = dict.fromkeys(pool.nodes, pool.height)
    for at in range(int(now), int(now) + 300, 2):
        pool.see(float(at), **frozen)
    assert stalled_for(pool) >= 298


def test_an_old_observation_does_not_indicate_a_stall(fleet: Build) -> None:
    pool = fleet(2, max_lag=50)
    now = int(walked(pool, step=2.0))
    for at in range(now, now + 600, 2):
        rare = {"b": 1000 + at // 2} if (at - now) % 100 == 0 else {}
        pool.see(float(at), a=1000 + at // 2, **rare)
        assert stalled_for(pool) <= 2


def test_a_pool_that_is_not_probed_does_not_count_as_stalled(fleet: Build) -> None:
    pool = fleet(2)
    now = walked(pool)
    pool.resting = {"a", "b"}
    pool.evaluate(now + 3000)
    assert stalled_for(pool) <= 10


def test_a_pool_whose_leader_died_and_whose_other_node_is_frozen_is_stalled(
    fleet: Build, refused: Failure
) -> None:
    pool = fleet(2)
    now = int(walked(pool))
    behind = pool.height
    for at in range(now, now + 200, 2):
        pool.see(float(at), a=1000 + at // 10, b=behind)
    for at in range(now + 200, now + 500, 2):
        pool.see(float(at), a=refused, b=behind)
    assert stalled_for(pool) >= 290
