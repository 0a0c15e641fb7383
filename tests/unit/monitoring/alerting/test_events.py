from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.haproxy.runtime.tables import Ban
from nodegate.model import (
    Change,
    ChangeKind,
    Criteria,
    FleetHealth,
    Instant,
    Intent,
    Inventory,
    Loss,
    Node,
    NodeHealth,
    Plan,
    PoolView,
    Seconds,
    ServerState,
    Snapshot,
    Status,
    Withheld,
)
from nodegate.monitoring.alerting.evaluation import alert_changes
from nodegate.monitoring.alerting.events import apply_changes, detect_changes
from nodegate.monitoring.alerting.facts import DAY, AlertFacts
from nodegate.monitoring.alerting.rules import Alert
from nodegate.monitoring.telemetry.events import Event, Kind, Severity
from nodegate.settings.alerts import ALERT_EVENTS, SIGNALS
from nodegate.store.losses import loss_of
from support.daemon.daemon_double import T0, a_verdict, an_iri, running
from support.daemon.planning import a_server


def snapshot(*nodes: Node, verdicts: tuple[NodeHealth, ...] = (), **fields: Any) -> Snapshot:
    given: dict[str, Any] = {
        "at": T0,
        "started_at": T0,
        "ready": True,
        "inventory": Inventory(nodes=nodes, index=1, read_at=T0),
        "health": FleetHealth(nodes={one.node_id: one for one in verdicts}),
        "running": running(*(a_server(node.id) for node in nodes)),
    }
    return Snapshot(**given | fields)


class Log:
    """What would be kept, one snapshot after the other."""

    def __init__(self) -> None:
        self.reported: dict[tuple[str, str], str] = {}

    def see(self, shown: Snapshot, facts: AlertFacts | None = None, at: float = 0.0) -> list[Event]:
        news = detect_changes(self.reported, shown, facts or AlertFacts(), Instant(T0 + at))
        self.reported = apply_changes(self.reported, news)
        return [item.event for item in news if item.event is not None]

    def kinds(self, shown: Snapshot, facts: AlertFacts | None = None, at: float = 0.0) -> list[str]:
        return [event.kind.value for event in self.see(shown, facts, at)]


def probed(node_id: str, status: Status = Status.UP, **fields: Any) -> NodeHealth:
    return a_verdict(node_id, status, observed_at=T0, **fields)


UP = snapshot(an_iri("a"), verdicts=(probed("a"),))
DOWN = snapshot(an_iri("a"), verdicts=(probed("a", Status.DOWN, reasons=("connection refused",)),))


def test_the_first_snapshot_of_a_healthy_fleet_emits_no_event() -> None:
    assert Log().kinds(UP) == []


def test_a_status_change_emits_one_event_with_its_reasons() -> None:
    log = Log()
    log.see(UP)
    [event] = log.see(DOWN)
    assert (event.kind, event.subject) == (Kind.NODE_DOWN, "node/a")
    assert event.text == "a is down: connection refused"
    assert event.data["was"] == "up"
    assert log.kinds(DOWN) == []
    assert log.kinds(UP) == ["node-up"]


def test_no_event_is_emitted_before_the_gateway_is_ready_or_for_unknown_health_after_a_restart() -> None:
    log = Log()
    log.see(DOWN)
    unasked = a_verdict("a", Status.UNKNOWN)
    assert log.kinds(snapshot(an_iri("a"), verdicts=(unasked,), ready=False)) == []
    assert log.kinds(snapshot(an_iri("a"), verdicts=(unasked,))) == []
    assert log.kinds(DOWN) == []
    assert log.kinds(UP) == ["node-up"]


def test_a_node_with_stale_observations_emits_node_unknown() -> None:
    log = Log()
    log.see(UP)
    assert log.kinds(snapshot(an_iri("a"), verdicts=(probed("a", Status.UNKNOWN),))) == ["node-unknown"]


def test_added_and_removed_nodes_emit_events_but_the_first_inventory_does_not() -> None:
    log = Log()
    log.see(UP)
    both = snapshot(an_iri("a"), an_iri("b"), verdicts=(probed("a"), probed("b")))
    assert log.kinds(both) == ["node-added"]
    assert log.kinds(UP) == ["node-removed"]
    assert ("status", "node/b") not in log.reported
    assert log.kinds(UP) == []


