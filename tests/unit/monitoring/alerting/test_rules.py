from __future__ import annotations

from collections.abc import Iterable, Set
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.rules import (
    MAX_FAULT_TEXT_CHARS,
    REPEAT_INTERVAL,
    Alert,
    Key,
    Notice,
    Rule,
    Silence,
    due_notices,
    mark_notified,
    resumed,
    update_alerts,
)
from nodegate.monitoring.alerting.states import Signal
from nodegate.monitoring.telemetry.events import Severity

T0 = 1_700_000_000.0


def rule(**fields: Any) -> Rule:
    given = {"name": "down", "on": ("node-down",), "hold": Seconds(60.0), "clear": Seconds(30.0)}
    return Rule(**given | fields)


def down(node: str = "a", value: float = 1.0, **fields: Any) -> Signal:
    return Signal("node-down", f"node/{node}", value, f"{node} is down", **fields)


class Rules:
    """What the daemon does with the rules, at times that a test says."""

    def __init__(self, *rules: Rule) -> None:
        self.rules = rules
        self.alerts: dict[Key, Alert] = {}
        self.silences: tuple[Silence, ...] = ()
        self.notices: list[tuple[float, Notice]] = []

    def at(
        self,
        seconds: float,
        *signals: Signal,
        unknown: Set[str] = frozenset(),
        unmeasured: Set[str] = frozenset(),
    ) -> tuple[Notice, ...]:
        now = Instant(T0 + seconds)
        after = update_alerts(self.rules, self.alerts, signals, now, unknown, unmeasured)
        notices = due_notices(self.rules, after, self.silences, now)
        self.alerts = mark_notified(after, notices, now)
        self.notices += [(seconds, notice) for notice in notices]
        return notices

    def between(self, first: int, last: int, *signals: Signal) -> list[Notice]:
        return [notice for second in range(first, last) for notice in self.at(second, *signals)]


def subjects(alerts: Iterable[Alert]) -> list[str]:
    return [alert.subject for alert in alerts]


def test_the_notice_of_the_end_says_what_was_wrong() -> None:
    rules = Rules(rule())
    rules.between(0, 100, down()._replace(text="a is down: connection refused"))
    rules.at(100, down(recovers=True)._replace(text="a is down: answers better: 1 of 2 good answers"))
    [over] = rules.between(101, 200)
    assert [alert.text for alert in over.ended] == ["a is down: connection refused"]


def test_a_condition_shorter_than_the_hold_time_sends_nothing() -> None:
    rules = Rules(rule())
    assert rules.between(0, 59, down()) + rules.between(59, 300) == []
    assert rules.alerts == {}


def test_an_alert_and_its_end_are_each_sent_once() -> None:
    rules = Rules(rule())
    [firing] = rules.between(0, 200, down())
    assert subjects(firing.firing) == ["node/a"]
    [ended] = rules.between(200, 400)
    assert (subjects(ended.firing), subjects(ended.ended)) == ([], ["node/a"])
    assert rules.alerts == {}


def test_the_hold_time_counts_from_the_beginning_that_the_signal_knows() -> None:
    """So a restart of the daemon does not reset it."""
    rules = Rules(rule(group=Seconds(0.0)))
    assert rules.at(0, down(since=Instant(T0 - 61)))


def test_a_threshold_has_its_own_beginning() -> None:
    rules = Rules(rule(above=5.0, group=Seconds(0.0)))
    signal = down(value=6.0, since=Instant(T0 - 1000))
    assert rules.at(0, signal) == ()
    assert rules.at(60, signal)


def test_an_alert_that_flaps_within_the_clear_time_is_sent_once() -> None:
    rules = Rules(rule(hold=Seconds(0.0)))
    notices = [n for second in range(300) for n in rules.at(second, *([down()] if second % 20 < 10 else []))]
    assert len(notices) == 1


