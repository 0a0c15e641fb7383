"""Each check reports a hand-made violation, and accepts the nearest history that one correct node can produce."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

import pytest

from consistency.checks import (
    Limits,
    check_ejections,
    check_judged,
    check_reads,
    count_exempt,
    delayed_ejections,
)
from consistency.history import (
    Defect,
    Ejection,
    Exemption,
    Guarantee,
    Harm,
    HealthEvent,
    Operation,
    Read,
    Violation,
)
from consistency.truth import Condition, GatewayDeath, NodeFault, Truth

LIMITS = Limits()


@pytest.fixture
def truth() -> Truth:
    """Blocks 1, 2 and 3 appear at those seconds. At second 10, block 3' replaces block 3. One node stays at block 1."""
    truth = Truth()
    for block, height, parent in (("1", 1, None), ("2", 2, "1"), ("3", 3, "2"), ("3'", 3, "2")):
        truth.add_block(block, height, parent)
    for block, at in (("1", 1), ("2", 2), ("3", 3), ("3'", 10)):
        truth.move_node("fast", truth.announce(block, at), at)
    truth.move_node("slow", 0, 1)
    return truth


def call(at: float, client: str = "alice", seconds: float = 0.1, **fields: Any) -> Operation:
    return Operation(client=client, call="call()", invoked=at, completed=at + seconds, **fields)


def head(at: float, block: str, **fields: Any) -> Operation:
    return call(at, read=Read.HEAD, block=block, **fields)


def guarantees(violations: Iterable[Violation]) -> list[Guarantee]:
    return [violation.guarantee for violation in violations]


def broken(truth: Truth, *history: Operation) -> list[Guarantee]:
    return guarantees(check_reads(history, truth, LIMITS))


def exempt(truth: Truth, *history: Operation) -> list[Exemption]:
    return list(count_exempt(lambda each: check_reads(history, each, LIMITS), truth).elements())


def test_a_block_that_no_node_had_yet_is_not_valid(truth: Truth) -> None:
    assert broken(truth, head(2.5, "3")) == [Guarantee.VALID]
    assert broken(truth, head(2.5, "unknown")) == [Guarantee.VALID]
    assert broken(truth, head(2.5, "3", seconds=1)) == []


def test_a_result_is_not_valid_long_after_the_last_node_has_moved_on(truth: Truth) -> None:
    truth.move_node("slow", 3, 11)
    assert broken(truth, head(12, "1"), call(12, "bob", missing="2")) == []
    assert broken(truth, head(30, "1")) == [Guarantee.VALID]
    assert broken(truth, call(30, missing="2")) == [Guarantee.VALID]


def test_old_data_must_not_be_missing_even_while_the_node_that_keeps_it_is_down(truth: Truth) -> None:
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 29, 31))
    assert broken(truth, call(30, missing="1")) == [Guarantee.VALID]


def test_a_gateways_death_excuses_only_its_own_clients_and_only_what_it_knew(truth: Truth) -> None:
    truth.gateway_deaths.append(GatewayDeath(3.5, frozenset({"alice"})))
    assert broken(truth, head(3, "3"), head(4, "2")) == [Harm.LOST_WITH_GATEWAY]
    assert broken(truth, head(3, "3", client="bob"), head(4, "2", client="bob")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(3, "3"), head(3.2, "2")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(9, "3"), head(9.5, "2")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(3, "3", client="bob"), call(4, missing="2")) == [Guarantee.SHARED]


def test_a_defect_is_a_violation_of_its_guarantee(truth: Truth) -> None:
    assert broken(truth, call(4, defect=Defect(Guarantee.COMPLETE, "1 of 2 logs"))) == [Guarantee.COMPLETE]


def test_an_error_is_avoidable_if_a_node_in_service_has_the_data_and_the_clients_block(truth: Truth) -> None:
    seen = head(4, "3")
    failed = call(5, error="no node")
    assert broken(truth, seen, failed) == [Harm.AVOIDABLE_ERROR]
    assert broken(truth, call(5, error="pruned", able_nodes=frozenset())) == []
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 4.5, 6))
    assert broken(truth, seen, failed) == []
    assert broken(truth, failed) == [Harm.AVOIDABLE_ERROR]
    assert broken(truth, seen, call(7, error="no node")) == []
    assert broken(truth, seen, call(12, error="no node")) == [Harm.AVOIDABLE_ERROR]


