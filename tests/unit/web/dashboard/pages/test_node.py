from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.model import Instant, Seconds, Status
from nodegate.views.nodes import node_detail
from nodegate.web.dashboard.formats import UTC_ZONE
from nodegate.web.dashboard.pages.node import _facts
from support.daemon.daemon_double import T0, DaemonDouble, a_verdict, an_iri


@pytest.mark.parametrize(
    ("status", "latency", "age", "height"),
    [
        (Status.DOWN, None, 600, "1,234, 10 min ago"),
        (Status.DOWN, None, 9, "1,234, a few seconds ago"),
        (Status.UP, Seconds(0.1), 600, "1,234"),
    ],
)
def test_the_last_height_of_an_unresponsive_node_is_shown_with_its_age(
    status: Status, latency: Seconds | None, age: int, height: str
) -> None:
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a", status, since=Instant(T0 - age), height=1234, latency=latency))
    detail = node_detail(daemon.snapshot, "a")
    assert detail is not None
    assert _facts(detail, UTC_ZONE, Instant(T0))["Height"] == height
