from __future__ import annotations

import pytest

from nodegate.cli.shared import waiting
from nodegate.views.models import NodeDetail
from nodegate.views.nodes import node_detail
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri


@pytest.mark.parametrize(("every", "lines"), [(60.0, [0, 3]), (0.0, [0, 1, 2, 3])])
def test_without_a_terminal_progress_that_differs_only_in_a_number_is_printed_at_intervals(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, every: float, lines: list[int]
) -> None:
    monkeypatch.setattr(waiting, "POLL_INTERVAL", 0.0)
    monkeypatch.setattr(waiting, "PROGRESS_INTERVAL", every)
    behind = [f"is down: {lag} heights behind the pool's 1,500,{247 + lag}" for lag in (19, 18, 9)]
    said = [*behind, "waits for new probes"]
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    node = node_detail(daemon.snapshot, "a")
    states = iter([text for text in said for _ in range(2)])
    looks = iter([False] * 2 * len(said) + [True])
    waiting.until(lambda: node, lambda _: next(looks), 60.0, "", state=lambda _: next(states))
    assert capsys.readouterr().err.splitlines() == [f"a {said[line]}" for line in lines]


def test_the_condition_is_checked_again_after_a_slow_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "POLL_INTERVAL", 0.0)
    now = 0.0
    monkeypatch.setattr(waiting.time, "monotonic", lambda: now)
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    node = node_detail(daemon.snapshot, "a")
    assert node is not None

    def look() -> NodeDetail:
        nonlocal now
        now += 5.0
        return node

    looks = iter([False, True])
    assert waiting.until(look, lambda _: next(looks), 1.0, "a is not drained") is node


@pytest.mark.parametrize(
    ("serving", "sessions", "websockets", "words"),
    [
        (True, 3, 0, "still gets requests"),
        (False, 0, 0, "has no requests in flight"),
        (False, 3, 1, "has 2 requests and 1 long-lived request in flight"),
        (None, 1, 0, "has 1 request in flight"),
    ],
)
def test_the_requests_in_flight_on_a_draining_node_are_counted(
    serving: bool | None, sessions: int, websockets: int, words: str
) -> None:
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    node = node_detail(daemon.snapshot, "a")
    assert node is not None
    counts = {"serving": serving, "sessions": sessions, "websockets": websockets}
    assert waiting.format_in_flight(node.model_copy(update=counts)) == words
