"""The policies that wait for a node before an attempt, in virtual time."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.contract.referrals import Action, Cause
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.holdings import Holdings
from nodegate.relay.members import Members
from nodegate.relay.routing.context import MAX_WAIT
from nodegate.relay.routing.logs import NOT_INDEXED, REPEATABLE_REUSE
from nodegate.relay.routing.probing import PROBE_TIMEOUT
from nodegate.relay.routing.waits import LOOK_DELAYS, SHORT_WAIT
from support.dataplane.lane_double import HEAD, HOLD_SECONDS, NEVER, LaneDouble, SimulatedNode

LOGS = {"logs_method": "eth_getLogs"}
BY_HASH = {"body": b'{"blockHash":"%#x"}' % (HEAD + 1), "ticket": "any", "has_executor": True, **LOGS}


def lane_of(*imports_at: float, **fields: object) -> LaneDouble:
    return LaneDouble([SimulatedNode(f"n{index}", at) for index, at in enumerate(imports_at)], **fields)


def chosen(lane: LaneDouble, ahead: str) -> SimulatedNode:
    return lane.nodes[0] if ahead == "-" else lane.node(ahead)


@given(st.lists(st.sampled_from([0, 0.3, 1.2, 4.5, 6, NEVER]), min_size=1, max_size=3))
async def test_a_request_gets_a_node_with_its_clients_block_if_any_has_it_in_time(
    imports_at: list[float],
) -> None:
    lane = lane_of(*imports_at, floor=HEAD + 1)
    instruction = await lane.refer(Cause.UNDECIDED)
    if min(imports_at) > MAX_WAIT:
        assert f"block {HEAD + 1}, which you have seen" in instruction.refusal
    else:
        assert lane.height_of(chosen(lane, instruction.ahead)) == HEAD + 1
        assert lane.time <= min(imports_at) + max(LOOK_DELAYS)
    assert lane.time <= MAX_WAIT


async def test_a_wait_that_outlasts_the_hold_ends_there_and_never_in_an_older_result() -> None:
    lane = lane_of(NEVER, NEVER, floor=HEAD + 1, time=1.0)
    assert (await lane.refer(Cause.UNDECIDED)).refusal
    assert lane.floor == HEAD + 1
    assert HOLD_SECONDS <= lane.time <= HOLD_SECONDS + max(LOOK_DELAYS)


@given(st.sampled_from([0, 0.3, 1.2, 3, NEVER]), st.integers(0, 2))
async def test_an_unconfirmed_block_delays_a_request_but_never_fails_it(lag: float, hung: int) -> None:
    """The guard keeps insisting on the block, as it does while the third party serves the client's other calls."""
    lane = lane_of(lag, *[NEVER] * hung, floor=HEAD + 1, is_floor_unconfirmed=True)
    for node in lane.nodes[1:]:
        node.hangs = True
        lane.open_reads.add(node.name)
    assert not (await lane.refer(Cause.UNDECIDED)).refusal
    assert lane.floor == (HEAD + 1 if lag < SHORT_WAIT else HEAD)
    assert lane.time <= SHORT_WAIT + max(LOOK_DELAYS)


async def test_the_long_wait_is_not_spent_on_nodes_that_are_dead() -> None:
    lane = lane_of(NEVER, floor=HEAD + 1)
    lane.nodes[0].is_dead = True
    await lane.refer(Cause.UNDECIDED)
    assert lane.time <= SHORT_WAIT + max(LOOK_DELAYS)


async def test_the_waits_for_a_block_and_for_its_logs_have_one_deadline() -> None:
    lane = LaneDouble([SimulatedNode("n0", 1.8, indexes_at=NEVER)], required=HEAD + 1)
    assert (await lane.refer(Cause.UNDECIDED, **LOGS)).refusal == NOT_INDEXED
    assert lane.time == pytest.approx(MAX_WAIT)


@given(st.lists(st.sampled_from([0, 0.3, 1.5, 4.5, NEVER]), min_size=1, max_size=5), st.booleans())
async def test_the_waits_of_all_attempts_have_one_budget(lags: list[float], awaits_logs: bool) -> None:
    waited = 0
    seconds = 0.0
    for lag in lags:
        node = SimulatedNode("n0", indexes_at=lag) if awaits_logs else SimulatedNode("n0", imports_at=lag)
        lane = LaneDouble([node], floor=HEAD + (not awaits_logs))
        waited = (await lane.refer(Cause.UNDECIDED, waited=waited, **(LOGS if awaits_logs else {}))).waited
        seconds += lane.time
    assert seconds <= MAX_WAIT + 0.01
    assert waited == pytest.approx(1000 * seconds, abs=10)


