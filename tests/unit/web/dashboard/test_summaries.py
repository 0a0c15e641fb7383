from __future__ import annotations

from typing import Any

import pytest

from nodegate.model import Instant, Intent, Status
from nodegate.monitoring.alerting.defaults import DEFAULT_RULES
from nodegate.monitoring.node_traffic import Traffic
from nodegate.monitoring.telemetry.events import Event, Kind, Severity, event
from nodegate.views.cache import PoolCacheRow
from nodegate.views.models import PoolRow
from nodegate.web.dashboard.summaries import (
    drain_effect,
    hit_rate,
    merge_alerts,
    urgency,
    urgent_pools,
    with_traffic,
)


def node(name: str, pool: str = "main", **fields: Any) -> dict[str, Any]:
    healthy = {
        "status": Status.UP,
        "intent": Intent.SERVE,
        "standby": False,
        "serving": True,
        "error_rate": None,
    }
    return {"id": name, "pool": pool} | healthy | fields


def test_a_share_is_of_the_nodes_own_pool_and_no_requests_give_no_rate() -> None:
    rows = [node("a"), node("b"), node("idle"), node("c", "other"), node("d", "quiet")]
    found = with_traffic(
        rows, {"a": Traffic(30, 3), "b": Traffic(10, 0), "c": Traffic(5, 5), "gone": Traffic(9, 9)}
    )
    assert {name: (row["share"], row["error_rate"]) for name, row in found.items()} == {
        "a": (0.75, 0.1),
        "b": (0.25, 0),
        "idle": (0, None),
        "c": (1, 1),
        "d": (None, None),
    }


def test_nodes_that_need_attention_come_first() -> None:
    in_order = [
        node("down", status=Status.DOWN),
        node("degraded", status=Status.DEGRADED, standby=True),
        node("unknown", status=Status.UNKNOWN),
        node("drained", status=Status.DOWN, intent=Intent.DRAIN),
        node("failing", error_rate=0.2),
        node("up", error_rate=0.001),
        node("standby", standby=True),
    ]
    assert sorted(in_order[3:] + in_order[2::-1], key=urgency) == in_order


def test_pools_that_need_attention_come_first_and_the_others_by_name() -> None:
    serving = {"out": 0, "down": 1, "failing": 1, "a-empty": 0, "b-backup": 1, "c-fine": 1}
    pools = [
        PoolRow.model_construct(name=name, nodes=int(name != "a-empty"), serving=count)
        for name, count in serving.items()
    ]
    rows = [
        node("1", "out", intent=Intent.DRAIN),
        node("2", "down", status=Status.DOWN),
        node("3", "failing", error_rate=0.5),
        node("4", "b-backup", standby=True),
        node("5", "c-fine"),
    ]
    found = urgent_pools(reversed(pools), rows)
    assert [pool.name for pool, _ in found] == list(serving)
    assert [row["id"] for _, members in found for row in members] == list("12345")


@pytest.mark.parametrize(
    ("others", "words", "is_covered"),
    [
        ([node("b"), node("c", standby=True)], "1 other node of the pool main is serving.", True),
        ([node("c", standby=True)], "is serving: a standby node will take over.", True),
        ([node("c", standby=True, intent=Intent.DRAIN), node("d", "other")], "would get errors.", False),
    ],
)
def test_a_standby_node_is_not_serving_but_takes_over(
    others: list[dict[str, Any]], words: str, is_covered: bool
) -> None:
    text, covered = drain_effect(node("a"), [node("a"), *others])
    assert text.endswith(words)
    assert covered is is_covered


def test_the_hit_rate_weighs_caches_by_their_lookups() -> None:
    caches = [
        PoolCacheRow.model_construct(hits=hits, misses=misses) for hits, misses in ((0, 0), (1, 0), (2, 7))
    ]
    assert (hit_rate(caches), hit_rate(caches[:1]), hit_rate([])) == (0.3, None, None)


def happened(at: float, kind: Kind, subject: str = "node/a", **data: Any) -> Event:
    severity = Severity.CRITICAL if kind is Kind.ALERT_FIRING else None
    return event(Instant(at), kind, subject, "a text", severity=severity, **data)


def merged(*events: Event) -> list[tuple[float, str, object]]:
    return [(one.at, one.severity, one.data.get("alert")) for one in merge_alerts(events, DEFAULT_RULES)]


def test_an_alert_is_merged_into_the_event_that_caused_it_and_its_end_is_not_repeated() -> None:
    assert merged(
        happened(0, Kind.NODE_DOWN),
        happened(5, Kind.NODE_UP),
        happened(10, Kind.NODE_DOWN),
        happened(11, Kind.NODE_DOWN, "node/b"),
        happened(70, Kind.ALERT_FIRING, rule="node-down"),
        happened(80, Kind.NODE_UP),
        happened(80, Kind.ALERT_RESOLVED, rule="node-down"),
        happened(85, Kind.NODE_DOWN),
    ) == [
        (0, "warning", None),
        (5, "info", None),
        (10, "critical", "node-down"),
        (11, "warning", None),
        (80, "info", None),
        (85, "warning", None),
    ]


def test_an_alert_is_merged_if_it_is_logged_first_or_its_event_has_another_name() -> None:
    alert = happened(0, Kind.ALERT_FIRING, rule="few-neighbours")
    assert merged(alert, happened(2, Kind.NEIGHBOURS_LOST)) == [(2, "critical", "few-neighbours")]


@pytest.mark.parametrize("rule", ["node-quota", "a-deleted-rule"])
def test_an_alert_without_an_event_stays(rule: str) -> None:
    events = [
        happened(0, Kind.NODE_DOWN),
        happened(1, Kind.ALERT_FIRING, rule=rule),
        happened(2, Kind.ALERT_RESOLVED, rule=rule),
    ]
    assert merge_alerts(events, DEFAULT_RULES) == events
