from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.errors import BadDocument
from nodegate.model import (
    FleetHealth,
    Instant,
    Intent,
    Inventory,
    Loss,
    NodeHealth,
    Observation,
    Provider,
    Reading,
    Seconds,
    Snapshot,
    Status,
    Usage,
)
from nodegate.monitoring.alerting.defaults import DEFAULT_RULES, rules_of
from nodegate.monitoring.alerting.facts import DAY, AlertFacts
from nodegate.monitoring.alerting.signals import signal_of, signals, unknown, unmeasured
from nodegate.monitoring.telemetry.events import Kind, Severity, event
from nodegate.settings.alerts import SIGNALS, AlertsSettings
from support.daemon.daemon_double import T0, a_verdict, an_iri, running
from support.daemon.planning import a_server

NOW = Instant(T0 + 100)
ALL = frozenset(SIGNALS)


def snapshot(verdict: NodeHealth, intent: Intent = Intent.SERVE, **fields: Any) -> Snapshot:
    given: dict[str, Any] = {
        "at": T0,
        "started_at": T0,
        "ready": True,
        "health": FleetHealth(nodes={"a": verdict}),
        "inventory": Inventory(nodes=(an_iri("a", intent=intent),), index=1, read_at=T0),
        "running": running(a_server("a")),
    }
    return Snapshot(**given | fields)


def values(shown: Snapshot, facts: AlertFacts | None = None) -> dict[str, float]:
    return {one.name: one.value for one in signals(shown, facts or AlertFacts(), NOW, ALL)}


def reading(**fields: Any) -> dict[str, Observation]:
    return {"a": Observation(node_id="a", at=T0, duration=Seconds(0.1), outcome=Reading(**fields))}


def test_a_healthy_node_yields_its_measurements_as_signals() -> None:
    verdict = a_verdict("a", height=10, height_at=T0, observed_at=NOW, peers=3, lag=0)
    shown = snapshot(verdict, observations=reading(height=10, claimed_tip=17))
    assert values(shown) == {"node-lag": 7, "node-neighbours": 3, "node-still": 100, "pool-out": 0}


@pytest.mark.parametrize(
    ("lag", "claimed", "expected"), [(9, 13, 9), (None, 13, 3), (4, None, 4), (None, None, None)]
)
def test_a_node_lags_behind_its_pool_or_behind_what_it_knows_of(
    lag: int | None, claimed: int | None, expected: int | None
) -> None:
    shown = snapshot(a_verdict("a", lag=lag), observations=reading(height=10, claimed_tip=claimed))
    assert values(shown).get("node-lag") == expected


def test_only_a_node_that_should_serve_and_has_no_health_status_is_unknown() -> None:
    assert unknown(snapshot(a_verdict("a", Status.UNKNOWN))) == {"node/a"}
    assert unknown(snapshot(a_verdict("a"), health=FleetHealth())) == {"node/a"}
    assert unknown(snapshot(a_verdict("a", Status.DOWN))) == frozenset()
    assert unknown(snapshot(a_verdict("a", Status.UNKNOWN), Intent.DRAIN)) == frozenset()


def test_an_alert_on_a_measured_value_ends_on_a_node_that_is_up() -> None:
    """It goes on only for those that are `unmeasured`."""
    assert unmeasured(snapshot(a_verdict("a", Status.DOWN))) == {"node/a"}
    assert unmeasured(snapshot(a_verdict("a"))) == frozenset()


def test_a_node_that_is_down_yields_no_measurements() -> None:
    verdict = a_verdict("a", Status.DOWN, height=10, height_at=T0, peers=1)
    assert values(snapshot(verdict)) == {"node-down": 700, "pool-out": 1}