async def test_a_request_that_has_used_up_its_waiting_still_gets_a_node_that_has_caught_up() -> None:
    lane = lane_of(NEVER, 0, floor=HEAD + 1)
    assert (await lane.refer(Cause.UNDECIDED, waited=round(1000 * MAX_WAIT))).ahead == "n1"


async def test_a_client_stays_with_its_own_node_and_only_that_is_asked_if_it_has_the_block() -> None:
    lane = lane_of(0, 0, 0, floor=HEAD + 1)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "-"
    assert [node.probes for node in lane.nodes] == [1, 0, 0]


async def test_a_read_at_another_node_is_closed_first_and_raises_the_floor() -> None:
    lane = lane_of(NEVER, 0, open_reads={"n1"})
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "n1"
    assert lane.floor == HEAD + 1


@pytest.mark.parametrize(("is_writing", "lag", "ahead"), [(True, 1, "-"), (True, 3, "n1"), (False, 1, "n1")])
async def test_only_a_client_that_has_just_written_waits_briefly_for_its_own_node(
    is_writing: bool, lag: float, ahead: str
) -> None:
    lane = lane_of(lag, 0, floor=HEAD + 1, is_writing=is_writing)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == ahead


async def test_a_writer_whose_own_node_stays_behind_gets_another_one_also_after_the_hold() -> None:
    lane = lane_of(NEVER, 0, floor=HEAD + 1, is_writing=True, time=2.9)
    assert (await lane.refer(Cause.UNDECIDED)).ahead == "n1"


async def test_a_write_is_sent_although_no_node_gets_its_clients_block() -> None:
    lane = lane_of(NEVER, NEVER, floor=HEAD + 1, call_class="write")
    instruction = await lane.refer(Cause.UNDECIDED)
    assert (instruction.ahead, instruction.refusal, lane.time) == ("-", "", MAX_WAIT)


async def test_a_block_that_no_node_has_is_given_up_after_its_hold() -> None:
    lane = lane_of(NEVER, NEVER, floor=HEAD + 1)
    while (await lane.refer(Cause.UNDECIDED)).refusal:
        assert lane.time <= HOLD_SECONDS
    assert lane.time >= HOLD_SECONDS


async def test_a_block_is_not_given_up_while_a_node_without_the_calls_index_has_it() -> None:
    lane = lane_of(0, NEVER, floor=HEAD + 1, time=HOLD_SECONDS, rules=ResultRules(state_index=True))
    lane.nodes[0].known = HEAD + 1
    lane.holdings = {"n0": Holdings(state=1), "n1": Holdings(state=0)}
    assert (await lane.refer(Cause.UNDECIDED)).refusal
    assert lane.floor == HEAD + 1


async def test_hung_nodes_do_not_stretch_the_wait() -> None:
    lane = lane_of(NEVER, NEVER, NEVER, floor=HEAD + 1)
    lane.nodes[0].hangs = lane.nodes[1].hangs = True
    assert (await lane.refer(Cause.UNDECIDED)).refusal
    assert lane.time <= MAX_WAIT + PROBE_TIMEOUT
    assert [node.probes for node in lane.nodes[:2]] == [1, 1]


async def test_another_clients_third_party_never_serves_in_place_of_a_lagging_node() -> None:
    lane = lane_of(NEVER, 0, floor=HEAD + 1)
    lane.nodes[1].is_trusted = False
    lane.nodes[1].known = HEAD + 1
    assert (await lane.refer(Cause.UNDECIDED)).refusal


@given(st.lists(st.sampled_from([0, 0.3, 3, NEVER]), min_size=1, max_size=3))
async def test_a_range_goes_only_to_a_node_that_has_its_last_block(imports_at: list[float]) -> None:
    lane = lane_of(*imports_at, required=HEAD + 1)
    instruction = await lane.refer(Cause.UNDECIDED)
    if min(imports_at) > SHORT_WAIT:
        assert f"block {HEAD + 1} is not available" in instruction.refusal
    else:
        assert lane.height_of(lane.node(instruction.ahead)) == HEAD + 1


async def test_an_implausible_block_is_not_waited_for() -> None:
    lane = lane_of(NEVER, NEVER, required=10**9)
    assert (await lane.refer(Cause.UNDECIDED)).refusal
    assert (lane.time, sum(node.probes for node in lane.nodes)) == (0, 1)


@given(st.lists(st.sampled_from([0, 0.3, 4.5, NEVER]), min_size=1, max_size=4))
async def test_logs_come_only_from_a_node_that_has_indexed_them(indexes_at: list[float]) -> None:
    nodes = [SimulatedNode(f"n{index}", indexes_at=at) for index, at in enumerate(indexes_at)]
    lane = LaneDouble(nodes)
    instruction = await lane.refer(Cause.UNDECIDED, ticket="any", **LOGS)
    if min(indexes_at) == NEVER:
        assert instruction.refusal == NOT_INDEXED
    else:
        assert chosen(lane, instruction.ahead).indexes_at <= lane.time
    assert instruction.has_late_node == bool(max(indexes_at))


