"""The policies that follow a doubted response, in virtual time."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nodegate.haproxy.contract.attempts import parse_advice
from nodegate.haproxy.contract.referrals import Action, Cause
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Claim, Holdings
from nodegate.model.lanes import MAIN_LANE
from nodegate.relay.routing import faults, history, lookups
from nodegate.relay.routing.context import MAX_WAIT
from nodegate.relay.routing.waits import HURRIED_WAIT, SHORT_WAIT
from support.dataplane.lane_double import HEAD, NEVER, LaneDouble, SimulatedNode

LARGE = b'{"result":"%b"}' % bytes(100_000)
NULL = b'{"result":null}'
FAULTS = [reason for reason in faults.MAX_NODES if reason is not RetryReason.BEHIND]


def lane_of(size: int, **fields: object) -> LaneDouble:
    return LaneDouble([SimulatedNode(f"n{index}") for index in range(size)], **fields)


@given(st.sampled_from(FAULTS), st.integers(0, 6), st.lists(st.booleans(), min_size=1, max_size=9))
@example(RetryReason.MISSING, 3, [False, False, False])
@example(RetryReason.MISSING, 3, [True, False, False])
async def test_a_fault_reaches_each_trusted_node_once_within_its_limits_or_any_node_if_none_is_trusted(
    fault: RetryReason, retries: int, are_trusted: list[bool]
) -> None:
    lane = lane_of(len(are_trusted))
    for node, is_trusted in zip(lane.nodes, are_trusted, strict=True):
        node.is_trusted = is_trusted
    reached, tried = ["n0"], ""
    while True:
        instruction = await lane.refer(
            Cause.FAULT, server=reached[-1], fault=fault, tried=tried, retries=retries
        )
        if instruction.action is Action.PROCEED:
            break
        reached.append(instruction.steered_to)
        tried = instruction.tried
    eligible = {node.name for node in lane.nodes[1:] if node.is_trusted or not any(are_trusted)}
    assert len(set(reached)) == len(reached) == min(1 + len(eligible), 1 + retries, faults.MAX_NODES[fault])
    assert set(reached[1:]) <= eligible


async def test_a_fault_is_retried_on_a_node_that_has_the_clients_block() -> None:
    lane = lane_of(5, floor=HEAD + 1)
    lane.node("n3").known = HEAD + 1
    assert (await lane.refer(Cause.FAULT, server="n0", fault="internal")).server_id == lane.id_of("n3")


@pytest.mark.parametrize(
    ("size", "tried", "server"),
    [(3, "n0=behind", "n2"), (2, "n0=behind", "n0"), (2, "n1=failed n0=older", "n0")],
)
async def test_an_internal_error_returns_to_a_lagging_node_only_if_no_other_is_left(
    size: int, tried: str, server: str
) -> None:
    lane = lane_of(size)
    instruction = await lane.refer(Cause.FAULT, server="n1", fault="internal", tried=tried)
    assert (instruction.action, instruction.steered_to, lane.time) == (Action.RETRY, server, 0)


async def test_a_node_that_a_retry_has_missed_is_not_chosen_again() -> None:
    lane = lane_of(3)
    instruction = await lane.refer(
        Cause.FAULT, server="n0", fault="internal", tried="n0=internal", steered_to="n1"
    )
    assert (instruction.steered_to, instruction.tried) == ("n2", " n0=internal n1=failed n0=internal")


@pytest.mark.parametrize(
    ("fields", "result", "action", "executed"),
    [
        ({}, LARGE, Action.RETRY, []),
        ({"can_retry": False}, NULL, Action.RESPOND, ["n1"]),
        ({"has_executor": True}, NULL, Action.REPEAT, []),
        ({"can_retry": False, "has_executor": True}, LARGE, Action.REPEAT, []),
        ({"can_retry": False}, LARGE, Action.REPEAT, ["n1"]),
    ],
)
async def test_a_further_attempt_takes_the_cheapest_way_that_reaches_its_node(
    fields: dict[str, bool], result: bytes, action: Action, executed: list[str]
) -> None:
    lane = lane_of(2)
    lane.node("n1").result = result
    instruction = await lane.refer(Cause.FAULT, server="n0", fault="missing", **fields)
    assert (instruction.action, instruction.refusal, lane.executed) == (action, "", executed)


@pytest.mark.parametrize(
    ("cause", "fields"),
    [
        (Cause.FAULT, {"fault": "internal"}),
        (Cause.LOOKUP, {"alternatives": "2", "grades": "0"}),
        (Cause.LOOKUP, {"alternatives": "2", "grades": "1", "is_usable": True}),
        (Cause.OLDER, {}),
        (Cause.HISTORY, {"text": NULL}),
    ],
)
async def test_haproxy_never_retries_a_rejected_attempt_of_the_executor(
    cause: Cause, fields: dict[str, object]
) -> None:
    lane = lane_of(2, floor=HEAD + 1, holdings={"n1": Holdings(blocks=0)}, rules=ResultRules(history=True))
    lane.nodes[1] = SimulatedNode("n1", 0, known=HEAD + 1, is_least_pruned=True, result=LARGE, grades="3")
    instruction = await lane.refer(cause, server="n0", has_executor=True, **fields)
    assert (instruction.action, parse_advice(instruction.advice).server) == (Action.REPEAT, "n1")


@pytest.mark.parametrize(("ahead", "expected"), [("n1", "n1"), ("", "n0")])
async def test_a_third_partys_older_response_is_retried_there_only_if_the_relay_had_chosen_it(
    ahead: str, expected: str
) -> None:
    lane = lane_of(2, floor=HEAD)
    lane.node("n1").is_trusted = False
    instruction = await lane.refer(
        Cause.OLDER, server="n1", ahead=ahead, tried="n0=pruned", has_executor=True
    )
    assert parse_advice(instruction.advice).server == expected


async def test_an_older_response_is_checked_again_once_the_clients_other_reads_are_closed() -> None:
    lane = lane_of(2, open_reads={"n0"})
    assert (await lane.refer(Cause.OLDER, server="n1")).action is Action.RECHECK
    assert not lane.open_reads


async def test_two_failed_probes_do_not_hide_the_only_node_with_the_clients_block() -> None:
    lane = LaneDouble([SimulatedNode("n0", 0, failed_probes=2), SimulatedNode("n1")], open_reads={"n0"})
    await lane.refer(Cause.OLDER, server="n1")
    instruction = await lane.refer(Cause.OLDER, server="n1", is_rechecked=True)
    assert (lane.floor, instruction.steered_to, lane.time) == (HEAD + 1, "n0", 0)


@pytest.mark.parametrize("tried", ["n0=failed", "n0=unsupported", "n0=internal", "n1=behind n0=internal"])
@pytest.mark.parametrize(("imports_at", "server", "time"), [(0, "n1", 0), (NEVER, "n0", HURRIED_WAIT)])
async def test_a_call_returns_to_a_node_that_has_failed_it_only_if_no_other_gets_the_clients_block(
    tried: str, imports_at: float, server: str, time: float
) -> None:
    lane = LaneDouble(
        [SimulatedNode("n0", 0, known=HEAD + 1), SimulatedNode("n1", imports_at)], floor=HEAD + 1
    )
    instruction = await lane.refer(Cause.OLDER, server="n1", tried=tried, is_hurried=True, has_executor=True)
    assert (parse_advice(instruction.advice).server, lane.time) == (server, time)


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_a_client_that_has_left_a_liar_stays_at_its_new_node_and_gives_up_the_false_block(
    is_trusted: bool,
) -> None:
    liar = SimulatedNode("liar", 0, known=HEAD + 1, is_trusted=False, is_in_lane=False, is_balanced=False)
    lane = LaneDouble(
        [liar, SimulatedNode("new", is_trusted=is_trusted)], HEAD + 1, is_floor_unconfirmed=True
    )
    instruction = await lane.refer(Cause.OLDER, server="new")
    assert (instruction.action, lane.executed) == (Action.RESPOND, ["new"])
    assert lane.time == pytest.approx(2.47)  # the first poll after `SHORT_WAIT`


@pytest.mark.parametrize(("imports_at", "server", "time"), [(1, "n1", 1.07), (NEVER, "", MAX_WAIT)])
async def test_a_lagging_nodes_rejection_of_a_write_is_final_only_if_no_node_gets_the_clients_block(
    imports_at: float, server: str, time: float
) -> None:
    lane = LaneDouble([SimulatedNode("n0"), SimulatedNode("n1", imports_at)], HEAD + 1, call_class="write")
    instruction = await lane.refer(Cause.OLDER, server="n0")
    assert (instruction.steered_to, instruction.refusal, lane.time) == (server, "", pytest.approx(time))


async def test_a_detour_does_not_count_as_a_failure_of_the_node_that_it_returns_to() -> None:
    lane = lane_of(2, floor=HEAD + 1)
    lane.nodes[0].imports_at = 0.1
    lane.nodes[0].result = LARGE
    detour = await lane.refer(Cause.OLDER, server="n0", is_whole=False, tried="n1=internal")
    assert (detour.action, detour.steered_to) == (Action.RETRY, "-")


@pytest.mark.parametrize(("older", "action"), [(1, Action.RETRY), (faults.MAX_OLDER, Action.PROCEED)])
async def test_a_request_that_alternates_with_a_lagging_node_ends_at_the_one_that_is_current(
    older: int, action: Action
) -> None:
    tried = " ".join(["n0=missing n1=older"] * older)
    assert (await lane_of(2).refer(Cause.FAULT, server="n0", fault="missing", tried=tried)).action is action


@pytest.mark.parametrize(
    ("result", "action", "server"), [(NULL, Action.RESPOND, ""), (LARGE, Action.RETRY, "n1")]
)
async def test_the_node_of_an_older_response_gets_the_request_again_once_it_has_caught_up(
    result: bytes, action: Action, server: str
) -> None:
    """HAProxy's retry avoids that node, so a large result takes a detour."""
    lane = lane_of(2, floor=HEAD + 1)
    lane.nodes[0].imports_at = 0.1
    lane.nodes[0].result = result
    instruction = await lane.refer(Cause.OLDER, server="n0")
    assert (instruction.action, instruction.steered_to, lane.executed) == (action, server, ["n0"])


