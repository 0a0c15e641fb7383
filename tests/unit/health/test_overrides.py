"""Findings that override the status from probes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from nodegate.health.overrides import with_overrides
from nodegate.model import Check as DataCheck
from nodegate.model import (
    Consensus,
    FleetHealth,
    Instant,
    Mismatch,
    Node,
    NodeHealth,
    PoolView,
    Status,
)
from nodegate.nodes.catalog import Check
from nodegate.nodes.fabio.nodes import convert_instances
from nodegate.settings.fabio import FabioSettings
from support.daemon.planning import facts_of
from support.dataplane.fabio_rig import instance


def verdict(status: Status, failures: int = 0) -> NodeHealth:
    return NodeHealth(node_id="web-1", status=status, since=Instant(5.0), failures=failures)


def passed(
    health: FleetHealth, nodes: Sequence[Node], now: float, before: Mapping[str, NodeHealth] | None = None
) -> FleetHealth:
    """The nodes' health after an evaluation; `before` is the previous result."""
    return with_overrides(facts_of(nodes, health=health, now=Instant(now)), before or {}).health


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


def with_mismatch(pool: str, node_id: str, *, decided: bool) -> FleetHealth:
    mismatch = Mismatch(check=DataCheck.FORK, text="differs", decided=decided)
    view = PoolView(pool=pool, consensus=Consensus(mismatches={node_id: (mismatch,)}))
    return FleetHealth(nodes={"web-1": verdict(Status.UP)}, pools={pool: view})


WEB = Node(id="web-1", url="http://192.0.2.1:80", kind="evm", pool="main")


@pytest.mark.parametrize(("decided", "status"), [(True, Status.DOWN), (False, Status.DEGRADED)])
def test_a_mismatch_takes_a_node_down_only_if_a_majority_has_decided_it(
    decided: bool, status: Status
) -> None:
    health = passed(with_mismatch("main", "web-1", decided=decided), [WEB], 9.0).nodes["web-1"]
    assert (health.status, health.rules, health.reasons) == (status, ("fork",), ("differs",))


@pytest.mark.parametrize(("pool", "node_id"), [("former", "web-1"), ("main", "removed")])
def test_a_mismatch_of_a_node_that_has_left_the_pool_is_ignored(pool: str, node_id: str) -> None:
    health = with_mismatch(pool, node_id, decided=True)
    assert passed(health, [WEB], 9.0) is health
