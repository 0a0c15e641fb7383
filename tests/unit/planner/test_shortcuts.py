"""What a reconciliation skips because it is unchanged makes no difference to its result."""

from __future__ import annotations

from dataclasses import replace
from types import MappingProxyType
from typing import Any
from unittest.mock import patch

from hypothesis import example, given
from hypothesis import strategies as st

from nodegate.model import (
    DeprioritisedReason,
    FleetHealth,
    Intent,
    Node,
    NodeHealth,
    Routing,
    ServerState,
    Standing,
    Status,
)
from nodegate.planner import plan
from nodegate.planner.diff import applied
from nodegate.planner.plan import Settled, desired_routing
from nodegate.planner.steps import plan_changes
from nodegate.settings.sections import Settings
from support.daemon.planning import NOW, a_shape, facts_of

NAMES = ("a", "b", "c")

VALUES: dict[str, dict[str, tuple[Any, ...]]] = {
    "node": {
        "weight": (0, 7, 100),
        "intent": tuple(Intent),
        "maxconn": (None, 3),
        "pool": ("main", "other"),
        "url": ("http://192.0.2.1:1", "http://192.0.2.9:2"),
    },
    "health": {
        "status": tuple(Status),
        "failures": (0, 1, 3),
        "standing": tuple(Standing),
        "address": (None, "192.0.2.7"),
        "deprioritised": (None, DeprioritisedReason.SLOW),
        "ramp": (0.5, 1.0),
        "rests_until": (None, NOW),
        "height": (1, 2),
    },
    "server": {"weight": (1, 100), "state": tuple(ServerState), "sessions": (0, 1)},
    "gateway": {
        "pool_settings": ({}, {"maxconn": 2}, {"degraded_weight": 0.9}),
        "fall": (1, 3),
        "named": (frozenset(), frozenset({"main"})),
        "rewritten": (frozenset(), frozenset("a")),
        "absent": ("", "b"),
    },
}
EDITS = [
    (part, field, value)
    for part, fields in VALUES.items()
    for field, values in fields.items()
    for value in values
]
Edit = tuple[str, tuple[str, str, Any]]


class Gateway:
    """Reconciles after each edit, and compares the desired routing with and without what it remembers."""

    def __init__(self) -> None:
        self.nodes = {name: Node(id=name, url="http://192.0.2.1:1", kind="http") for name in NAMES}
        self.health = {name: NodeHealth(node_id=name, status=Status.UP, since=NOW) for name in NAMES}
        self.options = {field: values[0] for field, values in VALUES["gateway"].items()}
        self.running = Routing(config_hash="s")
        self.settled: Settled = {}

    def edit(self, name: str, part: str, field: str, value: Any) -> None:
        if part == "node":
            self.nodes[name] = replace(self.nodes[name], **{field: value})
        elif part == "health":
            self.health[name] = replace(self.health[name], **{field: value})
        elif part == "gateway":
            self.options[field] = value
        else:
            servers = {
                key: replace(server, **{field: value}) if server.name == name else server
                for key, server in self.running.servers.items()
            }
            self.running = replace(self.running, servers=servers)

    def reconcile(self) -> None:
        options = self.options
        settings = {"pools": {"main": options["pool_settings"]}, "health": {"fall": options["fall"]}}
        facts = facts_of(
            (node for name, node in self.nodes.items() if name != options["absent"]),
            self.running,
            settings=Settings.model_validate(settings),
            health=FleetHealth(nodes=dict(self.health)),
        )
        shape = a_shape(named=options["named"])
        wanted, _ = desired_routing(facts, shape, options["rewritten"])
        read_only = MappingProxyType(self.settled)
        reused, self.settled = desired_routing(facts, shape, options["rewritten"], read_only)
        assert reused == wanted
        assert len(self.settled) <= len(facts.inventory.nodes)
        self.running = wanted


@given(st.lists(st.tuples(st.sampled_from(NAMES), st.sampled_from(EDITS)), min_size=10))
@example([("a", edit) for edit in EDITS])
def test_remembering_the_settled_servers_never_changes_the_desired_routing(edits: list[Edit]) -> None:
    gateway = Gateway()
    for name, edit in edits:
        gateway.reconcile()
        gateway.reconcile()
        gateway.edit(name, *edit)
    gateway.reconcile()


def test_any_single_change_of_a_settled_server_is_noticed() -> None:
    for status in Status:
        for edit in EDITS:
            gateway = Gateway()
            gateway.reconcile()
            gateway.edit("a", "health", "status", status)
            gateway.reconcile()
            gateway.reconcile()
            assert ("pool_main", "a") in gateway.settled
            gateway.edit("a", *edit)
            gateway.reconcile()


def test_only_the_server_of_a_changed_node_is_planned_again() -> None:
    gateway = Gateway()
    facts = facts_of(gateway.nodes.values(), health=FleetHealth(nodes=gateway.health))
    first, _ = plan_changes(facts, a_shape())
    running = applied(facts.running, first.changes)
    facts = replace(facts, running=running, main=running)
    second, settled = plan_changes(facts, a_shape())
    assert not second.changes
    probed = {name: replace(each, height=5) for name, each in gateway.health.items()}
    probed["b"] = probed["b"].deprioritise(DeprioritisedReason.SLOW, "slow")
    with patch.object(plan, "_server", wraps=plan._server) as planned:
        third, _ = plan_changes(facts.with_health(probed), a_shape(), settled)
    assert len(third.changes) == 1
    assert [call.args[0].id for call in planned.call_args_list] == ["b"]