async def test_a_wait_that_would_outlast_haproxys_inspection_goes_on_after_it() -> None:
    lane = lane_of(2, floor=HEAD + 1)
    lane.nodes[1].imports_at = 1.5
    assert (await lane.refer(Cause.OLDER, server="n0", is_hurried=True)).action is Action.DEFER
    assert lane.time < 0.5
    assert (await lane.refer(Cause.OLDER, server="n0", can_retry=False)).action is Action.RESPOND


async def test_older_responses_end_in_an_error_and_never_reach_the_client() -> None:
    lane = lane_of(2)
    tried = " ".join(["n0=older"] * faults.MAX_OLDER)
    assert (await lane.refer(Cause.OLDER, server="n1", tried=tried)).refusal


@pytest.mark.parametrize(("dead", "server"), [("", "n3"), ("n3", "n2")])
async def test_a_lookup_goes_to_the_best_node_that_is_ahead_and_alive(dead: str, server: str) -> None:
    lane = lane_of(4)
    if dead:
        lane.node(dead).is_dead = True
        lane.node(dead).is_balanced = False
    instruction = await lane.refer(Cause.LOOKUP, server="n0", alternatives="4 3", grades="0")
    assert (instruction.steered_to, instruction.is_blameless) == (server, True)


@pytest.mark.parametrize(("winner", "time"), [("own", 1.07), ("finder", 1.07), ("", SHORT_WAIT)])
async def test_an_item_that_only_a_rival_branch_has_is_looked_up_at_the_branch_that_grows_first(
    winner: str, time: float
) -> None:
    lane = LaneDouble([SimulatedNode("own"), SimulatedNode("finder", branch="b")])
    if winner:
        lane.node(winner).imports_at = 1
    tried = "own=behind #3 finder=older"
    instruction = await lane.refer(Cause.OLDER, server="finder", tried=tried, grades="3", has_executor=True)
    assert (parse_advice(instruction.advice).server, lane.time) == (winner, pytest.approx(time))
    assert instruction.refusal == lookups.UNDECIDED


