"""The facts about a pool's nodes that scaling receives."""

from __future__ import annotations

from dataclasses import replace

from nodegate.daemon.scaling.scaler import counts_of, members_of
from nodegate.model import Instant, Intent, Inventory, Node, ServerTraffic, Snapshot
from nodegate.planner.scaling.ledger import own_id
from support.daemon.daemon_double import running
from support.daemon.planning import a_server

OWN = own_id("main", "abc123")


def in_reserve(*nodes: Node) -> set[str]:
    inventory = Inventory(nodes=nodes, index=1, read_at=Instant(0.0))
    snapshot = Snapshot(at=Instant(0.0), started_at=Instant(0.0), inventory=inventory)
    return {member.id for member in members_of(snapshot, "main") if member.reserve}


def node(name: str, tier: int, intent: Intent = Intent.SERVE) -> Node:
    return Node(id=name, url=f"http://{name}:1", kind="iri", tier=tier, intent=intent)


def test_nodes_of_worse_tiers_stand_in_for_others_unless_nodegate_started_them() -> None:
    assert in_reserve(node("a", 1), node("b", 2), node("c", 3), node(OWN, 2)) == {"b", "c"}
    assert in_reserve(node("a", 1, Intent.DRAIN), node("b", 2)) == set()


def test_requests_are_counted_by_the_servers_of_the_pools_own_nodes() -> None:
    inventory = Inventory(nodes=(node("a", 1), node("b", 1)), index=1, read_at=Instant(0.0))
    snapshot = Snapshot(at=Instant(0.0), started_at=Instant(0.0), inventory=inventory)
    assert counts_of(snapshot, "main") == {}
    servers = (a_server("a"), a_server("a", backend="pool_main:once"), a_server("unlisted"))
    counted = {name: ServerTraffic(requests=7) for name in ("a", "unlisted")}
    snapshot = replace(snapshot, running=running(*servers, traffic=counted))
    assert counts_of(snapshot, "main") == {"pool_main/a": 7, "pool_main:once/a": 7}