def test_only_errors_on_a_websocket_that_the_killed_relay_held_are_counted_apart(truth: Truth) -> None:
    truth.relay_deaths.append(4)
    calls = [call(5, error="reset", session_since=since) for since in (3, 4.5, None)]
    found = list(check_reads(calls, truth, LIMITS))
    assert guarantees(found) == [Harm.LOST_WITH_RELAY, Harm.AVOIDABLE_ERROR, Harm.AVOIDABLE_ERROR]


def test_a_failed_quorum_read_is_avoidable_only_if_enough_nodes_could_have_voted(truth: Truth) -> None:
    failed = call(5, error="no quorum", needed_nodes=2)
    assert broken(truth, failed) == [Harm.AVOIDABLE_ERROR]
    assert broken(truth, head(4, "3"), failed) == []


@pytest.mark.parametrize("read", Read)
def test_the_head_must_not_be_older_than_a_block_seen_in_any_way(truth: Truth, read: Read) -> None:
    seen = call(4, read=read, block="3")
    assert broken(truth, seen, head(5, "2")) == [Guarantee.MONOTONIC]
    assert broken(truth, seen, call(5, read=Read.HEAD, height=2)) == [Guarantee.MONOTONIC]
    assert broken(truth, seen, head(5, "3"), call(6, read=Read.CANONICAL, block="1")) == []


def test_concurrent_calls_and_other_clients_may_get_an_older_head(truth: Truth) -> None:
    assert broken(truth, head(4, "3", seconds=1), head(4.5, "2")) == []
    assert broken(truth, head(4, "3"), head(5, "2", client="bob")) == []


def test_an_orphan_is_served_only_by_hash_once_the_client_has_seen_the_reorg(truth: Truth) -> None:
    assert broken(truth, head(11, "3"), head(12, "3'")) == []
    assert broken(truth, head(11, "3'"), head(12, "3")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(11, "3'"), call(12, read=Read.CANONICAL, block="3")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(11, "3'"), call(12, read=Read.KNOWN, block="3")) == []


def test_a_block_inside_a_reorg_may_be_the_head_unless_it_is_lower_than_a_seen_one(truth: Truth) -> None:
    for block, height, parent in (("b2", 2, "1"), ("b3", 3, "b2"), ("b4", 4, "b3")):
        truth.add_block(block, height, parent)
    truth.announce("b4", 11)
    assert broken(truth, head(4, "3"), head(12, "b3")) == []
    assert broken(truth, head(4, "3"), head(12, "b2")) == [Guarantee.MONOTONIC]


def test_state_of_a_new_block_does_not_bind_if_its_node_dies_just_then(truth: Truth) -> None:
    new_state = (head(3.2, "3", is_state=True), head(4, "2"))
    new_block = (head(3.2, "3"), head(4, "2"))
    assert broken(truth, *new_state) == [Guarantee.MONOTONIC]
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 3.5))
    assert broken(truth, *new_state) == []
    assert exempt(truth, *new_state) == [Exemption.LOST_STATE]
    assert broken(truth, *new_block) == [Guarantee.MONOTONIC]


def test_cached_state_of_a_new_block_does_not_bind_if_its_node_has_just_died(truth: Truth) -> None:
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 3.1))
    assert broken(truth, head(3.2, "3", is_state=True, via="http hit"), head(4, "2")) == []
    assert broken(truth, head(3.2, "3", is_state=True, via="http"), head(4, "2")) == [Guarantee.MONOTONIC]


def test_state_of_an_older_block_binds_even_if_its_node_dies(truth: Truth) -> None:
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 6.5))
    assert broken(truth, head(6.2, "3", is_state=True), head(7, "2")) == [Guarantee.MONOTONIC]