async def test_logs_by_hash_avoid_the_nodes_that_lack_the_block_at_the_check() -> None:
    lane = lane_of(NEVER, NEVER, 0)
    instruction = await lane.refer(Cause.UNDECIDED, **BY_HASH)
    assert (instruction.ahead, instruction.unindexed, lane.time) == ("n2", " n0 n1 ", 0)


@pytest.mark.parametrize(
    ("is_leader_slow", "outcome"), [(False, ("n1", "", 1)), (True, ("", NOT_INDEXED, 1 + MAX_WAIT))]
)
async def test_logs_by_hash_are_discarded_if_their_node_has_got_the_block_since_the_check(
    is_leader_slow: bool, outcome: tuple[str, str, float]
) -> None:
    """The block is no node's head. Without the leader, the check does not show that the other node is behind."""
    lane = LaneDouble([SimulatedNode("n0", 1), SimulatedNode("n1", 0, new_blocks=2, hangs=is_leader_slow)])
    checked = await lane.refer(Cause.UNDECIDED, **BY_HASH)
    lane.time, lane.nodes[0].indexes_at = 1, NEVER
    gap = await lane.refer(Cause.RANGE, server="n0", indexed=checked.indexed, text=b"[]", **BY_HASH)
    assert (gap.action, gap.has_late_node) == (Action.REPEAT, True)
    repeat = await lane.refer(Cause.UNDECIDED, tried=gap.tried, **BY_HASH)
    assert (repeat.ahead, repeat.refusal, lane.time) == outcome


@pytest.mark.parametrize(("branch", "action"), [("", Action.PROCEED), ("b", Action.REPEAT)])
async def test_a_range_is_repeated_if_a_reorg_replaces_its_last_block_after_the_check(
    branch: str, action: Action
) -> None:
    lane = lane_of(NEVER, required=HEAD)
    checked = await lane.refer(Cause.UNDECIDED, **LOGS)
    lane.nodes[0].branch = branch
    instruction = await lane.refer(
        Cause.RANGE, server="n0", indexed=checked.indexed, has_executor=True, **LOGS
    )
    assert instruction.action is action


@pytest.mark.parametrize(("pause", "checks"), [(REPEATABLE_REUSE - 1, 1), (REPEATABLE_REUSE, 2)])
async def test_a_further_range_up_to_a_recently_checked_block_costs_one_probe(
    pause: float, checks: int
) -> None:
    lane = lane_of(NEVER, NEVER, required=HEAD)
    for lane.time in (0, pause):
        checked = await lane.refer(Cause.UNDECIDED, ahead="n0", has_executor=True, **LOGS)
    await lane.refer(Cause.RANGE, server="n0", indexed=checked.indexed, has_executor=True, **LOGS)
    assert [(node.log_checks, node.probes) for node in lane.nodes] == [(checks, 1), (checks, 0)]


@pytest.mark.parametrize("indexes_at", [0, NEVER])
async def test_a_range_up_to_latest_is_repeated_up_to_a_block_that_arrived_after_the_check(
    indexes_at: float,
) -> None:
    lane = lane_of(1.0)
    checked = await lane.refer(Cause.UNDECIDED, ticket="any", **LOGS)
    lane.time, lane.nodes[0].indexes_at = 1.0, indexes_at
    text = b'{"result":[{"blockNumber":"%b"}]}' % hex(HEAD + 1).encode()
    instruction = await lane.refer(
        Cause.RANGE, server="n0", indexed=checked.indexed, text=text, has_executor=True, **LOGS
    )
    assert (instruction.action, instruction.advice) == (Action.REPEAT, f" {HEAD + 1} ~{hex(HEAD + 1)}")
    assert instruction.refusal == NOT_INDEXED


@pytest.mark.parametrize(("head_hash", "action"), [(hex(HEAD), Action.PROCEED), ("0xabc", Action.REPEAT)])
async def test_such_a_repeat_must_not_end_inside_a_branch_that_has_replaced_the_block(
    head_hash: str, action: Action
) -> None:
    lane = lane_of(NEVER, required=HEAD)
    fields = {"tried": f"n0=older ~{head_hash}", "has_executor": True, **LOGS}
    checked = await lane.refer(Cause.UNDECIDED, **fields)
    instruction = await lane.refer(Cause.RANGE, server="n0", indexed=checked.indexed, **fields)
    assert (instruction.action, instruction.advice) == (action, "")