def test_an_alert_that_fires_and_ends_within_one_group_window_is_not_sent() -> None:
    rules = Rules(rule(hold=Seconds(0.0), clear=Seconds(0.0), group=Seconds(60.0)))
    assert rules.between(0, 20, down()) + rules.between(20, 200) == []


def test_many_of_a_kind_come_in_one_notice() -> None:
    rules = Rules(rule())
    signals = [down(f"n{number}") for number in range(50)]
    [notice] = rules.between(0, 200, *signals)
    assert len(notice.firing) == 50


def test_an_alert_that_goes_on_is_sent_again_after_the_repeat_time() -> None:
    rules = Rules(rule(repeat=Seconds(600.0)))
    rules.between(0, 1400, down())
    assert [round(moment) for moment, _ in rules.notices] == [70, 670, 1270]


def test_a_silenced_alert_that_still_fires_is_sent_when_the_silence_ends() -> None:
    rules = Rules(rule())
    rules.silences = (Silence(rule="do*", subject="node/*", until=Instant(T0 + 300)),)
    assert rules.between(0, 300, down()) == []
    assert rules.alerts["down", "node/a"].firing
    assert len(rules.between(300, 400, down())) == 1


def test_a_silence_for_another_subject_changes_nothing() -> None:
    rules = Rules(rule())
    rules.silences = (Silence(rule="*", subject="node/b", until=Instant(T0 + 300)),)
    [notice] = rules.between(0, 300, down("a"), down("b"))
    assert subjects(notice.firing) == ["node/a"]


def test_the_end_of_an_alert_that_was_sent_is_sent_in_spite_of_a_silence() -> None:
    rules = Rules(rule())
    rules.between(0, 100, down())
    rules.silences = (Silence(rule="*", subject="*", until=Instant(T0 + 10_000)),)
    [notice] = rules.between(100, 300)
    assert notice.ended


def test_the_worse_alert_speaks_for_the_lesser_one_of_the_same_subject() -> None:
    lesser = Rule(name="lag", on=("node-lag",), above=5, hold=Seconds(60.0))
    worse = Rule(
        name="lag-critical",
        on=("node-lag",),
        above=10,
        severity=Severity.CRITICAL,
        mutes=("lag",),
        hold=Seconds(60.0),
    )
    rules = Rules(lesser, worse)
    lags = [Signal("node-lag", "node/a", 12, "12 behind"), Signal("node-lag", "node/b", 7, "7 behind")]
    notices = {notice.rule.name: subjects(notice.firing) for notice in rules.between(0, 200, *lags)}
    assert notices == {"lag": ["node/b"], "lag-critical": ["node/a"]}


def test_a_node_that_lags_and_then_dies_is_over_once_and_not_before_it_is_back() -> None:
    lag = Rule(name="lag", on=("node-lag",), above=5)
    rules = Rules(lag, rule(mutes=("lag",)))
    behind = Signal("node-lag", "node/a", 12, "12 behind", "main")
    notices = rules.between(0, 30, behind)
    notices += [n for at in range(30, 300) for n in rules.at(at, down(pool="main"), unmeasured={"node/a"})]
    notices += rules.between(300, 500)
    assert [(notice.rule.name, bool(notice.firing), bool(notice.ended)) for notice in notices] == [
        ("lag", True, False),
        ("down", True, False),
        ("down", False, True),
    ]


def test_a_notified_alert_gets_its_resolution_even_if_another_alert_mutes_it() -> None:
    lag = Rule(name="lag", on=("node-lag",), above=5)
    rules = Rules(lag, replace(rule(mutes=("lag",)), channels=("pager",)))
    rules.between(0, 30, Signal("node-lag", "node/a", 12, "12 behind", "main"))
    notices = [n for at in range(30, 300) for n in rules.at(at, down(pool="main"), unmeasured={"node/a"})]
    notices += rules.between(300, 500)
    assert {notice.rule.name for notice in notices if notice.ended} == {"lag", "down"}


