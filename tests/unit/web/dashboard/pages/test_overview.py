from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.common.model import Instant
from nodegate.core.views.models import PoolRow
from nodegate.monitoring.alerting.condition import Fault
from nodegate.monitoring.history import REFUSALS, History
from nodegate.web.dashboard.pages.overview import MAX_RULES, _rules, pool_text, problem_page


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


@pytest.mark.parametrize(
    ("height", "age", "text"),
    [
        (None, None, "1 of 2 nodes serve"),
        (1234, None, "1 of 2 nodes serve, height 1,234"),
        (1234, 9.9, "1 of 2 nodes serve, height 1,234, reached just now"),
        (1234, 19.0, "1 of 2 nodes serve, height 1,234, reached 10 s ago"),
    ],
)
def test_a_pool_tells_its_height_and_since_when_it_stands_there(
    height: int | None, age: float | None, text: str
) -> None:
    pool = PoolRow(
        name="main", kinds=("iri",), nodes=2, serving=1, up=1, degraded=0, down=1, unknown=0, height=height,
        height_age_seconds=age, step_seconds=None, voters=1, chain=None,
    )  # fmt: skip
    assert pool_text(pool) == text


def test_the_chart_of_refusals_has_lines_for_the_rules_that_refused_most() -> None:
    history, now = History(), Instant(1_700_000_000.0)
    for number in range(MAX_RULES + 2):
        history.add_point(f"{REFUSALS}/rule-{number}", number, now)
    history.add_point("requests", 99, now)
    lines = _rules(history, Instant(now - 60))
    assert list(lines) == ["all", *(f"rule-{number}" for number in range(MAX_RULES + 1, 1, -1))]
    assert lines["rule-8"] == f"{REFUSALS}/rule-8"
    assert list(_rules(History(), now)) == ["all"]