@pytest.mark.parametrize("tried", ["", "n0=older"])
async def test_logs_from_a_node_that_was_not_checked_before_its_response_are_read_again(tried: str) -> None:
    lane = lane_of(NEVER, required=HEAD)
    fields = {"tried": tried, "has_executor": True, **LOGS}
    checked = await lane.refer(Cause.UNDECIDED, **fields)
    lane.nodes.append(SimulatedNode("returned", indexes_at=1.0))
    lane.time = 1.0
    instruction = await lane.refer(Cause.RANGE, server="returned", indexed=checked.indexed, **fields)
    assert instruction.action is Action.REPEAT


@pytest.mark.parametrize("late", [{"imports_at": 0.5}, {"imports_at": 0, "indexes_at": 0.5}])
async def test_after_the_only_node_with_a_range_has_failed_it_waits_for_another(
    late: dict[str, float],
) -> None:
    lane = LaneDouble(
        [SimulatedNode("n0", 0, known=HEAD + 1), SimulatedNode("n1", **late)], required=HEAD + 1
    )
    fields = {"has_executor": True, **LOGS}
    first = await lane.refer(Cause.UNDECIDED, **fields)
    assert first.ahead == "n0"
    failed = await lane.refer(Cause.FAULT, server="n0", fault="internal", unindexed=first.unindexed, **fields)
    assert failed.action is Action.REPEAT
    assert (await lane.refer(Cause.UNDECIDED, tried=failed.tried, ahead="n0", **fields)).ahead == "n1"
    assert lane.time >= 0.5


async def test_a_node_that_was_late_at_the_first_check_serves_if_only_it_has_the_clients_block() -> None:
    lane = lane_of(NEVER, 0, floor=HEAD + 1, required=HEAD)
    fields = {"has_executor": True, **LOGS}
    older = await lane.refer(Cause.OLDER, server="n0", unindexed=" n1 ", **fields)
    assert (older.action, older.tried, lane.time) == (Action.REPEAT, " n0=older", 0)
    assert (await lane.refer(Cause.UNDECIDED, tried=older.tried, **fields)).ahead == "n1"


@pytest.mark.parametrize("tried", ["", "n1=older"])
async def test_a_node_in_reserve_is_checked_before_it_serves_for_having_the_clients_block(tried: str) -> None:
    lane = LaneDouble([SimulatedNode("n0"), SimulatedNode("n1", 0, is_preferred=False)], floor=HEAD + 1)
    fields = {"tried": tried, "has_executor": True, **LOGS}
    checked = await lane.refer(Cause.UNDECIDED, **fields)
    assert checked.ahead == "n1"
    instruction = await lane.refer(Cause.RANGE, server="n1", indexed=checked.indexed, text=b"[]", **fields)
    assert instruction.action is Action.PROCEED


@pytest.mark.parametrize(
    ("preferred", "ahead"),
    [
        ({"imports_at": 0, "indexes_at": NEVER}, "n1"),
        ({}, "n1"),
        ({"imports_at": 0, "indexes_at": 0.2}, "n0"),
    ],
)
async def test_a_node_in_reserve_serves_a_range_that_the_preferred_ones_lack_for_long(
    preferred: dict[str, float], ahead: str
) -> None:
    reserve = SimulatedNode("n1", 0, known=HEAD + 1, is_preferred=False)
    lane = LaneDouble([SimulatedNode("n0", **preferred), reserve], required=HEAD + 1)
    assert (await lane.refer(Cause.UNDECIDED, **LOGS)).ahead == ahead


async def test_a_missing_block_that_no_other_node_has_is_left_to_the_check_for_older_responses() -> None:
    lane = LaneDouble([SimulatedNode("n0", 0, known=HEAD + 1), SimulatedNode("n1")], required=HEAD + 1)
    instruction = await lane.refer(Cause.FAULT, server="n0", fault="missing", has_executor=True, **LOGS)
    assert instruction.action is Action.PROCEED


async def test_the_logs_of_a_final_block_are_awaited_while_a_node_may_be_indexing_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """On a chain with four blocks a second, this block is seven seconds old."""
    lane = LaneDouble([SimulatedNode("n0", indexes_at=NEVER)], required=HEAD - 28)
    heights = f"{HEAD}|0|0|0|0|0|0|{HEAD - 16}|-1|0"
    assert not (await lane.refer(Cause.UNDECIDED, heights=heights, **LOGS)).refusal
    monkeypatch.setattr(lane, "members", lambda _: Members(indexing_blocks=64))
    assert (await lane.refer(Cause.UNDECIDED, heights=heights, **LOGS)).refusal == NOT_INDEXED
