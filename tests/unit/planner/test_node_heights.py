from __future__ import annotations

from collections.abc import Callable

import pytest

from nodegate.model import (
    Consensus,
    FleetHealth,
    Node,
    NodeHealth,
    PoolView,
    Routing,
    Server,
    ServerState,
    Status,
)
from nodegate.model.consensus import Check, Mismatch
from nodegate.model.lanes import MAIN_LANE, LaneConfig
from nodegate.planner.node_heights import node_heights
from support.daemon.planning import NOW, facts_of


@pytest.mark.parametrize(
    ("check", "is_decided", "state", "is_forked"),
    [
        (Check.FORK, True, ServerState.MAINT, True),
        (Check.FORK, True, ServerState.READY, False),
        (Check.FORK, False, ServerState.MAINT, False),
        (Check.LOGS, True, ServerState.MAINT, False),
    ],
)
def test_clients_leave_a_nodes_branch_only_once_it_is_out_for_a_proven_fork(
    server: Callable[..., Server], check: Check, is_decided: bool, state: ServerState, is_forked: bool
) -> None:
    consensus = Consensus(mismatches={"a": (Mismatch(check=check, text="differs", decided=is_decided),)})
    health = FleetHealth(
        nodes={"a": NodeHealth(node_id="a", status=Status.DOWN, since=NOW)},
        pools={"main": PoolView(pool="main", height=100, consensus=consensus)},
    )
    routing = Routing(config_hash="s", servers={("pool_main", "a"): server("a", state=state)})
    facts = facts_of([Node(id="a", url="http://192.0.2.1:1", kind="evm")], routing, health=health)
    report = node_heights(facts, {"main": {MAIN_LANE: LaneConfig(concurrency=1, queue_timeout=1)}}, routing)[
        "main"
    ]
    assert [each.name for each in report.forked] == ["a"] * is_forked
