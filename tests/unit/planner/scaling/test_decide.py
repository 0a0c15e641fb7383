"""What scaling decides: each rule in its place, and what holds whatever happens."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from nodegate.model import Instant, Intent, Status
from nodegate.planner.scaling.decide import decide, wait_after, wanted, with_surplus_noted
from nodegate.planner.scaling.ledger import is_own, own_id, settle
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

NOW = Instant(100_000.0)
RULES = ScalingSettings(size=3, start=("start",), stop=("stop",))


def rules(**changes: object) -> ScalingSettings:
    return ScalingSettings.model_validate(RULES.model_dump() | changes)


def member(name: str, status: Status = Status.UP, **changes: Any) -> Member:
    fields: dict[str, Any] = {"id": name, "url": f"http://{name}:1", "kind": "iri", "status": status}
    return Member(**(fields | {"since": Instant(NOW - 10_000)} | changes))


def own(name: str, phase: Phase = Phase.RUNNING, **changes: Any) -> ManagedNode:
    fields: dict[str, Any] = {"id": name, "kind": "iri", "started_at": NOW, "at": NOW, "phase": phase}
    return ManagedNode(**(fields | {"url": f"http://{name}:1"} | changes))


def facts(*members: Member, **changes: Any) -> ScalingFacts:
    return ScalingFacts(**({"pool": "main", "rules": RULES, "now": NOW, "members": members} | changes))


def decided(
    scene: ScalingFacts, known: Ledger, limits: ScalingSettings = RULES, now: float = NOW
) -> ScalingDecision:
    return decide(replace(scene, rules=limits, now=Instant(now)), known)


def noted(scene: ScalingFacts, known: Ledger, limits: ScalingSettings = RULES, now: float = NOW) -> Ledger:
    return with_surplus_noted(replace(scene, rules=limits, now=Instant(now)), known)


def ledger(*owned: ManagedNode, **changes: Any) -> Ledger:
    return Ledger(own={item.id: item for item in owned}, **changes)


OWN = own_id("main", "abc123")
THREE = (member("a"), member("b"), member("c"))
TWO = THREE[:2]


def test_enough_healthy_nodes_need_nothing() -> None:
    decision = decided(facts(*THREE), ledger())
    assert (decision.action, decision.why) == (Action.NOTHING, "3 healthy nodes, as wanted")


def test_standby_nodes_do_not_count_towards_the_size() -> None:
    decision = decided(facts(*TWO, member("paid", reserve=True)), ledger())
    assert (decision.action, decision.healthy) == (Action.START, 2)


def test_too_few_healthy_nodes_start_one() -> None:
    decision = decided(facts(*TWO, member("c", Status.DOWN)), ledger())
    assert (decision.action, decision.why) == (Action.START, "2 healthy nodes, 3 wanted")


def test_a_degraded_or_draining_node_is_not_a_healthy_one() -> None:
    for third in (member("c", Status.DEGRADED), member("c", intent=Intent.DRAIN)):
        assert decided(facts(*TWO, third), ledger()).action is Action.START


def test_a_node_that_is_not_evaluated_yet_counts_as_starting() -> None:
    decision = decided(facts(*TWO, member("c", Status.UNKNOWN)), ledger())
    assert (decision.action, decision.starting) == (Action.NOTHING, 1)


def test_a_starting_node_is_not_started_twice() -> None:
    joining = ledger(own(OWN, started_at=Instant(NOW - 100)))
    assert decided(facts(*TWO, member(OWN, Status.DOWN)), joining).action is Action.NOTHING


def test_nothing_is_done_blindly() -> None:
    decision = decided(facts(blind="the registry cannot be read"), ledger())
    assert (decision.action, decision.why) == (Action.NOTHING, "the registry cannot be read")


def test_only_the_gateway_in_charge_acts() -> None:
    decision = decided(facts(in_charge="gw-2"), ledger())
    assert (decision.action, decision.why) == (Action.NOTHING, "gw-2 is in charge of this pool")


def test_the_cool_down_comes_between_two_actions() -> None:
    before = ledger(acted_at=Instant(NOW - 10), acted="x was started")
    decision = decided(facts(*TWO), before)
    assert decision.action is Action.NOTHING
    assert "50 s" in decision.why
    assert decided(facts(*TWO), before, now=NOW + 50).action is Action.START


def test_each_failure_doubles_the_wait_at_most_an_hour() -> None:
    waits = [wait_after(ledger(failures=count), RULES) for count in (0, 1, 2, 3, 6, 40)]
    assert waits == [60, 120, 240, 480, 3600, 3600]
    assert wait_after(ledger(failures=1), rules(cooldown=0)) > 0
    assert wait_after(ledger(failures=9), rules(cooldown=50_000)) == 50_000


def test_a_failed_start_is_retried_under_the_same_id() -> None:
    failed = ledger(own(OWN, Phase.STARTING), failures=1, failure="no quota", acted_at=Instant(NOW - 119))
    assert decided(facts(*TWO), failed).why == "no quota; retrying in 1 s"
    decision = decided(facts(*TWO), failed, now=NOW + 1)
    assert (decision.action, decision.node) == (Action.START, OWN)


def test_a_stop_that_is_owed_does_not_wait_for_the_cool_down() -> None:
    owed = ledger(own(OWN, Phase.GONE), acted_at=NOW, acted="x")
    decision = decided(facts(*THREE), owed)
    assert (decision.action, decision.node) == (Action.STOP, OWN)


def test_at_the_limit_a_broken_one_goes_before_a_new_one_comes() -> None:
    limit = rules(max_started=1)
    late = ledger(own(OWN, started_at=Instant(NOW - 901)))
    decision = decided(facts(*TWO, member(OWN, Status.DOWN)), late, limit)
    assert (decision.action, decision.node, decision.why) == (
        Action.DRAIN,
        OWN,
        f"{OWN} did not become healthy in time",
    )
    busy = ledger(own(OWN, Phase.DRAINING))
    assert "max_started" in decided(facts(*TWO), busy, limit).why


def test_a_broken_node_is_stopped_once_the_pool_is_whole_again() -> None:
    gone_bad = ledger(own(OWN, joined=True))
    bad = member(OWN, Status.DOWN, since=Instant(NOW - 299))
    assert decided(facts(*THREE, bad), gone_bad).action is Action.NOTHING
    decision = decided(facts(*THREE, bad), gone_bad, now=NOW + 1)
    assert (decision.action, decision.node, decision.why) == (
        Action.DRAIN,
        OWN,
        f"{OWN} has been down too long",
    )


def test_a_surplus_goes_when_it_lasts_and_only_of_its_own() -> None:
    four = facts(*THREE, member(OWN))
    before = noted(four, ledger(own(OWN, joined=True)))
    assert before.surplus_since == NOW
    assert "in 600 s" in decided(four, before).why
    decision = decided(four, before, now=NOW + 600)
    assert (decision.action, decision.node) == (Action.DRAIN, OWN)
    assert noted(facts(*THREE), before).surplus_since is None
    with_unmanaged = facts(*THREE, member("d"))
    assert noted(with_unmanaged, ledger()).surplus_since is None


def test_the_least_busy_goes_first() -> None:
    other = own_id("main", "zzz999")
    five = facts(*THREE, member(OWN, sessions=4), member(other, sessions=1))
    before = ledger(own(OWN, joined=True), own(other, joined=True), surplus_since=Instant(NOW - 601))
    assert decided(five, before).node == other


def test_the_last_healthy_node_stays() -> None:
    alone = facts(member(OWN))
    before = ledger(own(OWN, joined=True), surplus_since=Instant(NOW - 9999))
    assert decided(alone, before, rules(size=1), NOW).action is Action.NOTHING
    idle = rules(size=1, load_per_node=100)
    assert decided(replace(alone, rate=0.0), before, idle).action is Action.NOTHING
    with pytest.raises(ValidationError):
        rules(size=0)


@pytest.mark.parametrize(
    ("rate", "spare", "asked"), [(None, 1.0, 3), (0, 1.0, 3), (301, 1.0, 4), (301, 0.8, 4), (330, 0.8, 5), (9999, 1.0, 6)]
)  # fmt: skip
def test_the_load_sets_the_node_count_between_size_and_max_size(
    rate: float | None, spare: float, asked: int
) -> None:
    assert wanted(rules(load_per_node=100, max_size=6), rate, utilisation=spare) == asked


def test_without_a_known_load_nothing_shrinks() -> None:
    four = facts(*THREE, member(OWN))
    limits = rules(load_per_node=100)
    assert noted(four, ledger(own(OWN, joined=True)), limits).surplus_since is None
    assert noted(replace(four, rate=1.0), ledger(own(OWN, joined=True)), limits).surplus_since == NOW


# The ledger


def settled(before: Ledger, *members: Member, now: float = NOW) -> Ledger:
    return settle(before, facts(*members, now=Instant(now)))


def test_a_drained_node_whose_record_is_gone_still_has_to_be_stopped() -> None:
    draining = settled(ledger(own(OWN)), member(OWN, intent=Intent.REMOVE))
    assert draining.own[OWN].phase is Phase.DRAINING
    assert settled(draining).own[OWN].phase is Phase.GONE


def test_a_phase_has_the_time_at_which_it_began() -> None:
    leaving = member(OWN, intent=Intent.REMOVE)
    known = ledger(own(OWN))
    for now, members, since in ((5, [leaving], 5), (9, [leaving], 5), (12, [], 12), (20, [], 12)):
        known = settled(known, *members, now=NOW + now)
        assert known.own[OWN].at == NOW + since


def test_a_node_that_is_to_serve_again_stays() -> None:
    before = ledger(own(OWN, Phase.DRAINING))
    assert settled(before, member(OWN)).own[OWN].phase is Phase.RUNNING


def test_a_record_that_vanished_is_waited_for_before_its_node_is_stopped() -> None:
    missing = settled(ledger(own(OWN, joined=True)))
    assert missing.own[OWN].phase is Phase.RUNNING
    assert settled(missing, member(OWN), now=NOW + 299).own[OWN].missing_since is None
    assert settled(missing, now=NOW + 299).own[OWN].phase is Phase.RUNNING
    assert settled(missing, now=NOW + 300).own[OWN].phase is Phase.GONE


def test_a_node_that_registers_itself_may_take_its_time() -> None:
    before = ledger(own(OWN, url=""))
    assert settled(settled(before), now=NOW + 10_000).own[OWN].phase is Phase.RUNNING


def test_a_record_that_another_source_keeps_does_not_delay_the_stop() -> None:
    before = ledger(own(OWN, Phase.DRAINING))
    idle = member(OWN, intent=Intent.REMOVE, routed=False)
    assert settled(before, idle, now=NOW + 14).own[OWN].phase is Phase.DRAINING
    stopped = settled(before, idle, now=NOW + 15)
    assert stopped.own[OWN].phase is Phase.GONE
    assert settled(stopped, idle, now=NOW + 16).own[OWN].phase is Phase.GONE
    assert settled(ledger(), idle).own == {}


def test_nodes_that_another_gateway_started_are_adopted() -> None:
    adopted = settled(ledger(), member(OWN), member("main-auto-nope"), member("other-auto-abc123"))
    assert set(adopted.own) == {OWN}
    assert adopted.own[OWN].joined


def test_a_start_that_was_cut_short_after_its_record_was_written_is_over() -> None:
    assert settled(ledger(own(OWN, Phase.STARTING)), member(OWN)).own[OWN].phase is Phase.RUNNING


@given(st.text("abcz-.", min_size=1, max_size=63), st.text("abcz09", min_size=6, max_size=6))
@settings(max_examples=100)
def test_an_own_id_is_known_again_and_fits_where_ids_go(pool: str, ending: str) -> None:
    name = own_id(pool, ending)
    assert is_own(pool, name)
    assert len(name) <= 63
    assert not is_own(f"x{pool}", name)


# Whatever happens

statuses = st.sampled_from(Status)
members_ = st.builds(
    member,
    st.sampled_from([*"abcdef", *(own_id("main", f"aaaaa{digit}") for digit in range(6))]),
    statuses,
    intent=st.sampled_from(Intent),
    since=st.floats(0, NOW).map(Instant),
    sessions=st.integers(0, 9),
    routed=st.booleans(),
)
scenes = st.builds(
    lambda items, rate: facts(*{item.id: item for item in items}.values(), rate=rate),
    st.lists(members_, max_size=12),
    st.none() | st.floats(0, 10_000),
)
rule_sets = st.builds(
    lambda size, extra, most, per: rules(
        size=size, max_size=size + extra, max_started=most, load_per_node=per
    ),
    st.integers(1, 6),
    st.integers(0, 4),
    st.integers(1, 6),
    st.none() | st.floats(1, 1000),
)


@given(scenes, rule_sets, st.none() | st.floats(0, NOW).map(Instant), st.integers(0, 3), st.booleans())
@settings(max_examples=200)
def test_whatever_happens_limits_hold_and_only_own_nodes_go(
    scene: ScalingFacts, limits: ScalingSettings, acted: Instant | None, failures: int, long_ago: bool
) -> None:
    known = settle(ledger(acted_at=acted, failures=failures), replace(scene, rules=limits))
    known = noted(scene, known, limits, NOW - 10_000 if long_ago else NOW)
    decision = decided(scene, known, limits)
    healthy = [item.id for item in scene.members if item.status is Status.UP and item.intent is Intent.SERVE]
    assert decision.why
    if decision.action is Action.START and not decision.node:
        assert len(known.own) < limits.max_started
        assert len(healthy) < decision.wanted
    if decision.action in {Action.DRAIN, Action.STOP}:
        assert is_own("main", decision.node)
    if decision.action is Action.DRAIN and decision.node in healthy:
        assert len(healthy) > max(1, limits.size)
    assert limits.size <= decision.wanted <= (limits.max_size or 10_000)