@pytest.mark.parametrize("silenced", [True, False])
def test_a_resolution_is_sent_even_if_an_unnotified_alert_would_mute_it(silenced: bool) -> None:
    """One of two nodes is down, the other one follows: for a moment the pool is empty, or nobody is to hear of that."""
    rules = Rules(Rule(name="empty", on=("pool-empty",), mutes=("down",)), rule())
    rules.between(0, 200, down("a", pool="main"))
    empty = Signal("pool-empty", "pool/main", 1, "nobody serves", "main")
    if silenced:
        rules.silences = (Silence(rule="empty", subject="*", until=Instant(T0 + 900)),)
    back = 300 if silenced else 205
    notices = rules.between(200, back, empty, down("a", pool="main"))
    notices += rules.between(back, back + 2, empty)  # the node is well before it gets requests again
    notices += rules.between(back + 2, 500)
    assert [(notice.rule.name, subjects(notice.ended)) for notice in notices] == [("down", ["node/a"])]


def test_an_empty_pool_speaks_for_its_nodes_and_for_no_others() -> None:
    empty = Rule(name="empty", on=("pool-empty",), mutes=("down",))
    rules = Rules(empty, rule())
    signals = [down("a", pool="main"), down("b", pool="main"), down("c", pool="other")]
    notices = rules.between(0, 200, Signal("pool-empty", "pool/main", 1, "nobody serves", "main"), *signals)
    assert [subjects(notice.firing) for notice in notices] == [["pool/main"], ["node/c"]]
    # One of two comes back: the pool is no longer empty, and the other node's alert is now sent.
    notices = rules.between(200, 300, *signals[1:])
    assert [(subjects(n.firing), subjects(n.ended)) for n in notices] == [
        ([], ["pool/main"]),
        (["node/b"], []),
    ]


def test_an_alert_that_clears_before_it_is_sent_sends_no_notification() -> None:
    rules = Rules(rule(hold=Seconds(0.0)))
    assert rules.between(0, 5, down()) + rules.between(5, 100) == []


def test_a_one_off_alert_fires_at_once_and_sends_no_resolution() -> None:
    restarted = Rule(name="restart", on=("haproxy-restarted",), clear=Seconds(60.0))
    rules = Rules(restarted)
    rules.at(0, Signal("haproxy-restarted", "haproxy", 1.0, "HAProxy died"))
    notices = rules.between(1, 300)
    assert [bool(notice.firing) for notice in notices] == [True]
    assert rules.alerts == {}


@pytest.mark.parametrize(
    ("fields", "meets"),
    [
        ({}, True),
        ({"above": 3.0}, False),
        ({"above": 2.9}, True),
        ({"below": 3.0}, False),
        ({"below": 3.1}, True),
        ({"pools": ("main",)}, True),
        ({"pools": ("other",)}, False),
        ({"node_kinds": ("evm",)}, False),
        ({"subjects": ("node/eu-*", "node/a")}, True),
        ({"subjects": ("node/eu-*",)}, False),
        ({"on": ("node-lag",)}, False),
    ],
)
def test_a_rule_matches_the_signals_that_meet_its_conditions(fields: dict[str, Any], meets: bool) -> None:
    signal = down(value=3.0, pool="main", node_kind="iri")
    assert rule(**fields).matches(signal) is meets


STEPS = st.lists(st.tuples(st.floats(0.1, 120), st.sets(st.sampled_from("abc"))), min_size=1, max_size=60)


