"""`nodegate events` while it follows; the rest is in test_alerts.py."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.cli import events
from nodegate.errors import Unavailable


@pytest.mark.parametrize(
    ("text", "seconds"), [("15m", 99_100.0), ("2w", 0.0), ("1970-01-02T00:00:00+00:00", 86_400.0), ("0001-01-01T00:00:00+00:00", 0.0)]
)  # fmt: skip
def test_a_beginning_is_a_span_or_a_time_and_never_before_all_clocks(text: str, seconds: float) -> None:
    assert events.parse_since(text, 100_000.0) == seconds


def test_a_gateway_restart_is_waited_for_and_reported_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(events, "RETRY_INTERVAL", 0.0)
    answers = iter([Unavailable("gone"), Unavailable("gone"), "news"])

    def look(**asked: Any) -> Any:
        assert asked["after"] == 7
        if isinstance(answer := next(answers), Unavailable):
            raise answer
        return answer

    assert events._next(look, 7) == "news"
    assert capsys.readouterr().err == "gone; trying again\n"
