"""Requests with several attempts in the access log."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest

from nodegate.model.call_stats import RetryReason
from nodegate.views.attempts import REASONS
from nodegate.views.why import explain, main_line
from support.dataplane.access_lines import line

FAILED: dict[str, Any] = {"node": "a", "verdict": "failed", "status": 502, "termination": "SH"}


def test_every_reason_has_a_description() -> None:
    assert set(REASONS) == set(RetryReason)


def test_each_attempt_is_listed_without_the_advice_to_look_for_failing_nodes() -> None:
    found = explain(line(tried="a=behind junk b=novel", retries="+2"))
    assert [each.text for each in found.attempts] == [
        "a did not have the item yet (behind)",
        "b was tried (novel)",
        "served by n1 with status 200",
    ]
    assert found.advice == ()
    assert explain(line(tried="-")).attempts == ()


@pytest.mark.parametrize("verdict", ["served", "failed"])
def test_the_last_attempt_is_explained_in_any_order_of_the_lines(verdict: str) -> None:
    second = line(1, node="c", tried="a=failed b=behind", retries="+1", termination="SD")
    last = line(1, tried="a=failed b=behind c=broken", verdict=verdict)
    for lines in permutations([line(0, **FAILED), second, last]):
        assert main_line(lines) == (last, ())


def test_a_repetition_that_met_a_dead_node_still_supersedes_the_failure() -> None:
    last = line(1, tried="a=failed", retries="+1")
    assert main_line((last, line(0, **FAILED))) == (last, ())


@pytest.mark.parametrize(
    "difference",
    [
        {"method": "other"},
        {"id": "other"},
        {"tried": "b=failed"},
        {"tried": "a=behind"},
        {"second": 60},
        {"second": -1},
    ],
)
def test_another_calls_retry_hides_no_failure(difference: dict[str, Any]) -> None:
    failed = line(0, **FAILED)
    retried = line(**{"second": 1, "tried": "a=failed", **difference})
    assert main_line((retried, failed)) == (failed, (retried,))


def test_a_repetition_supersedes_only_one_call_of_a_batch() -> None:
    lines = line(3, tried="a=failed"), line(2, node="a"), line(1, **FAILED), line(0, **FAILED)
    main, others = main_line(lines)
    assert main is lines[-1]
    assert explain(main, others=others).batch == (
        "getNodeInfo: served by a with status 200",
        "getNodeInfo: served by n1 with status 200, after a (failed)",
    )


def test_haproxys_own_retry_supersedes_no_line() -> None:
    lines = line(1, tried="a=behind", retries="+1"), line(0, node="a")
    assert main_line(lines) == (lines[0], lines[1:])


@pytest.mark.parametrize(("reason", "node"), [("internal", "b"), ("behind", "b"), ("older", "a")])
def test_an_attempt_that_lists_itself_is_superseded(reason: str, node: str) -> None:
    first = line(0, node="a", tried=f"a={reason}")
    last = line(1, node=node, tried=f"a={reason}")
    assert main_line((last, first)) == (last, ())
    assert main_line((first,)) == (first, ())


def test_a_rejected_last_attempt_is_listed_once() -> None:
    found = explain(line(node="b", tried="a=internal b=internal"))
    assert [each.node for each in found.attempts] == ["a", "b"]