@pytest.mark.parametrize(
    ("grades", "is_replaced"), [("33", True), ("13", False), ("30", True), ("03", False)]
)
async def test_a_usable_response_is_replaced_only_by_one_that_has_more(
    grades: str, is_replaced: bool
) -> None:
    """The executor has repeated the calls that the other node lacks."""
    lane = lane_of(2)
    lane.node("n1").grades = grades
    instruction = await lane.refer(Cause.LOOKUP, server="n0", alternatives="2", grades="13", is_usable=True)
    assert instruction.action is (Action.RESPOND if is_replaced else Action.PROCEED)


@pytest.mark.parametrize(("name", "executed"), [(MAIN_LANE, ["n1"]), ("validators", [])])
async def test_a_rest_lookup_stays_in_a_lane_that_needs_a_feature(name: str, executed: list[str]) -> None:
    lane = lane_of(2, name=name)
    lane.nodes[1].is_in_lane = lane.nodes[1].is_balanced = False
    await lane.refer(Cause.LOOKUP, server="n0", alternatives="2", grades="0")
    assert lane.executed == executed


async def test_a_pending_transaction_is_compared_with_a_node_whose_response_was_discarded_as_older() -> None:
    lane = lane_of(2)
    lane.node("n1").grades = "3"
    fields = {"alternatives": "2", "grades": "1", "is_usable": True}
    instruction = await lane.refer(Cause.LOOKUP, server="n0", tried="#3 n1=older", **fields)
    assert (instruction.action, lane.executed) == (Action.RESPOND, ["n1"])


