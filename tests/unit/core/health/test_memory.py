"""Rules that remember what they saw in earlier passes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from nodegate.common.model import FleetHealth, Instant, Node, NodeHealth, Status
from nodegate.common.settings import FabioSettings
from nodegate.core.health import memory
from nodegate.core.health.memory import Memory, Seen, with_memory_rules
from nodegate.core.health.rules import Finding, degraded
from nodegate.nodes.catalog import Check
from nodegate.nodes.fabio.nodes import convert_instances
from support.daemon.planning import facts_of
from support.dataplane.fabio_rig import instance


def verdict(status: Status, failures: int = 0) -> NodeHealth:
    return NodeHealth(node_id="web-1", status=status, since=Instant(5.0), failures=failures)


def passed(
    health: FleetHealth, nodes: Sequence[Node], now: float, before: Mapping[str, NodeHealth] | None = None
) -> FleetHealth:
    """The nodes' health after an evaluation; `before` is the previous result."""
    return with_memory_rules(facts_of(nodes, health=health, now=Instant(now)), before or {}).health


@pytest.mark.parametrize("status", list(Status))
def test_a_failing_check_of_consul_takes_a_node_down_whatever_the_probe_says(status: Status) -> None:
    checks = (Check(id="own", name="own", status="critical", service_id="web-1"),)
    nodes = convert_instances([instance("web", "urlprefix-/", checks=checks)], FabioSettings()).nodes
    health = FleetHealth(nodes={"web-1": verdict(status, failures=1)})
    joined = passed(health, nodes, 9.0).nodes["web-1"]
    assert (joined.status, joined.rules[0], joined.reasons[0]) == (
        Status.DOWN,
        "registry check",
        "Consul check 'own' is critical",
    )
    assert joined.since == (5.0 if status is Status.DOWN else 9.0)
    assert joined.failures == 0
    later = passed(health, nodes, 20.0, {"web-1": joined}).nodes["web-1"]
    assert later.since == joined.since
    assert passed(FleetHealth(), nodes, 1.0).nodes["web-1"].status is Status.DOWN


def test_a_passing_check_leaves_the_health_unchanged() -> None:
    nodes = convert_instances([instance("web", "urlprefix-/")], FabioSettings()).nodes
    health = FleetHealth(nodes={"web-1": verdict(Status.UP)})
    assert passed(health, nodes, 9.0) is health


def flapping(seen: Seen, falls: Memory) -> tuple[Finding | None, Memory]:
    """A node that went down three times in ten minutes is the second choice."""
    if seen.health.status is Status.DOWN and seen.health.since not in falls:
        falls = (*falls, seen.health.since)
    falls = tuple(at for at in falls if seen.now - at <= 600)
    return (degraded("flapping", "went down 3 times in 10 minutes") if len(falls) >= 3 else None), falls


def test_a_stateful_rule_gets_the_state_that_it_returned_in_the_last_evaluation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(memory, "RULES", (*memory.RULES, flapping))
    nodes = convert_instances([instance("web", "urlprefix-/")], FabioSettings()).nodes
    shown: dict[str, NodeHealth] = {}
    degraded_at = []
    for at in range(0, 900, 50):
        status = Status.DOWN if at in {100, 200, 300} else Status.UP
        health = NodeHealth(node_id="web-1", status=status, since=Instant(at), observed_at=Instant(at))
        shown = dict(passed(FleetHealth(nodes={"web-1": health}), nodes, at, shown).nodes)
        if shown["web-1"].status is Status.DEGRADED:
            degraded_at.append(at)
    assert degraded_at == list(range(350, 701, 50))


def test_nothing_is_remembered_of_a_node_that_has_another_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "RULES", (flapping,))
    nodes = convert_instances([instance("web", "urlprefix-/")], FabioSettings()).nodes
    before = NodeHealth(node_id="web-1", status=Status.UP, since=Instant(1.0), memory=((7.0, 8.0, 9.0),))
    unasked = FleetHealth(
        nodes={"web-1": NodeHealth(node_id="web-1", status=Status.UNKNOWN, since=Instant(9.0))}
    )
    assert passed(unasked, nodes, 10.0, {"web-1": before}) is unasked
