"""Findings name a likely cause, and a rule that there is."""

from __future__ import annotations

import pytest

from nodegate.host.capture import causes
from nodegate.host.capture.causes import APPROVE, LOCKED, findings_of
from nodegate.host.capture.tally import UnansweredGroup
from nodegate.kinds.policies import default_document
from nodegate.lab.iri.node import SERIALISED
from nodegate.policy.limits import GATEWAY_RULES
from nodegate.policy.reasons import RULES


def silence(
    command: str, *, reference: bool = False, count: int = 17, shortest: float = 61.0
) -> UnansweredGroup:
    return UnansweredGroup(
        command=command, reference=reference, count=count, shortest=shortest, longest=shortest * 2
    )


def test_the_stall_of_2018_is_named_with_the_rule_that_refuses_it() -> None:
    (finding,) = findings_of([silence("getTransactionsToApprove", reference=True)])
    assert finding.text.startswith(
        "17 getTransactionsToApprove with a reference unanswered for > 61 s: the old-reference stall; "
    )
    assert "see policy rule body-pattern (body.denied of policy iri)" in finding.text


@pytest.mark.parametrize(
    ("silences", "names"),
    [
        ([silence("getTransactionsToApprove")], ["tip-selection"]),
        ([silence("attachToTangle")], ["proof-of-work"]),
        ([silence("getTrytes")], ["unanswered"]),
        (
            [
                silence("getTrytes", count=90),
                silence("getTransactionsToApprove", reference=True),
                silence("eth_call"),
            ],
            ["old-reference-stall", "behind-the-stall", "unanswered"],
        ),
        ([], []),
    ],
)
def test_the_first_matching_cause_is_reported_and_the_stall_is_listed_first(
    silences: list[UnansweredGroup], names: list[str]
) -> None:
    assert [finding.cause for finding in findings_of(silences)] == names


def test_every_rule_and_key_that_is_named_is_in_the_default_policy() -> None:
    for cause in (causes.STALL, causes.BEHIND, causes.TIP_SELECTION, causes.PROOF_OF_WORK):
        assert cause.rule in RULES or cause.rule in GATEWAY_RULES
        place: object = default_document("iri").data
        for part in cause.key.split("."):
            assert isinstance(place, dict)
            place = place[part]
        assert place


def test_the_commands_blocked_by_the_stall_are_those_that_share_its_lock() -> None:
    assert LOCKED | {APPROVE} == SERIALISED


@pytest.mark.parametrize(
    ("kind", "command", "cause", "key"),
    [
        ("evm", "eth_getLogs", "heavy-method", "methods.eth_getLogs.concurrency"),
        ("evm", "eth_sendTransaction", "closed-method", "methods.eth_sendTransaction.deny"),
        ("evm", "eth_blockNumber", "unanswered", ""),
        ("evm", "GET /", "unanswered", ""),
        ("evm", "(others)", "unanswered", ""),
        ("hornet", "GET /api/indexer/v1/outputs/basic", "heavy-method", "classes.heavy.concurrency"),
        ("hornet", "POST /api/core/v2/control/database/prune", "closed-method", "methods.control.deny"),
        ("rebased", "iotax_queryEvents", "heavy-method", "classes.heavy.concurrency"),
        ("iri", "findTransactions", "heavy-method", "classes.heavy.concurrency"),
    ],
)
def test_a_methods_cause_comes_from_the_policy_of_the_nodes_kind(
    kind: str, command: str, cause: str, key: str
) -> None:
    seen = {
        "evm": ["eth_blockNumber", "eth_call"],
        "hornet": ["GET /api/core/v2/info", "GET /api/core/v2/blocks/{id}"],
        "rebased": ["iota_getObject"],
        "iri": ["getNodeInfo"],
    }
    (finding,) = findings_of([silence(command)], [command, *seen[kind]])
    assert (finding.cause, finding.key) == (cause, key)
    assert not key or f"{key} of policy {kind}" in finding.text


@pytest.mark.parametrize(
    ("command", "closed", "seconds", "cause"),
    [
        ("getNodeInfo", 2, 0.4, "node-closed"),
        ("getNodeInfo", 2, 60.0, "node-closed"),
        ("getNodeInfo", 1, 0.4, "unanswered"),
        ("attachToTangle", 2, 0.4, "node-closed"),
        ("attachToTangle", 2, 60.0, "proof-of-work"),
    ],
)
def test_a_killed_node_is_not_taken_for_a_hung_one(command, closed, seconds, cause) -> None:
    group = UnansweredGroup(
        command=command, reference=False, count=2, closed_by_node=closed, shortest=seconds, longest=seconds
    )
    assert [finding.cause for finding in findings_of([group])] == [cause]
