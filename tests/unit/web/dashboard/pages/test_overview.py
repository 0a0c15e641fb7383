from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.model import Instant
from nodegate.monitoring.alerting.condition import Fault
from nodegate.monitoring.history import REFUSALS, History
from nodegate.web.dashboard.pages.overview import MAX_PARTS, _breakdown, problem_page


@pytest.mark.parametrize(
    ("signal", "subject", "page"),
    [
        ("node-down", "node/a", "/ui/nodes/a"),
        ("node-down", "pool/main", "/ui/nodes?nodes=main&status=down"),
        ("node-lag", "pool/main", "/ui/nodes?nodes=main"),
        ("withheld", "pool/main", "/ui/plan"),
        ("peer-lost", "peer/east", "/ui/cluster"),
        ("registry-lost", "registry", ""),
        ("", "", ""),
    ],
)
def test_a_problem_leads_to_where_it_can_be_ended(signal: str, subject: str, page: str) -> None:
    assert problem_page(Fault("a text", "a summary", signal, subject)) == page


def test_the_chart_of_refusals_has_lines_for_the_rules_that_refused_most() -> None:
    history = History()
    now = Instant(1_700_000_000.0)
    for number in range(MAX_PARTS + 2):
        history.add_point(f"{REFUSALS}/rule-{number}", number, now)
    history.add_point("requests", 99, now)
    lines = _breakdown(history, REFUSALS, Instant(now - 60))
    assert list(lines) == ["all", *(f"rule-{number}" for number in range(MAX_PARTS + 1, 1, -1))]
    assert lines["rule-8"] == f"{REFUSALS}/rule-8"
    assert list(_breakdown(History(), REFUSALS, now)) == ["all"]
