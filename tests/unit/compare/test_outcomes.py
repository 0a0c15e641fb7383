"""Which outcomes count as worse than the best node's."""

import pytest

from nodegate.compare.outcomes import Outcome, Problem, Reference, as_null, judge
from nodegate.kinds.differences import differences_of

ARCHIVE = Reference("archive", "Geth")
PRUNED = Reference("pruned", "Geth", pruned=1000)
UNKNOWN = Outcome(error="error -32003: unknown", code=-32003)
PAYMENT = {"digest": "A", "checkpoint": "7", "balanceChanges": [{"owner": "0x1", "amount": "5"}]}
BARE = {"digest": "A", "checkpoint": "7", "errors": ["cannot retrieve", "nor this", "nor that"]}


def verdict(own, direct, kind="rebased", **more):
    def outcome(value):
        return value if isinstance(value, Outcome) else Outcome(result=value)

    return judge(
        outcome(own), {node: outcome(each) for node, each in direct.items()}, differences_of(kind), **more
    )


@pytest.mark.parametrize(
    ("whole", "lacking"),
    [
        (PAYMENT, BARE),
        (PAYMENT, None),
        ([PAYMENT], []),
        (True, False),
        ("0x5", "0x0"),
        ({"feerate": 0.1, "blocks": 6}, {"errors": ["Insufficient data"], "blocks": 0}),
        (
            {"status": "Found", "details": dict.fromkeys("abcdef", 1)},
            {"status": "NotFound", "details": ["0x5", 1]},
        ),
    ],
)
@pytest.mark.parametrize("holder", [ARCHIVE, PRUNED])
def test_the_fuller_result_is_the_best_whatever_the_gateway_believes_of_the_nodes(whole, lacking, holder):
    direct = {ARCHIVE: lacking, PRUNED: lacking, holder: whole}
    found = verdict(lacking, direct)
    assert (found.problem, found.best) == (Problem.WORSE, holder)
    assert verdict(whole, direct) is None


def test_a_missing_field_and_a_wrong_value_are_named():
    assert verdict(BARE, {ARCHIVE: PAYMENT}).detail == "result.balanceChanges is missing or empty"
    wrong = PAYMENT | {"checkpoint": "8"}
    assert verdict(wrong, {ARCHIVE: PAYMENT}).detail == 'result.checkpoint is "8" instead of "7"'


def test_a_pruned_nodes_page_of_newer_entries_is_not_the_best():
    direct = {ARCHIVE: [{"n": 1}, {"n": 2}], PRUNED: [{"n": 901}, {"n": 902}]}
    assert verdict(direct[ARCHIVE], direct) is None
    assert verdict(direct[PRUNED], direct).best == ARCHIVE


def test_a_nodes_other_value_is_a_finding_unless_it_is_an_estimate():
    direct = {ARCHIVE: "0x6", Reference("upgraded", "Geth"): "0x5"}
    assert verdict("0x5", direct, "evm").problem is Problem.WORSE
    assert verdict("0x5", direct, "evm", is_estimate=True) is None
    assert verdict(None, direct, "evm", is_estimate=True).problem is Problem.WORSE


def test_another_gateway_does_not_excuse_a_missing_field():
    receipt = {"transactionHash": "0x1", "status": "0x1"}
    direct = {ARCHIVE: receipt | {"effectiveGasPrice": "0x1"}, Reference("the other gateway"): receipt}
    assert verdict(receipt, direct, "evm").problem is Problem.WORSE


def test_a_volunteer_cannot_set_the_standard():
    volunteer = Reference("volunteer", is_trusted=False)
    assert verdict(None, {PRUNED: None, volunteer: PAYMENT}) is None


def test_other_software_may_leave_out_optional_fields_but_not_logs():
    receipt = {"transactionHash": "0x1", "logs": [{"data": "0x1"}], "status": "0x1"}
    direct = {ARCHIVE: receipt | {"extra": "0x1"}, Reference("reth", "reth"): receipt}
    assert verdict(receipt, direct, "evm") is None
    direct[Reference("reth", "reth")] = without_logs = receipt | {"logs": []}
    assert verdict(without_logs, direct, "evm").problem is Problem.WORSE


def test_an_error_counts_only_if_a_node_has_a_result():
    refusal = Outcome(error="error -32000: no node has it", code=-32000, rule="old-receipts")
    assert verdict(refusal, {ARCHIVE: [], PRUNED: UNKNOWN}).problem is Problem.REFUSED
    assert verdict(UNKNOWN, {ARCHIVE: PAYMENT}, varies=True).problem is Problem.FAILED
    assert verdict(refusal, {ARCHIVE: UNKNOWN}) is None
    assert verdict(Outcome(error="no response"), {ARCHIVE: UNKNOWN}).problem is Problem.FAILED


def test_any_result_will_do_for_a_method_that_varies():
    assert verdict("0x0", {ARCHIVE: "0x5"}, varies=True) is None


def test_a_transaction_is_better_than_geths_way_to_say_that_it_is_unknown():
    unknown = as_null(Outcome(result="0x"), ['"0x"'])
    assert verdict("0x02f890", {PRUNED: unknown}, "evm") is None
    assert verdict(unknown, {ARCHIVE: "0x02f890"}, "evm").problem is Problem.WORSE