@pytest.mark.parametrize("fields", [{"faults": ("record b cannot be read",)}, {}])
def test_an_inventory_that_may_lack_nodes_removes_none(fields: dict[str, Any]) -> None:
    log = Log()
    log.see(snapshot(an_iri("a"), an_iri("b")))
    inventory = Inventory(nodes=(an_iri("a"),), index=2, read_at=T0, **fields)
    lost = {} if fields else {"registry_error": "the disk is gone"}
    assert "node-removed" not in log.kinds(replace(UP, inventory=inventory, **lost))


def test_a_changed_intent_emits_an_event() -> None:
    log = Log()
    log.see(UP)
    [event] = log.see(
        replace(UP, inventory=Inventory(nodes=(an_iri("a", intent=Intent.DRAIN),), index=2, read_at=T0))
    )
    assert (event.kind, event.data["intent"]) == (Kind.INTENT, "drain")
    assert log.kinds(UP) == ["intent"]


@pytest.mark.parametrize(
    ("field", "lost", "back"),
    [("registry_error", "registry-lost", "registry-back"), ("haproxy_error", "haproxy-lost", "haproxy-back")],
)
def test_a_lost_and_a_restored_connection_each_emit_one_event(field: str, lost: str, back: str) -> None:
    log = Log()
    log.see(UP)
    bad = replace(UP, **{field: "no answer"})
    assert [log.kinds(bad), log.kinds(bad), log.kinds(UP), log.kinds(UP)] == [[lost], [], [back], []]


def test_lost_nodes_emit_one_event_and_another_when_they_are_settled() -> None:
    log = Log()
    log.see(UP)
    assert UP.inventory is not None
    lost = [
        replace(UP, inventory=replace(UP.inventory, loss=loss_of(nodes, "it is new")))
        for nodes in (["a", "b"], ["a"], [])
    ]
    [event] = log.see(lost[0])
    assert (event.kind, event.severity.value, event.data["nodes"]) == (
        Kind.NODES_LOST,
        "critical",
        ["a", "b"],
    )
    assert [log.kinds(lost[1]), log.kinds(lost[2]), log.kinds(UP)] == [[], ["nodes-settled"], []]


def test_a_recovery_without_lost_nodes_has_its_own_events() -> None:
    log = Log()
    log.see(UP)
    assert UP.inventory is not None
    loss = Loss(nodes=(), text="a policy was lost", recovered=True)
    assert log.kinds(replace(UP, inventory=replace(UP.inventory, loss=loss))) == ["data-lost"]
    assert log.kinds(UP) == ["data-settled"]


def test_a_pool_without_a_serving_node_emits_an_event_unless_haproxy_is_unreachable() -> None:
    log = Log()
    log.see(UP)
    empty = replace(UP, running=running(a_server("a", state=ServerState.MAINT)))
    assert log.kinds(replace(empty, haproxy_error="away")) == ["haproxy-lost"]
    assert log.kinds(empty) == ["haproxy-back", "pool-empty"]
    assert log.kinds(UP) == ["pool-serving"]


def test_a_plan_that_brings_the_node_in_just_now_leaves_no_pool_empty() -> None:
    adding = Plan(changes=(Change(kind=ChangeKind.ADD, why="up", server=a_server("a")),))
    assert Log().kinds(replace(UP, running=running(), plan=adding)) == []


def test_a_pool_emits_an_event_when_it_stalls_and_when_it_advances_again() -> None:
    view = PoolView(pool="main", height=10, height_at=T0, step=Seconds(10.0))
    log = Log()

    def kinds(view: PoolView, at: float) -> list[str]:
        seen = replace(view, stood_at=Instant(T0 + at))
        return log.kinds(replace(UP, health=replace(UP.health, pools={"main": seen})), at=at)

    assert [kinds(view, at) for at in (0, 199, 201, 300)] == [[], [], ["pool-still"], []]
    assert kinds(replace(view, height=11, height_at=Instant(T0 + 300)), 301) == ["pool-moving"]


def test_an_ordinary_gap_between_the_blocks_of_a_slow_chain_is_not_a_stall() -> None:
    criteria = Criteria(min_stall=Seconds(7200))
    for gap, is_stalled in ((3600, False), (7300, True)):
        view = PoolView(pool="main", height=10, height_at=T0, stood_at=Instant(T0 + gap), criteria=criteria)
        shown = replace(UP, health=replace(UP.health, pools={"main": view}))
        assert ("pool-still" in Log().kinds(shown, at=gap)) is is_stalled


def test_a_pool_without_a_responding_node_is_not_reported_as_stalled() -> None:
    view = PoolView(pool="main", height=10, height_at=T0, stood_at=Instant(T0 + 5000), step=Seconds(1.0))
    dead = replace(DOWN, health=replace(DOWN.health, pools={"main": view}))
    assert "pool-still" not in Log().kinds(dead, at=5000)


