"""Lanes follow the main lane: what is decided for a node once is done in each of its bulkheads."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.memo import Memo
from nodegate.model import Change, ChangeKind, Node, Plan, Routing, Server, ServerState
from nodegate.model.lanes import LaneConfig, Lanes
from nodegate.planner.diff import applied
from nodegate.planner.lanes import main_lane, with_lanes
from support.daemon.planning import a_server, facts_of


def lanes_with(**bounds: int | None) -> Lanes:
    return {
        "main": {name: LaneConfig(concurrency=bound, queue_timeout=None) for name, bound in bounds.items()}
    }


LANES = lanes_with(read=20, heavy=3, getTransactionsToApprove=None)
OTHERS = ("pool_main:heavy", "pool_main:getTransactionsToApprove")


def server(name: str, backend: str = "pool_main", **fields: Any) -> Server:
    return a_server(name, backend=backend, **{"maxconn": 20} | fields)


def routing(*servers: Server) -> Routing:
    return Routing(config_hash="s", servers={(item.backend, item.name): item for item in servers})


def everywhere(item: Server) -> tuple[Server, ...]:
    bounds = {"pool_main:heavy": 3, "pool_main:getTransactionsToApprove": None}
    return (item, *(replace(item, backend=backend, maxconn=bounds[backend]) for backend in OTHERS))


def plan_of(running: Routing, *changes: Change, own: int | None = None) -> Plan:
    return mirrored(running, *changes, nodes=[Node(id="a", url="http://192.0.2.1", kind="iri", maxconn=own)])


def mirrored(
    running: Routing,
    *changes: Change,
    lanes: Lanes = LANES,
    nodes: Sequence[Node] = (),
    **able: frozenset[str],
) -> Plan:
    """The plan with these changes and what follows in the other lanes; `able` are by lane."""
    backends = {f"pool_main:{lane}": names for lane, names in able.items()}
    return with_lanes(Plan(changes=changes), facts_of(nodes, running), lanes, backends)


def test_a_node_that_is_added_is_added_to_every_lane_with_the_lanes_own_bound() -> None:
    added = Change(kind=ChangeKind.ADD, why="new", server=server("a"))
    after = applied(routing(), plan_of(routing(), added).changes)
    assert {key[0]: item.maxconn for key, item in after.servers.items()} == {
        "pool_main": 20,
        "pool_main:heavy": 3,
        "pool_main:getTransactionsToApprove": None,
    }


def test_a_nodes_own_bound_counts_in_every_lane_if_it_is_less() -> None:
    added = Change(kind=ChangeKind.ADD, why="new", server=server("a", maxconn=2))
    after = applied(routing(), plan_of(routing(), added, own=2).changes)
    assert {item.maxconn for item in after.servers.values()} == {2}


def test_a_nodes_bound_on_proof_of_work_counts_in_that_lane_alone() -> None:
    nodes = [
        Node(id="a", url="http://192.0.2.1:14265", kind="iri", options={"maxconn_pow": 2}),
        Node(id="b", url="http://192.0.2.2:14265", kind="iri", maxconn=1, options={"maxconn_pow": 2}),
        Node(id="c", url="http://192.0.2.3:14265", kind="iri", options={"maxconn_pow": 9}),
        Node(id="d", url="http://192.0.2.4:14265", kind="iri", options={"maxconn_pow": True}),
        Node(id="e", url="http://192.0.2.5:14265", kind="iri", options={"maxconn_pow": 0}),
    ]
    lanes = lanes_with(read=20, heavy=3, pow=4)
    running = routing(*(server(node.id) for node in nodes))
    after = applied(running, mirrored(running, lanes=lanes, nodes=nodes).changes).servers
    assert [after["pool_main:pow", name].maxconn for name in "abcde"] == [2, 1, 4, 4, 4]
    assert [after["pool_main:heavy", name].maxconn for name in "abcd"] == [3, 1, 3, 3]
    assert mirrored(running, lanes={}, nodes=nodes) == Plan()


@pytest.mark.parametrize(("option", "port"), [(8546, 8546), (0, None), (65_536, None), ("evil:80", None)])
def test_a_nodes_websocket_port_applies_to_the_upgrade_lane_alone(
    option: int | str, port: int | None
) -> None:
    nodes = [Node(id="a", url="http://192.0.2.1:8545", kind="evm", options={"websocket_port": option})]
    lanes = lanes_with(read=None, heavy=3, upgrade=None)
    main = server("a")
    after = applied(routing(main), mirrored(routing(main), lanes=lanes, nodes=nodes).changes)
    assert {backend: (each.address, each.port) for (backend, _), each in after.servers.items()} == {
        "pool_main": (main.address, main.port),
        "pool_main:heavy": (main.address, main.port),
        "pool_main:upgrade": (main.address, port or main.port),
    }
    assert mirrored(after, lanes=lanes, nodes=nodes) == Plan()


def test_nodes_that_wait_behind_another_tier_serve_the_lanes_that_only_they_are_in() -> None:
    """Of the nodes `own`, `paid` and `archive` in tiers 1 to 3 only the last one has old state."""
    lanes = lanes_with(read=None, archive=None, heavy=None)
    tiers = (server("own"), server("paid", backup=True), server("archive", backup=True, weight=0))
    running = routing(*tiers)

    def weights(able: frozenset[str]) -> dict[str, int]:
        after = applied(running, mirrored(running, lanes=lanes, archive=able).changes)
        assert mirrored(after, lanes=lanes, archive=able) == Plan()
        assert after.servers["pool_main:heavy", "archive"].weight == 0
        return {name: each.weight for (lane, name), each in after.servers.items() if lane.endswith("archive")}

    assert weights(frozenset({"archive"})) == {"archive": 100}
    assert weights(frozenset({"paid", "archive"})) == {"paid": 100, "archive": 0}


def test_a_state_is_set_in_every_lane_and_nothing_else() -> None:
    running = routing(*everywhere(server("a")))
    drained = Change(kind=ChangeKind.SET_STATE, why="drain", server=server("a", state=ServerState.DRAIN))
    plan = plan_of(running, drained)
    assert {change.kind for change in plan.changes} == {ChangeKind.SET_STATE}
    assert len(plan.changes) == 3
    assert {item.state for item in applied(running, plan.changes).servers.values()} == {ServerState.DRAIN}


def test_a_withheld_change_is_withheld_in_every_lane() -> None:
    running = routing(*everywhere(server("a")))
    assert plan_of(running).changes == ()


def test_a_lane_that_still_carries_requests_outlasts_its_node() -> None:
    lanes = [replace(item, sessions=1) for item in everywhere(server("a", state=ServerState.DRAIN))]
    gone = Change(kind=ChangeKind.DELETE, why="gone", server=lanes[0])
    after = applied(routing(*lanes), plan_of(routing(*lanes), gone).changes)
    assert {key[0] for key in after.servers} == set(OTHERS)
    idle = routing(*(replace(item, sessions=0) for item in after.servers.values()))
    assert applied(idle, plan_of(idle).changes).servers == {}


def test_servers_of_a_lane_that_the_policy_dropped_are_drained_first() -> None:
    old = server("a", backend="pool_main:pow")
    running = routing(*everywhere(server("a")), old)
    (change,) = plan_of(running).changes
    assert (change.kind, change.server) == (ChangeKind.SET_STATE, replace(old, state=ServerState.DRAIN))


def test_a_reload_stands_once_and_first() -> None:
    running = routing(*everywhere(server("a")))
    reload = Change(kind=ChangeKind.RELOAD, why="shape", config_hash="t")
    drained = Change(kind=ChangeKind.SET_STATE, why="x", server=server("a", state=ServerState.DRAIN))
    kinds = [change.kind for change in plan_of(running, reload, drained).changes]
    assert kinds[0] is ChangeKind.RELOAD
    assert kinds.count(ChangeKind.RELOAD) == 1


def test_without_lanes_nothing_is_added_to_a_plan() -> None:
    added = Change(kind=ChangeKind.ADD, why="new", server=server("a"))
    assert mirrored(routing(), added, lanes={}).changes == (added,)


states = st.sampled_from(list(ServerState))


@settings(max_examples=150)
@given(
    main=st.dictionaries(st.sampled_from("abcd"), st.tuples(states, st.integers(0, 2)), max_size=4),
    lanes=st.dictionaries(
        st.tuples(st.sampled_from(OTHERS), st.sampled_from("abcd")), st.tuples(states, st.integers(0, 2))
    ),
)
def test_lanes_end_up_like_the_main_lane_whatever_ran_before(
    main: dict[str, tuple[ServerState, int]], lanes: dict[tuple[str, str], tuple[ServerState, int]]
) -> None:
    running = routing(
        *(server(name, state=state, weight=weight) for name, (state, weight) in main.items()),
        *(
            server(name, backend=backend, state=state, weight=weight, maxconn=9)
            for (backend, name), (state, weight) in lanes.items()
        ),
    )
    for _ in range(3):
        running = applied(running, mirrored(running).changes)
    for backend in OTHERS:
        here = {
            key[1]: (item.state, item.weight) for key, item in running.servers.items() if key[0] == backend
        }
        assert here == main
    assert {item.maxconn for key, item in running.servers.items() if key[0] == "pool_main:heavy"} <= {3}
    assert main_lane(running, Memo()).servers.keys() == {("pool_main", name) for name in main}
    assert mirrored(running).changes == ()
