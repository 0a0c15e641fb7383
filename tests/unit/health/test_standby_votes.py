"""The old reading of a provider on standby neither holds the pool's height back, nor lets one node dictate it."""

from __future__ import annotations

import pytest

from nodegate.health.facts import ReconcileFacts
from nodegate.health.quorum import quorum_of
from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    Observation,
    PoolView,
    Reading,
    Seconds,
)
from nodegate.settings.sections import Settings

NOW = Instant(1000.0)
BACKUP = Node(id="backup", url="https://rpc.example/{key}", kind="evm", key="env:KEY", tier=2)


def seen(node: Node, height: int, age: float = 0) -> Observation:
    return Observation(
        node_id=node.id, at=Instant(NOW - age), duration=Seconds(0), outcome=Reading(height=height)
    )


@pytest.mark.parametrize(
    ("heights", "expected"),
    [
        pytest.param([102], 102, id="one node"),
        pytest.param([100, 104], 104, id="one of two has stalled"),
        pytest.param([100, 100], 100, id="the chain has halted"),
        pytest.param([104, 900], 104, id="one of two lies"),
    ],
)
def test_a_vote_that_is_four_blocks_old_supports_four_more_blocks(heights: list[int], expected: int) -> None:
    own = [Node(id=f"own{number}", url="http://own", kind="evm") for number in range(len(heights))]
    observations = [*map(seen, own, heights), seen(BACKUP, 100, age=48)]
    facts = ReconcileFacts(
        now=NOW,
        settings=Settings(),
        inventory=Inventory(nodes=(*own, BACKUP), index=1, read_at=NOW),
        health=FleetHealth(pools={"main": PoolView(pool="main", height=100, step=Seconds(12))}),
        observations={each.node_id: each for each in observations},
    )
    assert quorum_of("main", facts.inventory.nodes, facts).view.height == expected