def test_an_older_result_counts_as_a_race_only_until_the_gateway_could_notice_the_reorg(truth: Truth) -> None:
    balance = head(10.1, "3'", is_state=True)
    assert broken(truth, balance, head(10.3, "3")) == [Guarantee.MONOTONIC], "no node is on the old branch"
    truth.move_node("slow", 2, 4)
    assert broken(truth, balance, head(10.3, "3")) == [Harm.UNNOTICED_REORG]
    assert broken(truth, balance, head(11.1, "3")) == [Guarantee.MONOTONIC], "it had time to notice"
    assert broken(truth, balance, head(10.3, "2")) == [Guarantee.MONOTONIC], "that is no branch's head"
    assert broken(truth, head(10.1, "3'"), head(10.3, "3")) == [Guarantee.MONOTONIC], "it saw the new block"


def test_what_a_pause_of_the_checker_excuses_is_counted(truth: Truth) -> None:
    truth.faults.append(NodeFault("fast", "frozen", Condition.UNAVAILABLE, 4.2, 6, Exemption.PAUSE))
    assert exempt(truth, head(4, "3"), call(5, error="503")) == [Exemption.PAUSE]
    assert Exemption.LOST_BLOCK in exempt(truth, head(4, "3"), call(5, "bob", missing="3"))


def test_a_height_alone_does_not_show_a_reorg(truth: Truth) -> None:
    assert broken(truth, call(11, read=Read.HEAD, height=3), head(12, "3")) == []


def test_the_head_goes_back_with_a_rewound_chain_but_does_not_return(truth: Truth) -> None:
    truth.announce("2", 11)
    history = (head(10.5, "3'"), head(11.5, "2"))
    assert broken(truth, *history) == []
    assert broken(truth, *history, head(12, "3'")) == [Guarantee.MONOTONIC]


def test_null_is_wrong_for_what_the_client_or_another_has_seen(truth: Truth) -> None:
    assert broken(truth, head(4, "3"), call(5, missing="2")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(4, "3"), call(5, "bob", missing="3")) == [Guarantee.SHARED]
    assert broken(truth, head(4, "2"), call(5, "bob", missing="3")) == []


def test_state_binds_only_the_client_that_read_it(truth: Truth) -> None:
    balance = head(4, "3", is_state=True)
    assert broken(truth, balance, call(5, missing="3")) == [Guarantee.MONOTONIC]
    assert broken(truth, balance, call(5, "bob", missing="3")) == []


def test_null_is_right_for_a_seen_block_that_was_orphaned(truth: Truth) -> None:
    assert broken(truth, head(4, "3"), call(11, missing="3")) == []


def test_a_write_may_be_missing_only_if_its_node_has_failed(truth: Truth) -> None:
    truth.writes["transfer"] = ("fast", 4)
    lookup = call(5, missing_write="transfer")
    truth.faults.append(NodeFault("slow", "dead", Condition.UNAVAILABLE, 4.5))
    assert broken(truth, lookup) == [Guarantee.READ_YOUR_WRITES]
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 4.5))
    assert broken(truth, lookup) == []


@pytest.mark.parametrize(
    ("node", "ejected", "spread", "is_exempt"),
    [
        ("fast", 4.5, 5.5, True),
        ("slow", 4.5, 5.5, False),  # another node
        ("fast", 3.5, 5.5, False),  # it has accepted the write afterwards, so it was in service again
        ("fast", 7.0, 9.0, False),  # it was in service throughout the read
        ("fast", 4.5, 4.8, False),  # all nodes had the write when the read began
    ],
)
def test_a_write_is_counted_apart_only_if_its_node_left_service_before_the_others_had_it(
    truth: Truth, node: str, ejected: float, spread: float, is_exempt: bool
) -> None:
    truth.writes["transfer"] = ("fast", 4)
    truth.spread["transfer"] = spread
    truth.delayed_ejections.append((node, ejected))
    lookup = call(5, missing_write="transfer")
    assert broken(truth, lookup) == ([] if is_exempt else [Guarantee.READ_YOUR_WRITES])
    assert exempt(truth, lookup) == [Exemption.LOST_WRITE] * is_exempt
    assert broken(truth, head(4, "3"), head(5, "2")) == [Guarantee.MONOTONIC]


