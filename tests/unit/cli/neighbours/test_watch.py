"""What `neighbours watch` prints, and what it reports to the gateway."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.cli.neighbours.table import watch_view
from nodegate.cli.neighbours.watch import GatewayReporter, _json_line, _lines
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.connection import Target
from nodegate.cli.shared.output import Screen
from nodegate.errors import NotFound
from nodegate.host.neighbours.watch import PollResult
from nodegate.model import Instant, Seconds
from nodegate.nodes.neighbours.tracks import GRACE, State, Track
from nodegate.nodes.neighbours.values import Neighbour
from support.daemon.daemon_double import TOKEN, DaemonDouble, an_iri, served


def track(
    name: str, state: State = State.LIVE, quiet: float = 0.0, *, connected: bool | None = None
) -> Track:
    counters = {"all": 10, "new": 4}
    neighbour = Neighbour(
        uri=f"tcp://{name}:15600", name=name, address="", connected=connected, relation="", counters=counters
    )
    samples = ((Instant(0.0), {"all": 0, "new": 0}), (Instant(60.0), counters))
    return Track(
        neighbour=neighbour, samples=samples, state=state, quiet=Seconds(quiet), is_overdue=quiet >= GRACE
    )


LIVE = track("a")
DEAD = track("b", State.DEAD, 3600.0)


def seen(*turned: Track, removed: tuple[str, ...] = (), trouble: str = "") -> PollResult:
    return PollResult(rows=(LIVE, DEAD), turned=turned, removed=removed, trouble=trouble)


def shown(*rows: Track, trouble: str = "", is_current: bool = True) -> list[str]:
    result = PollResult(rows=rows, turned=(), removed=(), trouble=trouble, is_current=is_current)
    screen = Screen(width=120, highlight=False)
    with screen.capture() as capture:
        screen.print(watch_view("http://node", result, events=("08:00 b is dead",)))
    return [" ".join(line.split()) for line in capture.get().splitlines()]


def test_the_live_view_counts_neighbours_and_shows_their_rates() -> None:
    gone = track("c", State.QUIET, 90.0, connected=False)
    head, names, *rows, last = shown(LIVE, DEAD, gone)
    assert head == "http://node 3 neighbours, per minute: 1 live, 1 quiet, 1 dead"
    assert names == "NEIGHBOUR STATE SILENT ALL NEW NEWS"
    for row, words in zip(rows, ("a live - 10 4", "b dead 60 min 10 4", "c gone 90 s 10 4"), strict=True):
        assert row.startswith(f"{words} ")
    assert last == "08:00 b is dead"


def test_when_all_neighbours_are_silent_the_node_is_shown_as_cut_off() -> None:
    assert not any("cut off" in line for line in shown(LIVE, DEAD))
    assert any("cut off" in line for line in shown(DEAD))
    assert "no response" in shown(LIVE, trouble="no response")


def test_a_stopped_node_has_no_live_neighbours() -> None:
    assert shown(LIVE, trouble="no response", is_current=False) == [
        "http://node",
        "no response",
        "08:00 b is dead",
    ]


def test_the_log_gets_each_event_and_each_error_once(capsys: pytest.CaptureFixture[str]) -> None:
    report = _lines("http://node")
    lost = seen(trouble="no response")
    for each in (seen(), seen(DEAD), lost, lost, lost, seen(LIVE, removed=("x",))):
        report(each)
    assert capsys.readouterr().err.splitlines() == [
        "watching 2 neighbours of http://node",
        "tcp://b:15600 is dead: nothing new for 60 min",
        "no response",
        "tcp://a:15600 is active again",
        "x is removed",
    ]
    _json_line("http://node", seen())
    assert '"trouble": null' in capsys.readouterr().out


def test_the_log_says_once_that_the_node_is_cut_off(capsys: pytest.CaptureFixture[str]) -> None:
    report = _lines("http://node")
    for _ in range(2):
        report(replace(seen(), rows=(DEAD,)))
    assert capsys.readouterr().err.count("the node is cut off") == 1


async def test_the_gateway_gets_what_it_missed_in_order(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = DaemonDouble()
    daemon.add(an_iri("iri-1"))
    with served(daemon) as url:
        target = Target(url=url, token=TOKEN)
        with pytest.raises(NotFound):
            GatewayReporter(target, "iri-2")
        reporter = GatewayReporter(target, "iri-1")
        reporter._gateway = AdminClient(Target(url=url, token="old"))
        reporter.enqueue(seen(DEAD))
        assert [await reporter.flush() for _ in range(2)] == [False, False]
        assert capsys.readouterr().err.count("gets its reports later") == 1
        reporter._gateway = AdminClient(target)
        reporter.enqueue(seen(LIVE))
        assert await reporter.flush()
        assert not reporter._queue