def lane_with_archive(claim: Claim = Claim.TRUSTED) -> LaneDouble:
    holdings = {"n0": Holdings(), "n1": Holdings(), "n2": Holdings(blocks=0, claim=claim)}
    lane = lane_of(3, holdings=holdings, rules=ResultRules(history=True))
    lane.node("n2").is_least_pruned = True
    return lane


@pytest.mark.parametrize(
    ("claim", "is_just_sent", "refusal"),
    [(Claim.TRUSTED, False, history.NO_HISTORY), (Claim.TRUSTED, True, ""), (Claim.UNCONFIRMED, False, "")],
)
async def test_only_a_trusted_archive_that_is_down_turns_an_old_not_found_into_an_error(
    claim: Claim, is_just_sent: bool, refusal: str
) -> None:
    lane = lane_with_archive(claim)
    lane.node("n2").is_in_lane = False
    instruction = await lane.refer(Cause.HISTORY, server="n0", text=NULL, is_just_sent=is_just_sent)
    assert (instruction.refusal, lane.executed) == (refusal, [])


@pytest.mark.parametrize(
    ("result", "action"), [(b'{"result":1}', Action.RESPOND), (LARGE, Action.RETRY), (NULL, Action.PROCEED)]
)
async def test_pruned_data_of_any_size_comes_from_the_longest_history(result: bytes, action: Action) -> None:
    lane = lane_with_archive()
    lane.node("n2").result = result
    instruction = await lane.refer(Cause.HISTORY, server="n0", text=NULL)
    assert (instruction.action, instruction.server_id) == (action, 3 if action is Action.RETRY else 0)


async def test_a_pruned_nodes_not_found_is_an_error_while_no_least_pruned_node_serves() -> None:
    lane = lane_of(3)
    fields = {"grades": "0", "lacks_old_item": True}
    first = await lane.refer(Cause.LOOKUP, server="n0", alternatives="3", **fields)
    assert first.steered_to == "n2"  # it is ahead, and may have the item in a new block
    second = await lane.refer(Cause.LOOKUP, server="n2", tried=first.tried, **fields)
    assert second.steered_to == "n1"
    last = await lane.refer(Cause.LOOKUP, server="n1", tried=second.tried, **fields)
    assert last.refusal == history.NO_HISTORY


