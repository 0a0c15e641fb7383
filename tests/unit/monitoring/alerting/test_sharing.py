"""Several gateways have the same alerts: one of them sends each notification."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import pytest

from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting import sharing
from nodegate.monitoring.alerting.evaluation import EvaluationState, evaluate
from nodegate.monitoring.alerting.rules import (
    Alert,
    Notice,
    Rule,
    Silence,
)
from nodegate.monitoring.alerting.sharing import (
    RESOLUTION_TTL,
    peer_alerts_of,
    read_record,
    record_of,
    with_resolutions,
    write_record,
)
from nodegate.monitoring.alerting.states import Signal
from support.daemon.daemon_double import T0

DOWN = Rule(name="down", on=("node-down",), hold=Seconds(60.0))
NODE = Signal("node-down", "node/a", 1.0, "a is down", "main")
EXCHANGED = 4
"""Seconds until the others have read what a gateway has published."""


@dataclass
class Gateway:
    """What a daemon does with alerts and with the records of others, second by second."""

    name: str
    channels: tuple[str, ...] = ("mail",)
    memory: EvaluationState = field(default_factory=EvaluationState)
    silences: tuple[Silence, ...] = ()
    notices: list[Notice] = field(default_factory=list)
    delivers: bool = True
    broken: tuple[str, ...] = ()

    def at(self, now: Instant, signals: Iterable[Signal], records: Mapping[str, bytes], turn: int) -> None:
        others = peer_alerts_of(
            {name: text for name, text in records.items() if name != self.name},
            now,
            me=self.name,
            living=records.keys(),
            turn=lambda rule: turn,
        )
        self.memory, due, _ = evaluate(
            [DOWN], {"down": self.channels}, self.memory, signals, now, silences=self.silences, others=others
        )
        self.notices += due

    @property
    def record(self) -> bytes:
        return write_record(
            record_of(
                self.memory.alerts,
                self.silences,
                {"down": self.channels},
                lambda name, at: self.delivers and name not in self.broken,
                self.memory.ends,
            )
        )

    @property
    def said(self) -> tuple[int, int]:
        """How often it said that the node is down, and that this is over."""
        return self.said_by(self.channels[0])

    def said_by(self, channel: str) -> tuple[int, int]:
        """The same for one channel."""
        sent = [notice.for_channel(channel) for notice in self.notices]
        return sum(bool(one.firing) for one in sent), sum(bool(one.ended) for one in sent)


def run(
    gateways: list[Gateway],
    down: Mapping[str, Sequence[int]],
    seconds: int = 400,
    *,
    away: Mapping[str, range] | None = None,
) -> list[tuple[int, int]]:
    """What each said while the node was down for it at these seconds. At those of `away` a gateway does not run."""
    past: list[dict[str, bytes]] = []
    for second in range(seconds):
        living = [each for each in gateways if second not in (away or {}).get(each.name, ())]
        names = sorted(each.name for each in living)
        known = past[-EXCHANGED] if len(past) >= EXCHANGED else {}
        records = {name: text for name, text in known.items() if name in names}
        for each in living:
            seen = [NODE] if second in down.get(each.name, ()) else []
            each.at(Instant(T0 + second), seen, records, names.index(each.name))
        past.append({each.name: each.record for each in living})
    return [each.said for each in gateways]


@pytest.mark.sampled
@pytest.mark.parametrize("late", [0, 1, 5, 10])
@pytest.mark.parametrize("which", ["a", "b", "c"])
def test_one_gateway_notifies_of_a_shared_alert_however_late_each_detects_it(late: int, which: str) -> None:
    gateways = [Gateway("a"), Gateway("b"), Gateway("c")]
    down = {name: range(10 + late * (name == which), 200 + late * (name == which)) for name in "abc"}
    said = run(gateways, down)
    assert [sum(each) for each in zip(*said, strict=True)] == [1, 1]


def test_an_alert_that_only_some_gateways_see_is_sent_by_one_of_them() -> None:
    gateways = [Gateway("a"), Gateway("b"), Gateway("c")]
    assert run(gateways, {"b": range(10, 200), "c": range(10, 200)}) == [(0, 0), (1, 1), (0, 0)]


def test_another_gateway_sends_the_resolution_when_the_notifier_is_gone() -> None:
    both = {name: range(10, 200) for name in "ab"}
    assert run([Gateway("a"), Gateway("b")], both, away={"a": range(150, 400)}) == [(1, 0), (0, 1)]


@pytest.mark.parametrize("back", [200, 250])
def test_an_alert_resolved_while_its_notifier_was_away_is_resolved_for_it_too(back: int) -> None:
    well = range(120, 160)
    down = {name: [second for second in range(10, 500) if second not in well] for name in "ab"}
    said = run([Gateway("a"), Gateway("b")], down, 700, away={"a": range(100, back)})
    assert [sum(each) for each in zip(*said, strict=True)] == [2, 2]
    # Well until the end, and nobody hears of that twice.
    down = {name: range(10, 120) for name in "ab"}
    assert run([Gateway("a"), Gateway("b")], down, away={"a": range(100, back)}) == [(1, 0), (0, 1)]


def test_a_restart_of_the_notifier_sends_no_duplicate() -> None:
    all_three = {name: range(10, 300) for name in "abc"}
    said = run([Gateway("a"), Gateway("b"), Gateway("c")], all_three, away={"a": range(150, 165)})
    assert [sum(each) for each in zip(*said, strict=True)] == [1, 1]


def test_a_gateway_with_other_channels_notifies_too() -> None:
    both = {name: range(10, 200) for name in "ab"}
    assert run([Gateway("a"), Gateway("b", channels=("pager",))], both) == [(1, 1), (1, 1)]


def test_another_gateway_delivers_what_the_first_one_cannot() -> None:
    both = {name: range(10, 200) for name in "ab"}
    assert run([Gateway("a", delivers=False), Gateway("b")], both) == [(1, 1), (1, 1)]


def test_a_channel_that_fails_does_not_multiply_what_the_others_send() -> None:
    all_three = {name: range(10, 300) for name in "abc"}
    gateways = [Gateway(name, channels=("mail", "pager"), broken=("pager",)) for name in "abc"]
    said = run(gateways, all_three)
    assert [sum(each) for each in zip(*said, strict=True)] == [1, 1]
    assert [each.said_by("pager") for each in gateways] == [(1, 1)] * 3, "each of them tries"


def test_only_what_the_first_gateway_cannot_deliver_comes_from_another_one() -> None:
    all_three = {name: range(10, 300) for name in "abc"}
    gateways = [Gateway(name, channels=("mail", "pager")) for name in "abc"]
    gateways[0].broken = ("pager",)
    assert run(gateways, all_three) == [(1, 1), (0, 0), (0, 0)]
    assert [each.said_by("pager") for each in gateways] == [(1, 1), (1, 1), (0, 0)]


def test_a_gateway_that_notified_one_channel_resolves_on_all_when_the_first_gateway_is_gone() -> None:
    both = {name: range(10, 200) for name in "ab"}
    gateways = [Gateway(name, channels=("mail", "pager")) for name in "ab"]
    gateways[0].broken = ("pager",)
    assert run(gateways, both, away={"a": range(150, 400)}) == [(1, 0), (0, 1)]
    assert gateways[1].said_by("pager") == (1, 1)


def test_a_gateway_that_still_sees_the_problem_notifies_when_the_first_one_resolves_it() -> None:
    assert run([Gateway("a"), Gateway("b")], {"a": range(10, 100), "b": range(10, 300)}) == [(1, 1), (1, 1)]


def test_a_silence_holds_on_all_gateways() -> None:
    silence = Silence(rule="down", subject="node/a", until=Instant(T0 + 300), reason="new disk", id=1)
    gateways = [Gateway("a"), Gateway("b", silences=(silence,)), Gateway("c")]
    down = {name: range(10, 500) for name in "abc"}
    assert run(gateways, down, seconds=300) == [(0, 0), (0, 0), (0, 0)]
    assert [sum(each) for each in zip(*run(gateways, down, seconds=600), strict=True)] == [1, 1], (
        "it ends for all"
    )


def test_a_record_that_cannot_be_understood_counts_for_nothing() -> None:
    for text in (
        b"",
        b"[]",
        b'{"told": 1}',
        b'{"told": [], "over": 1, "silences": []}',
        b'{"told": [], "silences": [{"new": 1}]}',
    ):
        assert read_record(text) == read_record(b"{}")


def test_ends_are_published_for_a_day_and_only_the_newest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing, "MAX_RESOLUTIONS", 2)
    rule = Rule(name="down", on=("node-down",))
    channels = {"down": ("mail",)}
    ends = {}
    for place, name in enumerate("abca"):
        alert = Alert(
            rule="down",
            subject=f"node/{name}",
            severity=rule.severity,
            text="",
            value=1,
            since=T0,
            seen_at=T0,
        )
        ends = with_resolutions(ends, [Notice(rule=rule, ended=(alert,))], channels, Instant(T0 + place))
    assert [key for (_, key), _ in ends] == ["node/c", "node/a"]
    later = with_resolutions(ends, (), channels, Instant(T0 + 2 + RESOLUTION_TTL))
    assert [key for (_, key), _ in later] == ["node/a"]
