"""What the policies ask of distant nodes, and what they conclude from a late response."""

from __future__ import annotations

import pytest

from nodegate.haproxy.contract.referrals import Action, Cause
from support.dataplane.lane_double import FRESH_SECONDS, HEAD, NEVER, LaneDouble, SimulatedNode

LOGS = {"logs_method": "eth_getLogs", "has_executor": True, "ticket": "any"}


def community(imports_at: float, *, is_distant: bool = True, **fields: object) -> LaneDouble:
    """The client's own node is a volunteer's, and the trusted node is ahead."""
    volunteer = SimulatedNode("volunteer", imports_at, is_trusted=False, is_distant=is_distant)
    return LaneDouble([volunteer, SimulatedNode("own", 0, known=HEAD + 1)], **fields)


@pytest.mark.parametrize("is_distant", [False, True])
async def test_a_read_does_not_wait_for_a_volunteer_while_a_trusted_node_can_serve(is_distant: bool) -> None:
    lane = community(0.3, is_distant=is_distant, floor=HEAD + 1)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "own"
    assert lane.time == 0
    assert lane.node("volunteer").probes == (0 if is_distant else 1)


async def test_a_client_returns_to_its_distant_volunteer_after_a_pause() -> None:
    lane = community(0.3, floor=HEAD + 1, time=FRESH_SECONDS)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "-"


async def test_a_writer_still_waits_for_its_distant_volunteer() -> None:
    lane = community(0.3, floor=HEAD + 1, is_writing=True)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "-"


async def test_the_clients_of_two_volunteers_each_need_one_check_of_a_blocks_logs() -> None:
    nodes = [SimulatedNode(name, is_trusted=False, is_distant=True) for name in "ab"]
    lane = LaneDouble(nodes, required=HEAD)
    for _ in range(6):
        assert (await lane.refer(Cause.UNDECIDED, **LOGS)).ahead == "-"
        lane.nodes.reverse()
    assert [(node.probes, node.log_checks) for node in nodes] == [(0, 1), (0, 1)]


async def test_a_block_without_evidence_of_its_logs_is_checked_only_once() -> None:
    lane = community(NEVER, required=HEAD)
    for node in lane.nodes:
        node.has_log_evidence = False
    checked = await lane.refer(Cause.UNDECIDED, **LOGS)
    instruction = await lane.refer(Cause.RANGE, server="volunteer", indexed=checked.indexed, **LOGS)
    assert instruction.action is Action.PROCEED
    assert [(node.probes, node.log_checks) for node in lane.nodes] == [(0, 1), (0, 0)]


async def test_logs_are_read_again_if_load_balancing_has_moved_the_client() -> None:
    lane = community(NEVER, required=HEAD)
    checked = await lane.refer(Cause.UNDECIDED, **LOGS)
    instruction = await lane.refer(Cause.RANGE, server="own", indexed=checked.indexed, **LOGS)
    assert instruction.action is Action.REPEAT


@pytest.mark.parametrize("indexes_at", [0, 1])
async def test_a_distant_node_that_alone_has_the_floor_serves_logs_only_after_its_own_check(
    indexes_at: float,
) -> None:
    far = SimulatedNode("far", 0, indexes_at, known=HEAD + 1, is_distant=True)
    lane = LaneDouble([SimulatedNode("near"), far], floor=HEAD + 1)
    checked = await lane.refer(Cause.UNDECIDED, **LOGS | {"ticket": "ask"})
    assert checked.ahead == "far"
    assert lane.time >= indexes_at
    instruction = await lane.refer(Cause.RANGE, server="far", indexed=checked.indexed, text=b"[]", **LOGS)
    assert instruction.action is Action.PROCEED


async def test_logs_from_a_node_whose_check_was_cut_short_are_read_again() -> None:
    lane = LaneDouble([SimulatedNode("near"), SimulatedNode("far", indexes_at=1, is_distant=True)])
    checked = await lane.refer(Cause.UNDECIDED, **LOGS | {"ticket": "ask"})
    lane.time = 1
    instruction = await lane.refer(Cause.RANGE, server="far", indexed=checked.indexed, text=b"[]", **LOGS)
    assert instruction.action is Action.REPEAT


async def test_a_repeated_range_must_not_end_in_a_block_that_arrived_after_its_check() -> None:
    lane = LaneDouble([SimulatedNode("far", 1.0, is_distant=True)])
    fields = LOGS | {"tried": "far=older"}
    checked = await lane.refer(Cause.UNDECIDED, **fields)
    lane.time = 1.0
    text = b'{"result":[{"blockNumber":"%b"}]}' % hex(HEAD + 1).encode()
    instruction = await lane.refer(Cause.RANGE, server="far", indexed=checked.indexed, text=text, **fields)
    assert instruction.action is Action.REPEAT