@settings(max_examples=200)
@given(
    steps=STEPS,
    hold=st.sampled_from([0.0, 30.0]),
    clear=st.sampled_from([0.0, 30.0]),
    group=st.sampled_from([0.0, 20.0]),
)
def test_each_firing_alert_is_sent_once_a_repeat_and_each_end_once_after_it(
    steps: list[tuple[float, set[str]]], hold: float, clear: float, group: float
) -> None:
    rules = Rules(rule(hold=Seconds(hold), clear=Seconds(clear), group=Seconds(group), repeat=Seconds(600.0)))
    now = 0.0
    for step, sick in steps:
        now += step
        rules.at(now, *(down(name) for name in sick))
    for _ in range(5):  # all is well from here on
        now += 100.0
        rules.at(now)
    assert rules.alerts == {}
    last: dict[str, tuple[str, float]] = {}
    for moment, notice in rules.notices:
        for alert in notice.firing:
            word, at = last.get(alert.subject, ("ended", -1e9))
            assert word == "ended" or moment - at >= 600
            last[alert.subject] = ("firing", moment)
        for alert in notice.ended:
            assert last[alert.subject][0] == "firing"
            last[alert.subject] = ("ended", moment)
    assert all(word == "ended" for word, _ in last.values())


@settings(max_examples=100)
@given(steps=STEPS, cut=st.integers(0, 60))
def test_a_restart_at_any_moment_changes_no_notice(steps: list[tuple[float, set[str]]], cut: int) -> None:
    """The alerts are all the memory there is: written down and read again they go on as before."""
    from nodegate.monitoring.alerting.store import read_alert, write_alert

    def run(restart: bool) -> list[tuple[float, list[str], list[str]]]:
        rules = Rules(rule(hold=Seconds(10.0)))
        now = 0.0
        for number, (step, sick) in enumerate(steps):
            if restart and number == cut:
                read = [read_alert(write_alert(alert)) for alert in rules.alerts.values()]
                assert read == list(rules.alerts.values())
                rules.alerts = {alert.key: alert for alert in read if alert is not None}
            now += step
            rules.at(now, *(down(name) for name in sick))
        return [(moment, subjects(n.firing), subjects(n.ended)) for moment, n in rules.notices]

    assert run(restart=True) == run(restart=False)


def test_an_alert_whose_rule_is_gone_is_dropped() -> None:
    rules = Rules(rule())
    rules.between(0, 100, down())
    rules.rules = (replace(rule(), name="other"),)
    rules.at(101, down())
    assert [key[0] for key in rules.alerts] == ["other"]


UNKNOWN = frozenset({"node/a"})


def test_a_restart_does_not_reset_an_alerts_hold_time() -> None:
    rules = Rules(rule(group=Seconds(0.0)))
    rules.between(0, 40, down())
    for second in range(40, 50):  # a fresh daemon has not evaluated the node yet
        assert rules.at(second, unknown=UNKNOWN) == ()
    assert rules.between(50, 60, down()) == []
    [notice] = rules.at(60, down())
    assert [alert.since for alert in notice.firing] == [T0]


def test_an_alert_that_cleared_while_nodegate_was_stopped_counts_as_lasting_until_the_restart() -> None:
    rules = Rules(rule())
    rules.between(0, 100, down())
    stored = {key: replace(alert, seen_at=Instant(T0 + 70)) for key, alert in rules.alerts.items()}
    rules.alerts = {key: resumed(alert, Instant(T0 + 3600)) for key, alert in stored.items()}
    [over] = rules.between(3600, 3700)
    assert [alert.seen_at - alert.since for alert in over.ended] == [3600]


def test_unknown_health_does_not_resolve_an_alert() -> None:
    rules = Rules(rule(hold=Seconds(0.0), group=Seconds(0.0)))
    rules.at(0, down())
    for second in range(1, 100):
        assert rules.at(second, unknown=UNKNOWN) == ()
    assert rules.between(100, 129) == []  # well, but not for long enough yet
    [notice] = rules.at(129)
    assert subjects(notice.ended) == ["node/a"]


def test_an_unknown_node_does_not_prolong_an_alert_on_an_event() -> None:
    rules = Rules(rule(name="neighbour", on=("neighbour-dead",), hold=Seconds(0.0), group=Seconds(0.0)))
    rules.at(0, Signal("neighbour-dead", "node/a", 1.0, "dead"))
    rules.at(31, unknown=UNKNOWN)
    assert rules.alerts == {}


