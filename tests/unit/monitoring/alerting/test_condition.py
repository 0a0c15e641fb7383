"""How the gateway is, held together with the alerts that fire for the same state."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model import (
    Change,
    ChangeKind,
    Consensus,
    FleetHealth,
    Instant,
    Intent,
    Inventory,
    Loss,
    Node,
    NodeHealth,
    Observation,
    Plan,
    PoolView,
    Provider,
    Reading,
    Seconds,
    ServerState,
    Snapshot,
    SourceState,
    Status,
    Usage,
    Withheld,
)
from nodegate.model.holdings import Shortfall
from nodegate.model.preferences import LostPreference
from nodegate.model.trust import Trust
from nodegate.monitoring.alerting.condition import (
    CACHE_THRESHOLD_SECONDS,
    Condition,
    ConditionCache,
    State,
    condition_of,
    fault_rules,
)
from nodegate.monitoring.alerting.defaults import DEFAULT_RULES, rules_of
from nodegate.monitoring.alerting.facts import DAY, AlertFacts
from nodegate.monitoring.alerting.rules import Alert, Key, Rule, update_alerts
from nodegate.monitoring.alerting.signals import signals
from nodegate.monitoring.telemetry.events import Severity
from nodegate.settings.alerts import AlertsSettings
from support.daemon.daemon_double import T0, a_verdict, an_iri, running
from support.daemon.planning import a_server

RULES = fault_rules(AlertsSettings())
NOW = Instant(T0 + 100)
LONG = 10_000.0
"""Seconds after which every rule has had its time."""


def asked(node_id: str, status: Status = Status.UP, **fields: Any) -> NodeHealth:
    return a_verdict(node_id, status, **{"observed_at": T0} | fields)


def fleet(*verdicts: NodeHealth, out: tuple[str, ...] = (), **fields: Any) -> Snapshot:
    """Nodes of pool main, all in HAProxy; those in `out` get no requests."""
    names = [verdict.node_id for verdict in verdicts]
    servers = (
        a_server(name, state=ServerState.MAINT if name in out else ServerState.READY) for name in names
    )
    given: dict[str, Any] = {
        "at": T0,
        "started_at": T0,
        "ready": True,
        "inventory": Inventory(nodes=tuple(map(an_iri, names)), index=1, read_at=T0),
        "health": FleetHealth(nodes={one.node_id: one for one in verdicts}),
        "running": running(*servers),
    }
    return Snapshot(**given | fields)


def condition(snapshot: Snapshot, facts: AlertFacts | None = None, at: float = NOW) -> Condition:
    return condition_of(snapshot, facts or AlertFacts(), Instant(at), RULES)


def firing(
    snapshot: Snapshot, facts: AlertFacts, since: float, rules: tuple[Rule, ...] = DEFAULT_RULES
) -> set[str]:
    """The default alerts of at least a warning that fire once this state has lasted for long."""
    wanted = frozenset(name for rule in rules for name in rule.on)
    alerts: dict[Key, Alert] = {}
    for at in (since, since + LONG):
        now = Instant(at)
        alerts = update_alerts(rules, alerts, signals(snapshot, facts, now, wanted), now)
    bad = (alert for alert in alerts.values() if alert.severity.rank >= Severity.WARNING.rank)
    return {alert.rule for alert in bad if alert.firing}


UP = fleet(asked("a"), asked("b"))
HELD = Withheld(
    change=Change(kind=ChangeKind.SET_STATE, why="down", server=a_server("a")),
    rule="panic threshold",
    why="3 of 5",
)
STANDING = PoolView(pool="main", height=9, height_at=Instant(T0 - 9000), stood_at=T0, step=Seconds(10.0))
DOUBTED = PoolView(pool="main", consensus=Consensus(doubts={"a": ("different logs",)}))
UNPREFERRED = LostPreference(
    node_id="a", pool="main", call_class="write", reason="are refused", since=T0, trial_at=T0, expires_at=T0
)
TAKEN_OVER = PoolView(pool="main", trust=Trust(trusted=frozenset("a"), owners={"b": "x"}), by_owners=True)
BEHIND = Observation(node_id="a", at=T0, duration=Seconds(0.1), outcome=Reading(height=1, claimed_tip=20))
MUTE = replace(BEHIND, outcome=Reading())
PAID = an_iri("a", provider=Provider(requests_per_month=100))
SPENT = {"a": Usage(day=int(T0 // DAY), this_month=95)}
AWAY = SourceState(url="dns://x:1", nodes=2, read_at=T0, error="no answer")
WRONG: dict[str, tuple[Snapshot, AlertFacts]] = {
    "node-down": (fleet(asked("a", Status.DOWN, reasons=("connection refused",)), asked("b")), AlertFacts()),
    "node-lag": (replace(UP, observations={"a": replace(BEHIND, outcome=Reading(height=1, claimed_tip=8))}), AlertFacts()),
    "node-lag-critical": (replace(UP, observations={"a": BEHIND}), AlertFacts()),
    "few-neighbours": (fleet(asked("a", peers=1)), AlertFacts()),
    "many-neighbours": (fleet(asked("a", peers=12)), AlertFacts()),
    "many-neighbours-critical": (fleet(asked("a", peers=16)), AlertFacts()),
    "node-still": (fleet(asked("a", height=9, height_at=Instant(T0 - 1900))), AlertFacts()),
    "node-no-height": (replace(UP, observations={"a": MUTE}), AlertFacts()),
    "node-quota": (replace(UP, inventory=replace(UP.inventory, nodes=(PAID,)), usage=SPENT), AlertFacts()),
    "pool-empty": (fleet(asked("a", Status.DOWN), out=("a",)), AlertFacts()),
    "pool-still": (replace(UP, health=replace(UP.health, pools={"main": STANDING})), AlertFacts()),
    "pool-split": (
        fleet(asked("a", Status.DEGRADED, rules=("fork",), reasons=("on a fork",)), asked("b")),
        AlertFacts(),
    ),
    "pool-doubt": (replace(UP, health=replace(UP.health, pools={"main": DOUBTED})), AlertFacts()),
    "pool-untrusted": (replace(UP, health=replace(UP.health, pools={"main": TAKEN_OVER})), AlertFacts()),
    "pool-preference": (replace(UP, lost_preferences=(UNPREFERRED,)), AlertFacts()),
    "pool-history": (replace(UP, shortfalls={"main": Shortfall(down=("a",))}), AlertFacts()),
    "pool-indexes": (replace(UP, shortfalls={"main": Shortfall(lacks_state=True)}), AlertFacts()),
    "pool-chain": (fleet(asked("a", Status.DOWN, rules=("chain",), chain="5"), asked("b")), AlertFacts()),
    "withheld": (replace(UP, plan=Plan(withheld=(HELD,))), AlertFacts()),
    "registry-lost": (replace(UP, registry_error="locked"), AlertFacts()),
    "registry-stale": (replace(UP, registry_error="locked", inventory=replace(UP.inventory, read_at=Instant(T0 - 400))), AlertFacts()),
    "source-lost": (replace(UP, inventory=replace(UP.inventory, sources=(AWAY,))), AlertFacts()),
    "data-lost": (
        replace(UP, inventory=replace(UP.inventory, loss=Loss(nodes=(), text="a policy was lost", recovered=True))),
        AlertFacts(),
    ),
    "nodes-lost": (
        replace(UP, inventory=replace(UP.inventory, loss=Loss(nodes=("x",), text="x is lost"))),
        AlertFacts(),
    ),
    "haproxy-lost": (replace(UP, haproxy_error="no answer"), AlertFacts()),
    "connections": (replace(UP, running=replace(UP.running, connections=95, max_connections=100)), AlertFacts()),
    "certificate": (UP, AlertFacts(certificate_ends=Instant(NOW + 13 * DAY))),
    "certificate-critical": (UP, AlertFacts(certificate_ends=Instant(NOW + 2 * DAY))),
    "policy-faults": (UP, AlertFacts(policy_faults=("iri.toml:3: no such key",))),
    "registration-refused": (UP, AlertFacts(refused_validators={"10.0.0.7": "trust it"})),
    "peer-lost": (UP, AlertFacts(gateways={"gw2": False})),
    "channel-failed": (UP, AlertFacts(failing={"ops": (T0, "connection refused")})),
}  # fmt: skip
"""A state for each default rule that looks at states."""


def test_every_default_rule_that_looks_at_a_state_has_an_example() -> None:
    rules = {r.name for r in DEFAULT_RULES if not r.momentary and r.severity.rank >= Severity.WARNING.rank}
    assert set(WRONG) == rules


@pytest.mark.parametrize("rule", WRONG)
def test_whenever_a_default_alert_fires_the_gateway_is_not_ok(rule: str) -> None:
    snapshot, facts = WRONG[rule]
    assert rule in firing(snapshot, facts, NOW)
    found = condition(snapshot, facts)
    assert found.state is State.IMPAIRED
    assert found.faults
    assert found.summary


@pytest.mark.parametrize(
    ("rule", "severity"),
    [("node-down", "critical"), ("node-lag", "warning"), ("node-lag-critical", "critical"), ("haproxy-lost", "critical")],
)  # fmt: skip
def test_a_fault_is_as_severe_as_its_worst_rule(rule: str, severity: str) -> None:
    assert [fault.severity for fault in condition(*WRONG[rule]).found] == [severity]


def test_a_healthy_gateway_is_ok_and_no_alert_fires() -> None:
    assert condition(UP) == Condition(state=State.OK)
    assert firing(UP, AlertFacts(), NOW) == set()


A_FEW = st.none() | st.integers(0, 20)
VERDICTS = st.builds(
    lambda name, status, seen, **fields: a_verdict(name, status, observed_at=T0 if seen else None, **fields),
    st.sampled_from("abcd"),
    st.sampled_from(Status),
    st.booleans(),
    since=st.integers(-500, 0).map(lambda ago: Instant(T0 + ago)),
    peers=A_FEW,
    lag=A_FEW,
    height=A_FEW,
    height_at=st.none() | st.integers(-4000, 0).map(lambda ago: Instant(T0 + ago)),
)
STATES = st.builds(
    lambda verdicts, out, intents, **fields: _wanting(
        fleet(*{one.node_id: one for one in verdicts}.values(), out=tuple(out), **fields), intents
    ),
    st.lists(VERDICTS, max_size=4),
    st.lists(st.sampled_from("abcd"), max_size=4),
    st.dictionaries(st.sampled_from("abcd"), st.sampled_from(Intent)),
    registry_error=st.none() | st.just("locked"),
    haproxy_error=st.none() | st.just("no answer"),
    plan=st.sampled_from([Plan(), Plan(withheld=(HELD,))]),
)
FACTS = st.builds(
    AlertFacts,
    certificate_ends=st.none() | st.integers(0, 40).map(lambda days: Instant(NOW + days * DAY)),
    policy_faults=st.sampled_from([(), ("x",)]),
    gateways=st.none() | st.dictionaries(st.sampled_from(["b", "c"]), st.booleans()),
    failing=st.sampled_from([{}, {"ops": (T0, "away")}]),
)


def _wanting(snapshot: Snapshot, intents: dict[str, Intent]) -> Snapshot:
    assert snapshot.inventory is not None
    nodes: tuple[Node, ...] = tuple(
        replace(node, intent=intents.get(node.id, Intent.SERVE)) for node in snapshot.inventory.nodes
    )
    return replace(snapshot, inventory=replace(snapshot.inventory, nodes=nodes))


@settings(max_examples=300)
@given(snapshot=STATES, facts=FACTS)
def test_no_default_alert_fires_for_a_state_that_is_called_ok(snapshot: Snapshot, facts: AlertFacts) -> None:
    later = NOW + LONG
    if condition(snapshot, facts, at=later).state is State.OK:
        assert firing(snapshot, facts, NOW) == set()


def test_a_state_that_an_operator_intended_is_not_a_fault() -> None:
    empty = replace(
        UP, inventory=Inventory(nodes=(), index=1, read_at=T0), health=FleetHealth(), running=running()
    )
    assert condition(empty).state is State.OK
    named = replace(empty, health=FleetHealth(pools={"later": PoolView(pool="later")}))
    assert condition(named).state is State.OK
    out = fleet(asked("a", Status.DOWN), asked("b"), out=("a", "b"))
    drained = _wanting(out, {"a": Intent.DRAIN, "b": Intent.REMOVE})
    assert condition(drained).state is State.OK
    assert firing(drained, AlertFacts(), NOW) == set()
    assert condition(_wanting(out, {"a": Intent.DRAIN})).faults == ("no node of pool main gets requests",)


def test_a_pools_first_node_has_a_grace_period_for_its_first_evaluation() -> None:
    fresh = a_verdict("a", Status.UNKNOWN, since=T0)
    new = fleet(fresh, running=running())
    assert condition(new, at=T0 + 5).state is State.OK
    assert condition(new, at=T0 + 61).faults == ("a is unknown",)
    ill = fleet(asked("a", Status.DOWN, reasons=("refused",)), running=running())
    assert condition(ill).faults == ("no node of pool main gets requests", "a is down: refused")


def test_up_to_three_dead_nodes_are_named_with_the_reason_and_of_more_only_some() -> None:
    down = {"status": Status.DOWN, "reasons": ("connection refused",)}
    three = fleet(*(asked(name, **(down if name in "bcd" else {})) for name in "abcde"))
    assert condition(three).faults == tuple(f"{name} is down: connection refused" for name in "bcd")
    assert condition(three).summary == ("3 of 5 nodes of pool main down",)
    many = fleet(*(asked(f"n{number}", **down) for number in range(9)), asked("well"))
    assert condition(many).faults == ("9 of 10 nodes of pool main down: n0, n1, n2 and 6 more",)


def test_the_summary_has_neither_node_names_nor_quoted_responses() -> None:
    secret = "https://key@node.example"
    shown = fleet(
        asked("hidden", Status.DOWN, reasons=(secret,)),
        asked("b"),
        registry_error=secret,
        haproxy_error=secret,
        refused=(secret,),
        storage_faults=(secret,),
        plan=Plan(withheld=(replace(HELD, why=secret),)),
    )
    assert shown.inventory is not None
    lost = replace(shown.inventory, faults=(secret,), loss=Loss(nodes=("hidden",), text=secret))
    shown = replace(shown, inventory=lost)
    facts = AlertFacts(policy_faults=(secret,), gateways={"hidden": False}, failing={"hidden": (T0, secret)})
    found = condition_of(shown, facts, NOW, RULES, cluster=(secret,))
    assert len(found.summary) == 12
    assert "hidden" not in " ".join(found.summary)
    assert secret not in " ".join(found.summary)
    assert secret in " ".join(found.faults)


def test_before_the_first_reconciliation_the_gateway_is_starting_and_lists_its_blockers() -> None:
    found = condition(replace(fleet(asked("a", Status.DOWN)), ready=False, haproxy_error="not started"))
    assert (found.state, found.faults) == (State.STARTING, ("HAProxy: not started",))
    assert found.summary == ("HAProxy is not responding",)


def test_the_operators_rules_decide_what_is_wrong_and_the_shipped_ones_where_none_are_sent() -> None:
    many = fleet(asked("a", peers=13))

    def state(**own: Any) -> State:
        rules = fault_rules(AlertsSettings.model_validate(own))
        return condition_of(many, AlertFacts(), NOW, rules).state

    assert state() is State.IMPAIRED
    assert state(default_rules=False) is State.IMPAIRED
    assert state(rules={"many-neighbours": {"enabled": False}}) is State.OK
    assert state(rules={"many-neighbours": {"above": 20}}) is State.OK
    assert rules_of(AlertsSettings(default_rules=False)) == ()


def test_a_registry_that_is_back_counts_at_once_where_the_condition_is_slow_to_find() -> None:
    def slowly(snapshot: Snapshot) -> Condition:
        began = time.thread_time()
        while time.thread_time() - began < 2 * CACHE_THRESHOLD_SECONDS:
            pass
        return condition(snapshot)

    conditions = ConditionCache()
    healthy = fleet(asked("iri-1"))
    lost = replace(healthy, registry_error="connection refused")
    assert conditions.now(lost, lambda: slowly(lost)).faults == ("registry: connection refused",)
    assert conditions.now(healthy, lambda: slowly(healthy)).faults == ()