@pytest.mark.parametrize(("imports_at", "action"), [(1.0, Action.RETRY), (9.0, Action.REPEAT)])
async def test_a_least_pruned_node_that_is_behind_is_asked_again_once_it_has_caught_up(
    imports_at: float, action: Action
) -> None:
    lane = lane_of(2)
    lane.nodes[0].is_least_pruned = True
    lane.nodes[0].imports_at = imports_at
    lane.nodes[1].imports_at = 0
    instruction = await lane.refer(Cause.FAULT, server="n1", fault="pruned", tried="n0=behind", lookups=b"x")
    assert (instruction.action, bool(instruction.refusal)) == (action, action is Action.REPEAT)


MISS = {"grades": "0", "needs_heads": True, "may_be_old": True, "lookups": b"x"}


@pytest.mark.parametrize(("is_reachable", "probes"), [(True, 2), (False, 1)])
async def test_a_lost_probe_does_not_hide_the_highest_node(is_reachable: bool, probes: int) -> None:
    lane = lane_of(2)
    ahead = lane.node("n1")
    ahead.imports_at, ahead.lost_probes, ahead.is_reachable = 0, 1, is_reachable
    instruction = await lane.refer(Cause.LOOKUP, server="n0", ticket="any", has_executor=True, **MISS)
    assert (ahead.probes, "n1" in instruction.advice) == (probes, is_reachable)


def lane_with_late_archive(size: int, imports_at: float) -> LaneDouble:
    """Only `n0` has an index of transactions, and `n1` is a block ahead of it."""
    lane = lane_of(size)
    lane.node("n0").is_least_pruned = True
    lane.node("n0").imports_at = imports_at
    lane.node("n1").imports_at = 0
    return lane


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("imports_at", [1.0, 9.0])
async def test_a_not_found_waits_for_the_block_of_a_node_that_cannot_serve_the_call(
    size: int, imports_at: float
) -> None:
    lane = lane_with_late_archive(size, imports_at)
    for node in lane.nodes[2:]:
        node.hangs = True  # so `n0` is the highest of those that have not failed the call
    instruction = await lane.refer(Cause.LOOKUP, server="n0", tried="n1=pruned", **MISS)
    if imports_at < MAX_WAIT:
        assert (instruction.action, lane.executed) == (Action.RESPOND, ["n0"])
        assert lane.time >= imports_at
    else:
        assert (instruction.refusal, lane.executed) == (history.NOT_CAUGHT_UP.format(HEAD + 1), [])


async def test_a_not_found_waits_for_the_clients_block_if_the_node_that_has_shown_it_is_gone() -> None:
    lane = lane_with_late_archive(2, imports_at=9.0)
    lane.floor = HEAD + 1
    lane.node("n1").hangs = True
    instruction = await lane.refer(
        Cause.LOOKUP, server="n0", tried="n1=pruned", **MISS | {"needs_heads": False, "alternatives": "2"}
    )
    assert (instruction.refusal, lane.executed) == (history.NOT_CAUGHT_UP.format(HEAD + 1), [])


async def test_another_least_pruned_node_gets_the_call_only_once_it_has_that_block() -> None:
    lane = lane_with_late_archive(3, imports_at=9.0)
    lane.node("n2").is_least_pruned = True
    lane.node("n2").imports_at = 1.0
    instruction = await lane.refer(Cause.LOOKUP, server="n0", tried="n1=pruned", **MISS)
    assert (instruction.action, instruction.steered_to) == (Action.RETRY, "n2")
    assert lane.time >= 1.0


async def test_a_least_pruned_node_whose_response_was_too_old_is_asked_again() -> None:
    lane = lane_with_late_archive(3, imports_at=1.0)
    instruction = await lane.refer(
        Cause.FAULT, server="n1", fault="pruned", tried="n2=pruned n0=older", lookups=b"x"
    )
    assert (instruction.action, instruction.steered_to) == (Action.RETRY, "n0")
    assert lane.time >= 1.0