def test_a_clock_that_was_ahead_before_a_restart_silences_no_alert() -> None:
    rules = Rules(rule(hold=Seconds(0.0), group=Seconds(0.0)))
    rules.at(1e9, down())
    now = Instant(T0)
    rules.alerts = {key: resumed(alert, now) for key, alert in rules.alerts.items()}
    assert rules.at(REPEAT_INTERVAL - 1, down()) == ()
    [again] = rules.at(REPEAT_INTERVAL, down())
    assert subjects(again.firing) == ["node/a"]
    end = int(REPEAT_INTERVAL)
    assert rules.between(end + 1, end + 29) == []
    [over] = rules.between(end + 29, end + 40)
    assert subjects(over.ended) == ["node/a"]


def ban(name: str = "banned", client: str = "192.0.2.1") -> Signal:
    return Signal(name, f"client/{client}", 1.0, f"{client} is {name}")


def test_an_alert_about_a_ban_is_over_with_the_ban() -> None:
    rules = Rules(rule(name="ban", on=("banned",), hold=Seconds(0.0), clear=Seconds(600.0)))
    rules.at(0, ban(), ban(client="192.0.2.2"))
    [notice] = rules.at(10)
    assert len(notice.firing) == 2
    assert rules.at(60, ban("unbanned")) == ()
    assert [alert.subject for alert in rules.alerts.values() if alert.firing] == ["client/192.0.2.2"]


def test_a_client_that_is_banned_again_fires_a_new_alert() -> None:
    rules = Rules(rule(name="ban", on=("banned",), hold=Seconds(0.0), clear=Seconds(600.0)))
    rules.at(0, ban())
    rules.at(10)
    rules.at(60, ban("unbanned"), ban())
    [notice] = rules.at(70)
    assert [alert.since for alert in notice.firing] == [T0 + 60]
    rules.at(80, ban(), ban("unbanned"))
    assert rules.alerts == {}


def test_the_end_of_a_ban_ends_only_alerts_about_bans() -> None:
    rules = Rules(
        rule(name="over", on=("unbanned",), hold=Seconds(0.0)),
        rule(name="both", on=("banned", "unbanned"), hold=Seconds(0.0)),
    )
    rules.at(0, ban())
    rules.at(20, ban("unbanned"))
    assert {alert.rule: alert.signal for alert in rules.alerts.values()} == {
        "over": "unbanned",
        "both": "unbanned",
    }


def storage_fault(text: str) -> Signal:
    return Signal("storage-fault", "gateway", 1.0, text)


STORAGE = Rule(name="storage", on=("storage-fault",), group=Seconds(0.0), clear=Seconds(600.0))


@given(st.lists(st.lists(st.sampled_from(["log lines", "bans", "events"]), max_size=3), max_size=8))
def test_each_storage_fault_is_sent_as_soon_as_it_first_occurs_and_a_repeated_one_sends_nothing(
    evaluations: list[list[str]],
) -> None:
    rules = Rules(STORAGE)
    known = set[str]()
    for second, faults in enumerate(evaluations):
        notices = rules.at(second, *map(storage_fault, faults))
        sent = [set(alert.text.split("; ")) for notice in notices for alert in notice.firing]
        assert sent == ([known | set(faults)] if set(faults) - known else [])
        known |= set(faults)


def test_an_alert_keeps_the_newest_of_very_many_faults() -> None:
    rules = Rules(STORAGE)
    for second in range(500):
        [notice] = rules.at(second, storage_fault(f"file {second} is not written"))
    [alert] = notice.firing
    assert alert.text.startswith("file 499 is not written; file 498 is not written; ")
    assert len(alert.text) == MAX_FAULT_TEXT_CHARS
