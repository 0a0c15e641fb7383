"""For the routing scenarios."""

from __future__ import annotations

import pytest

from nodegate.relay.routing import context, waits


@pytest.fixture
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """A rig's relay gives up after one second. For nodes that never catch up; the unit tests check the real limits."""
    for module in (context, waits):
        monkeypatch.setattr(module, "MAX_WAIT", 1.0)
