from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.model import Intent, Status
from nodegate.web.dashboard.pages.nodes import _is_chosen


@pytest.mark.parametrize(
    ("intent", "choices"),
    [(Intent.SERVE, {"all", "down"}), (Intent.DRAIN, {"all", "down", "drain"}), (Intent.REMOVE, {"all", "down", "drain"})],
)  # fmt: skip
def test_nodes_that_leave_are_listed_among_those_that_drain(intent: Intent, choices: set[str]) -> None:
    row = {"status": Status.DOWN, "intent": intent, "standby": False}
    assert {choice for choice in ("all", "up", "down", "drain") if _is_chosen(choice, row)} == choices