def test_a_withheld_ejection_takes_effect_at_its_release_unless_the_node_has_recovered() -> None:
    first, second = frozenset({"a"}), frozenset({"b"})
    events = [
        HealthEvent("node-down", 1, first),
        HealthEvent("node-down", 2, second),
        HealthEvent("withheld", 2, second),
    ]
    released = HealthEvent("released", 5)
    assert list(delayed_ejections([*events, HealthEvent("node-up", 5, first), released])) == [("b", 5)]
    assert list(delayed_ejections([*events, HealthEvent("node-up", 5, second), released])) == []


def test_a_counterexample_shows_both_calls_and_the_nodes(truth: Truth) -> None:
    (violation,) = check_reads([head(4, "3", via="ws"), head(5, "2", via="http hit")], truth, LIMITS)
    assert violation.counterexample == (
        "  4.000 to 4.100 s  alice [ws] call() -> block 3 (3)",
        "  5.000 to 5.100 s  alice [http hit] call() -> block 2 (2)",
        "when that call began: fast at block 3 (3); slow at block 1 (1)",
    )


@pytest.mark.parametrize(
    ("block", "at", "expected"),
    [
        ("1", 4.95, [Harm.WRONG_TO_OWN]),
        ("1", 6, [Guarantee.CONTAINED, Harm.WRONG_TO_OTHERS]),
        ("3", 6, [Harm.WRONG_TO_OTHERS]),
        ("3", 30, [Guarantee.CONTAINED, Harm.WRONG_TO_OTHERS]),
        ("2", 4.95, [Guarantee.VALID]),
    ],
)
def test_wrong_data_must_come_from_a_node_during_the_call_or_from_the_head_cache(
    truth: Truth, block: str, at: float, expected: list[Guarantee]
) -> None:
    truth.finalized_height = 1
    truth.record_wrong_response("fast", "1", 5)
    truth.record_wrong_response("fast", "3", 5)
    history = [call(at, defect=Defect(Guarantee.VALID, "wrong balance", block))]
    assert broken(truth, *history) == expected


def ejection_rules(truth: Truth, *ejections: Ejection) -> list[str]:
    return [violation.rule for violation in check_ejections(ejections, truth, LIMITS, end=60)]


def test_only_a_node_with_a_fault_of_that_sort_may_be_taken_out(truth: Truth) -> None:
    truth.faults.append(NodeFault("slow", "dead", Condition.UNAVAILABLE, 5, 8))
    assert ejection_rules(truth, Ejection("slow", 9, "refused", for_wrong_data=False)) == []
    assert ejection_rules(truth, Ejection("slow", 9, "fork", for_wrong_data=True)) == ["correct node ejected"]
    for ejection in (Ejection("fast", 9, "lag", False), Ejection("slow", 40, "lag", False)):
        assert ejection_rules(truth, ejection) == ["available node taken out"]


@pytest.mark.parametrize(
    ("end", "ejected", "expected"),
    [
        (math.inf, 14, []),
        (math.inf, 16, ["wrong node stayed in service"]),
        (math.inf, None, ["wrong node stayed in service"]),
        (12, None, []),
    ],
)
def test_a_wrong_node_must_be_out_within_ten_seconds(
    truth: Truth, end: float, ejected: float | None, expected: list[str]
) -> None:
    truth.faults.append(NodeFault("fast", "fork", Condition.WRONG, 5, end))
    ejections = [] if ejected is None else [Ejection("fast", ejected, "fork", for_wrong_data=True)]
    assert ejection_rules(truth, *ejections) == expected


def test_a_block_that_only_a_failed_node_has_need_not_be_shared(truth: Truth) -> None:
    history = (head(4, "3"), call(6, "bob", missing="3"))
    truth.faults.append(NodeFault("slow", "dead", Condition.UNAVAILABLE, 5))
    assert broken(truth, *history) == [Guarantee.SHARED]
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 5))
    assert broken(truth, *history) == []