def test_a_node_in_cooldown_yields_only_its_quota_signal() -> None:
    verdict = a_verdict(
        "a",
        height=10,
        height_at=Instant(T0 - 5000),
        observed_at=T0,
        peers=1,
        lag=9,
        rests_until=Instant(T0 + DAY),
    )
    inventory = Inventory(nodes=(an_iri("a", provider=Provider(requests_per_day=100)),), index=1, read_at=T0)
    used = {"a": Usage(day=int(NOW // DAY), today=100)}
    shown = snapshot(verdict, inventory=inventory, usage=used, observations=reading())
    assert values(shown) == {"node-quota": 1, "pool-out": 0}
    assert unmeasured(shown) == {"node/a"}


def test_a_height_counts_as_stalled_only_while_it_was_observed() -> None:
    asked_seldom = a_verdict("a", height=10, height_at=Instant(T0 - 5000), observed_at=Instant(T0 - 5000))
    assert values(snapshot(asked_seldom))["node-still"] == 0


@pytest.mark.parametrize(
    ("counts", "recovers"), [({}, False), ({"streak": 1}, True), ({"streak": 1, "failures": 1}, False)]
)
def test_a_node_whose_last_probe_succeeded_is_recovering(counts: dict[str, int], recovers: bool) -> None:
    shown = snapshot(a_verdict("a", Status.DEGRADED, **counts))
    assert [one.recovers for one in signals(shown, AlertFacts(), NOW, {"node-degraded"})] == [recovers]


def test_a_pool_is_empty_as_soon_as_one_lane_finds_that_its_last_node_refuses() -> None:
    lanes = (a_server("a", marked_down=True), a_server("a", backend="pool_main:write"))
    dead = snapshot(a_verdict("a", Status.DOWN, observed_at=T0), running=running(*lanes))
    assert values(dead)["pool-empty"] == 1
    # One refused connection to a healthy node is not a problem: HAProxy restores it within a second.
    assert "pool-empty" not in values(snapshot(a_verdict("a", observed_at=T0), running=running(*lanes)))


@pytest.mark.parametrize("intent", [Intent.DRAIN, Intent.REMOVE])
def test_a_node_that_is_out_on_purpose_yields_no_signals(intent: Intent) -> None:
    assert values(snapshot(a_verdict("a", Status.DOWN), intent)) == {}


def test_a_node_without_a_height_yields_a_signal() -> None:
    assert values(snapshot(a_verdict("a"), observations=reading()))["node-no-height"] == 1


@pytest.mark.parametrize(
    ("usage", "spent"),
    [
        ({"today": 95}, 0.95),  # 22:15 UTC: 93 % of the day is over
        ({"today": 90}, None),
        ({"today": 10, "this_month": 900}, 0.9),  # the 14th
        ({"today": 99, "this_month": 995}, 0.995),
    ],
)
def test_a_quota_that_is_being_spent_too_fast_yields_a_signal(
    usage: dict[str, int], spent: float | None
) -> None:
    provider = Provider(requests_per_day=100, requests_per_month=1000)
    inventory = Inventory(nodes=(an_iri("a", provider=provider),), index=1, read_at=T0)
    known = {"a": Usage(day=int(NOW // DAY), **usage)}
    assert values(snapshot(a_verdict("a"), inventory=inventory, usage=known)).get("node-quota") == spent


def test_the_gateways_own_problems_yield_signals() -> None:
    lost = snapshot(a_verdict("a"), registry_error="gone", haproxy_error="away")
    facts = AlertFacts(
        certificate_ends=Instant(NOW + 2 * DAY),
        policy_faults=("x",),
        gateways={"b": False, "c": True},
        failing={"ops": (T0, "away")},
    )
    found = values(lost, facts)
    assert (found["registry-lost"], found["haproxy-lost"], found["certificate-days"]) == (100, 1, 2)
    assert (found["policy-faults"], found["peer-lost"], found["channel-failed"]) == (1, 1, 100)
    assert "pool-empty" not in found


@pytest.mark.parametrize(
    ("days", "text"), [(9.9, "expires in 10 days"), (0.3, "expires in 7 h"), (-1, "has expired")]
)
def test_the_last_hours_of_a_certificate_are_hours(days: float, text: str) -> None:
    facts = AlertFacts(certificate_ends=Instant(NOW + days * DAY))
    [signal] = signals(snapshot(a_verdict("a")), facts, NOW, {"certificate-days"})
    assert signal.text == f"the listener's certificate {text}"


def test_an_alert_on_a_restarted_haproxy_says_what_was_wrong() -> None:
    restarted = event(NOW, Kind.HAPROXY_RESTARTED, "haproxy", "started HAProxy 2.8.25, process 7")
    assert signal_of(restarted).text == "HAProxy did not respond: started HAProxy 2.8.25, process 7"


def test_lost_nodes_are_counted() -> None:
    shown = snapshot(a_verdict("a"))
    assert shown.inventory is not None
    lost = replace(shown, inventory=replace(shown.inventory, loss=Loss(nodes=("a", "b"), text="lost")))
    assert values(lost)["nodes-lost"] == 2


def test_only_wanted_signals_are_made() -> None:
    assert [
        one.name for one in signals(snapshot(a_verdict("a", Status.DOWN)), AlertFacts(), NOW, {"node-down"})
    ] == ["node-down"]


def test_the_shipped_rules_have_the_playbooks_thresholds() -> None:
    rules = {rule.name: rule for rule in DEFAULT_RULES}
    facts = {name: (rule.above, rule.below, rule.hold, rule.severity.value) for name, rule in rules.items()}
    assert facts["node-down"] == (None, None, 60, "critical")
    assert (facts["node-lag"], facts["node-lag-critical"]) == (
        (5, None, 3600, "warning"),
        (10, None, 3600, "critical"),
    )
    assert facts["few-neighbours"] == (None, 2, 60, "warning")
    assert facts["many-neighbours-critical"] == (15, None, 3600, "critical")
    assert facts["node-still"] == (1800, None, 60, "critical")
    assert all(rule.repeat == DAY for name, rule in rules.items() if name != "certificate-critical")
    assert len(rules) == len(DEFAULT_RULES)
    assert all(set(rule.mutes) <= set(rules) for rule in DEFAULT_RULES)


def test_an_operators_table_changes_only_what_it_says() -> None:
    own = {
        "node-down": {"hold": 300, "severity": "warning"},
        "ban": {"enabled": False},
        "mine": {"on": ["pool-out"], "above": 0.4},
    }
    settings = AlertsSettings.model_validate({"rules": own, "group": 5, "repeat": 900})
    rules = {rule.name: rule for rule in rules_of(settings)}
    [shipped] = [rule for rule in DEFAULT_RULES if rule.name == "node-down"]
    wanted = replace(
        shipped, hold=300.0, severity=Severity.WARNING, group=Seconds(5.0), repeat=Seconds(900.0)
    )
    assert rules["node-down"] == wanted
    assert "ban" not in rules
    assert (rules["mine"].above, rules["mine"].repeat) == (0.4, 900)
    assert rules["certificate"].repeat == DAY


@pytest.mark.parametrize(
    "own", [{"mine": {"above": 1}}, {"mine": {"on": ["pool-out"], "mutes": ["nothing"]}}]
)
def test_a_rule_that_contradicts_itself_is_a_fault(own: dict[str, Any]) -> None:
    with pytest.raises(BadDocument, match=r"alerts\.rules\.mine"):
        rules_of(AlertsSettings.model_validate({"rules": own}))


def test_without_the_shipped_rules_only_the_operators_are_left() -> None:
    settings = AlertsSettings.model_validate(
        {"default_rules": False, "rules": {"mine": {"on": ["pool-out"]}}}
    )
    assert [rule.name for rule in rules_of(settings)] == ["mine"]
