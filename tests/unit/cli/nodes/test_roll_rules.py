from __future__ import annotations

import pytest

from nodegate.cli.nodes.roll_rules import drain_objection, failed_ids, has_recovered, healthy_ids, select
from nodegate.errors import NotFound
from nodegate.model import Failure, FailureKind, Instant, Intent, Observation, Reading, Seconds, Status
from nodegate.views.models import NodeRow, NodesDocument
from nodegate.views.nodes import node_detail, node_rows
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server


def rows(**statuses: Status) -> tuple[NodeRow, ...]:
    """Nodes of pool `main` by id; those that are down do not serve."""
    daemon = DaemonDouble()
    for node_id, status in statuses.items():
        server = None if status is Status.DOWN else a_server(node_id)
        daemon.add(an_iri(node_id), a_verdict(node_id, status), server)
    return NodesDocument(nodes=node_rows(daemon.snapshot)).nodes


def with_intent(row: NodeRow, intent: Intent) -> NodeRow:
    return row.model_copy(update={"intent": intent})


def test_the_worst_nodes_of_a_pool_go_first_and_listed_ones_as_listed() -> None:
    nodes = rows(a=Status.UP, b=Status.DEGRADED, c=Status.DOWN, d=Status.UP)
    assert [row.id for row in select(nodes, pool="main", node_ids=()).nodes] == ["c", "b", "a", "d"]
    assert [row.id for row in select(nodes, pool=None, node_ids=["d", "a", "d"]).nodes] == ["d", "a"]
    for pool, node_ids in (("old", []), (None, ["a", "x"])):
        with pytest.raises(NotFound, match=r"pool 'old' has no nodes|there is no node 'x'"):
            select(nodes, pool=pool, node_ids=node_ids)


def test_a_node_that_was_drained_before_is_left_alone() -> None:
    a, b = rows(a=Status.UP, b=Status.UP)
    chosen = select([with_intent(a, Intent.DRAIN), b], pool="main", node_ids=())
    assert ([row.id for row in chosen.nodes], chosen.skipped) == (["b"], ("a",))


@pytest.mark.parametrize(
    ("up", "down", "threshold", "may_go"),
    [
        (2, 0, 0.5, True),
        (1, 0, 1.0, False),  # the last one never
        (1, 1, 0.5, False),
        (4, 1, 0.5, True),
        (3, 2, 0.5, False),
        (3, 2, 0.7, True),
        (20, 0, 0.04, False),
    ],
)
def test_a_node_may_go_while_as_many_stay_well_as_the_planner_keeps(
    up: int, down: int, threshold: float, may_go: bool
) -> None:
    nodes = rows(
        **{f"up{number}": Status.UP for number in range(up)},
        **{f"down{number}": Status.DOWN for number in range(down)},
    )
    first = next(row for row in nodes if row.id == "up0")
    drained = [with_intent(row, Intent.DRAIN) if row is first else row for row in nodes]
    assert (drain_objection(first, nodes, threshold) is None) is may_go
    assert drain_objection(first, drained, threshold) == drain_objection(first, nodes, threshold)
    assert all(drain_objection(row, nodes, threshold) is None for row in nodes if row.status is Status.DOWN)


def test_a_refusal_has_the_numbers() -> None:
    nodes = rows(a=Status.UP, b=Status.UP, c=Status.DOWN)
    assert drain_objection(nodes[0], nodes, 0.5) == (
        "pool main cannot spare a: 1 of 3 nodes would be healthy and serve, at least 2 must (panic_threshold is 50%)"
    )


def test_only_a_node_that_was_well_and_is_meant_to_serve_has_fallen() -> None:
    before = healthy_ids(rows(a=Status.UP, b=Status.UP, c=Status.DOWN, d=Status.UP))
    a, b, c, d = rows(a=Status.UP, b=Status.DOWN, c=Status.DOWN, d=Status.DOWN)
    assert failed_ids(before, [a, b, c, with_intent(d, Intent.DRAIN)]) == ("b",)


@pytest.mark.parametrize(
    ("status", "answers", "before", "back"),
    [
        (Status.UP, True, Status.UP, True),
        (Status.UP, False, Status.UP, False),  # it is too early for a verdict, but the latest probe failed
        (Status.DEGRADED, True, Status.UP, False),
        (Status.DEGRADED, True, Status.DEGRADED, True),
        (Status.DOWN, True, Status.DOWN, False),
    ],
)
def test_a_node_has_recovered_when_it_responds_and_is_as_healthy_as_before(
    status: Status, answers: bool, before: Status, back: bool
) -> None:
    daemon = DaemonDouble()
    outcome = Reading() if answers else Failure(kind=FailureKind.TIMEOUT, text="no answer")
    observed = Observation(node_id="a", at=Instant(1.0), duration=Seconds(0.1), outcome=outcome)
    daemon.facts["observations"] = {"a": observed}
    daemon.add(an_iri("a"), a_verdict("a", status))
    node = node_detail(daemon.snapshot, "a")
    assert node is not None
    assert has_recovered(node, before) is back
