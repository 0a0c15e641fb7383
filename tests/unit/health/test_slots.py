from __future__ import annotations

import json

import pytest

from nodegate.chains.beacon import FINALITY, PEERS, SYNCING, Beacon
from nodegate.health.evaluation import evaluate_health
from nodegate.model import Answer, Node, Observation, Seconds, Status
from support.daemon.planning import facts_of

HEAD = 6400
EPOCH = 198
UP = Status.UP
DEGRADED = Status.DEGRADED
DOWN = Status.DOWN


def statuses(*states: tuple[int, int, int], syncing: str = "") -> list[Status]:
    """The first health of beacon nodes with these head slots, distances from the clock, and finalized epochs.
    `syncing` names a node that sets that flag."""
    nodes = [Node(id=f"n{index}", url=f"http://n{index}", kind="beacon") for index in range(len(states))]
    now = facts_of().now
    observations = {}
    for node, (head, distance, epoch) in zip(nodes, states, strict=True):
        documents = {
            SYNCING: {
                "head_slot": str(head),
                "sync_distance": str(distance),
                "is_syncing": node.id == syncing,
            },
            PEERS: {"connected": "50"},
            FINALITY: {"finalized": {"epoch": str(epoch)}},
        }
        responses: tuple[Answer, ...] = ()
        while requests := Beacon().ask(node, responses):
            bodies = (json.dumps({"data": documents.get(each.path, {})}).encode() for each in requests)
            responses += tuple(Answer(status=200, body=body, duration=Seconds(0.0)) for body in bodies)
        reading = Beacon().read(node, responses)
        observations[node.id] = Observation(
            node_id=node.id, at=now, duration=Seconds(0.0), latency=Seconds(0.0), outcome=reading
        )
    facts = evaluate_health(facts_of(nodes, observations=observations, criteria={"main": Beacon.criteria}))
    return [health.status for health in facts.health.nodes.values()]


@pytest.mark.parametrize("size", [1, 2, 4])
def test_nodes_that_share_empty_slots_or_lost_finality_stay_up(size: int) -> None:
    assert statuses(*[(HEAD, 3, EPOCH)] * size) == [UP] * size
    assert statuses(*[(HEAD, 0, EPOCH - 20)] * size) == [UP] * size
    assert statuses(*[(HEAD, 40, EPOCH)] * size) == [DEGRADED] * size


@pytest.mark.parametrize("worse", [(HEAD - 5, 5, EPOCH), (HEAD, 0, EPOCH - 20)], ids=["lag", "finality"])
@pytest.mark.parametrize("count", [1, 2])
def test_nodes_that_are_worse_than_another_one_are_down_even_as_a_majority(
    worse: tuple[int, int, int], count: int
) -> None:
    assert statuses((HEAD, 0, EPOCH), *[worse] * count) == [UP, *[DOWN] * count]


def test_a_syncing_node_is_down_even_if_it_is_level_with_the_pool() -> None:
    """After a restart, Prysm reaches the head half a minute before it serves duties."""
    assert statuses(*[(HEAD, 1, EPOCH)] * 3, syncing="n2") == [UP, UP, DOWN]


def test_a_head_beyond_the_clock_does_not_make_the_others_late() -> None:
    assert statuses((HEAD, 3, EPOCH), (HEAD, 3, EPOCH), (HEAD + 10**6, 0, EPOCH)) == [UP, UP, DOWN]