def test_fewer_than_two_neighbours_emit_an_event() -> None:
    log = Log()
    shown = [snapshot(an_iri("a"), verdicts=(probed("a", peers=peers),)) for peers in (3, 1, 0, 2)]
    assert [log.kinds(one) for one in shown] == [[], ["neighbours-lost"], [], ["neighbours-back"]]


def test_withheld_changes_emit_one_event_per_pool() -> None:
    change = Change(kind=ChangeKind.SET_STATE, why="down", server=a_server("a"))
    held = replace(UP, plan=Plan(withheld=(Withheld(change=change, rule="last server", why="1 of 1"),)))
    log = Log()
    [event] = log.see(held)
    assert (event.subject, event.text) == ("pool/main", "1 change withheld: a: last server: 1 of 1")
    assert [log.kinds(held), log.kinds(UP), log.kinds(UP)] == [[], ["released"], []]


def test_bans_emit_events_at_their_start_and_end_but_not_while_the_bans_are_unknown() -> None:
    banned = AlertFacts(bans=(Ban(client="192.0.2.1", until=Instant(T0 + 600), automatic=True),))
    log = Log()
    [event] = log.see(UP, banned)
    assert (event.subject, event.data["by"]) == ("client/192.0.2.1", "policy")
    assert log.kinds(UP, AlertFacts(bans=None)) == []
    assert log.kinds(UP, AlertFacts(bans=())) == ["unbanned"]


def test_a_certificate_emits_an_event_two_weeks_before_it_expires() -> None:
    log = Log()
    ends = [AlertFacts(certificate_ends=Instant(T0 + days * DAY)) for days in (20, 13, 2, 90)]
    assert [log.kinds(UP, one) for one in ends] == [[], ["certificate-ending"], [], ["certificate-good"]]


def test_policies_peers_channels_and_faults_emit_events() -> None:
    log = Log()
    log.see(UP, AlertFacts(policies={"iri": "1"}, gateways={"gw2": True}))
    bad = AlertFacts(
        policies={"iri": "2"},
        policy_faults=("iri.toml: no",),
        gateways={"gw2": False},
        failing={"ops": (T0, "away")},
    )
    expected = ["policy-applied", "policy-fault", "peer-lost", "channel-failed"]
    assert log.kinds(UP, bad) == expected
    assert log.kinds(UP, bad) == []
    assert log.kinds(UP, AlertFacts(policies={"iri": "2"}, gateways={"gw2": True})) == [
        "peer-back",
        "channel-back",
    ]
    assert log.kinds(UP, replace(bad, gateways=None)) == ["policy-fault", "channel-failed"]


def test_a_change_that_haproxy_refuses_emits_one_event_until_it_clears() -> None:
    refused = replace(UP, refused=("add a: no",))
    log = Log()
    assert [log.kinds(refused), log.kinds(refused), log.kinds(UP), log.kinds(refused)] == [
        ["refused"],
        [],
        [],
        ["refused"],
    ]


def test_rules_can_name_every_kind_that_just_happens() -> None:
    momentary = {kind.value for kind in Kind if not kind.topic}
    only_stored = {"block-refused", "change-lost"}
    assert momentary - {"alert-firing", "alert-resolved", *only_stored} <= set(ALERT_EVENTS)
    assert set(ALERT_EVENTS) <= {kind.value for kind in Kind}
    assert not set(ALERT_EVENTS) & set(SIGNALS)


def test_an_alert_is_an_event_when_it_begins_to_fire_and_when_it_is_over() -> None:
    pending = Alert(
        rule="down",
        subject="node/a",
        severity=Severity.CRITICAL,
        text="a is down",
        value=1,
        since=T0,
        seen_at=T0,
    )
    firing = replace(pending, fired_at=T0)
    ended = replace(firing, ended_at=T0)

    def events_for(before: Alert | None, after: Alert | None) -> list[tuple[Kind, str]]:
        old, new = ({one.key: one} if one else {} for one in (before, after))
        return [(each.kind, each.text) for each in alert_changes(old, new, old.keys() - new.keys(), T0)]

    begins = (Kind.ALERT_FIRING, "alert down: a is down")
    over = (Kind.ALERT_RESOLVED, "alert down is resolved")
    assert events_for(None, firing) == events_for(pending, firing) == events_for(ended, firing) == [begins]
    assert events_for(firing, ended) == events_for(firing, None) == [over]
    for before, after in ((None, pending), (firing, firing), (ended, ended), (pending, None), (ended, None)):
        assert events_for(before, after) == []