def test_a_block_need_not_be_shared_if_its_node_fails_while_the_other_is_returning(truth: Truth) -> None:
    history = (head(4, "3"), call(6, "bob", missing="3"))
    truth.move_node("slow", 2, 3)
    truth.faults.append(NodeFault("fast", "dead", Condition.UNAVAILABLE, 5))
    assert broken(truth, *history) == [Guarantee.SHARED]
    truth.faults.append(NodeFault("slow", "dead", Condition.UNAVAILABLE, 1, 2))
    assert broken(truth, *history) == []


def test_another_clients_missing_write_violates_shared(truth: Truth) -> None:
    assert broken(truth, call(4, missing_write="tx", writer="bob")) == [Guarantee.SHARED]


def test_a_block_that_the_response_does_not_name_binds_nobody(truth: Truth) -> None:
    assert broken(truth, head(4, "3", names_block=False), head(5, "2")) == []
    assert broken(truth, head(4, "3"), head(5, "2", names_block=False)) == [Guarantee.MONOTONIC]


def test_a_cache_hit_must_not_be_older_than_state_that_was_read_after_a_reorg(truth: Truth) -> None:
    truth.add_block("4", 4, "3'")
    truth.move_node("fast", truth.announce("4", 10.1), 10.1)
    history = (head(10.2, "4", is_state=True), head(10.4, "3'", via="http hit"))
    assert broken(truth, *history) == [Guarantee.MONOTONIC]


def test_wrong_responses_are_counted_by_whose_node_is_wrong(truth: Truth) -> None:
    truth.record_wrong_response("fast", "3", 5)
    for at, node in ((3, "fast"), (6, "slow"), (8, "slow")):
        truth.record_visit("alice", node, at)
        truth.record_visit("bob", "slow", at)
    defect = Defect(Guarantee.VALID, "wrong balance", "3")
    assert broken(truth, call(5, defect=defect)) == [Harm.WRONG_TO_OWN]
    assert broken(truth, call(5, "bob", defect=defect)) == [Harm.WRONG_TO_OTHERS]
    assert broken(truth, call(7, defect=defect)) == [Harm.WRONG_TO_OTHERS]


def test_a_node_with_wrong_data_excuses_no_other_violation(truth: Truth) -> None:
    truth.faults.append(NodeFault("fast", "log gap", Condition.SUSPECT, 0))
    truth.record_wrong_response("fast", "2", 5)
    truth.writes["transfer"] = ("fast", 4)
    assert broken(truth, head(4, "3"), head(5, "2")) == [Guarantee.MONOTONIC]
    assert broken(truth, head(4, "3"), call(5, "bob", missing="3")) == [Guarantee.SHARED]
    assert broken(truth, call(5, missing_write="transfer")) == [Guarantee.READ_YOUR_WRITES]


def test_a_node_that_was_found_to_be_behind_serves_nothing_until_it_moves(truth: Truth) -> None:
    truth.faults.append(NodeFault("slow", "stalled", Condition.UNAVAILABLE, 1, 30))
    truth.move_node("slow", 3, 20)
    ejections = [Ejection("slow", 4, "2 blocks behind", for_wrong_data=False, for_lag=True)]
    for operation in (head(6, "1"), call(6, via="slow miss")):
        assert guarantees(check_judged([operation], ejections, truth)) == [Guarantee.JUDGED]
    allowed = [head(4.5, "1"), head(6, "3"), call(6, via="slow", error="no-node"), call(21, via="slow")]
    assert list(check_judged(allowed, ejections, truth)) == []


def test_a_node_that_was_found_to_be_wrong_serves_nothing_until_it_is_right(truth: Truth) -> None:
    truth.faults.append(NodeFault("slow", "wrong state", Condition.WRONG, 1, 9))
    truth.record_wrong_response("slow", "1", 6.05)
    ejections = [Ejection("slow", 4, "wrong state", for_wrong_data=True)]
    wrong = call(6, defect=Defect(Guarantee.VALID, "a false balance", "1"))
    assert guarantees(check_judged([wrong], ejections, truth)) == [Guarantee.JUDGED]
    assert list(check_judged([head(6, "3"), call(10, via="slow")], ejections, truth)) == []
