"""The gaps in a real IOTA Rebased node's results, as the shipped policy finds them; and how a transaction's are filled."""

from __future__ import annotations

import json
from collections import defaultdict
from typing import Any

import pytest

from contract.rebased_networks import ARCHIVE, RECORDING, UNINDEXED
from nodegate.common.model import Heights, Retention
from nodegate.common.model.call_stats import RetryReason
from nodegate.enforcement.program import result_rules
from nodegate.nodes.kinds.policies import load_policy
from nodegate.relay.requests import fill
from nodegate.relay.requests.gaps import FAILURE, Gaps, Worth, begins_early, gaps_of_result

METHODS = load_policy("rebased").policy.methods
UNEQUAL = Heights(head=1000, blocks=Retention(old=800), receipts=Retention(old=900))
EQUAL = Heights(head=1000)


def gaps(method: str, params: Any, result: Any, heights: Heights = UNEQUAL) -> Gaps:
    text = json.dumps({"jsonrpc": "2.0", "id": 1, "result": result}).encode()
    return gaps_of_result(result_rules(METHODS[method]), params, text, heights, is_whole=True)


def test_each_recorded_result_that_differs_from_the_archive_nodes_is_retried() -> None:
    results: dict[str, dict[str, Any]] = defaultdict(dict)
    for exchange in json.loads(RECORDING.read_text())["exchanges"]:
        node, _, request = exchange["request"]
        if '"result"' in exchange["response"][1] and node != UNINDEXED:
            results[request][node] = json.loads(exchange["response"][1])["result"]
    differing = [
        (json.loads(request), result)
        for request, by_node in results.items()
        for result in by_node.values()
        if result != by_node.get(ARCHIVE, result)
    ]
    assert len(differing) >= 8
    for call, result in differing:
        assert gaps(call["method"], call["params"], result).reason is not None, call


@pytest.mark.parametrize("heights", [EQUAL, UNEQUAL])
def test_a_bare_digest_is_a_gap_only_if_the_query_has_asked_for_more(heights: Heights) -> None:
    page = {"data": [{"digest": "a"}, {"digest": "b", "events": []}], "hasNextPage": True}
    for options, missing in ((None, 0), ({"showEvents": False}, 0), ({"showEvents": True}, 2)):
        for params in ([{"options": options}, "a", 2, False], {"query": {"options": options}, "cursor": "a"}):
            assert gaps("iotax_queryTransactionBlocks", params, page, heights).missing == missing


@pytest.mark.parametrize(
    ("cursor", "is_descending", "has_next", "is_in_doubt"),
    [
        (None, False, True, True),
        ("a", False, False, False),
        (None, True, True, False),
        (None, True, False, True),
        ("a", True, False, True),
    ],
)
def test_a_list_is_in_doubt_where_it_may_touch_the_start_of_an_index(
    cursor: str | None, is_descending: bool, has_next: bool, is_in_doubt: bool
) -> None:
    call = ("iotax_queryEvents", [{}, cursor, 5, is_descending], {"data": [], "hasNextPage": has_next})
    assert gaps(*call).is_in_doubt is is_in_doubt
    assert gaps(*call, EQUAL).reason is None


def test_only_the_newer_half_of_the_checkpoints_that_all_nodes_have_is_safe() -> None:
    rules = result_rules(METHODS["iota_getCheckpoints"])
    cursors = {None: True, "1": True, "899": True, "+5": True, "9" * 5000: True, "900": False, "1000": False}
    assert {cursor: begins_early(rules, [cursor, 5, False], UNEQUAL) for cursor in cursors} == cursors
    assert not begins_early(rules, ["1", 5, False], EQUAL)


@pytest.mark.parametrize(("last", "is_in_doubt"), [(995, True), (1000, False), (1003, False)])
def test_a_last_page_of_checkpoints_must_reach_the_head(last: int, is_in_doubt: bool) -> None:
    page = {"data": [{"sequenceNumber": str(each)} for each in range(991, last + 1)], "hasNextPage": False}
    assert gaps("iota_getCheckpoints", ["990", 20, False], page).is_in_doubt is is_in_doubt


def test_an_object_without_a_display_is_in_doubt_only_where_an_index_begins_late() -> None:
    call = (
        "iota_getObject",
        ["0x1", {"showDisplay": True}],
        {"data": {"display": {"data": None, "error": None}}},
    )
    assert (gaps(*call).reason, gaps(*call, EQUAL).reason) == (RetryReason.PRUNED, None)
    pruned = {
        "data": {},
        "error": {"code": "display", "error": "Could not find the referenced transaction events"},
    }
    assert gaps(*call[:2], pruned, EQUAL).reason is RetryReason.PRUNED


def test_a_response_is_replaced_only_by_a_more_complete_one() -> None:
    two, one, not_found = Gaps(missing=2), Gaps(missing=1), Gaps(Worth.NOT_FOUND)
    assert [each.improves_on(two) for each in (one, two, not_found, FAILURE)] == [True, False, False, False]
    assert two.improves_on(not_found)
    assert two.improves_on(Gaps(is_in_doubt=True))
    assert not not_found.improves_on(Gaps(is_in_doubt=True))


async def filled(result: Any, *responses: Any) -> tuple[Any, list[Any]]:
    calls: list[Any] = []

    async def fetch(body: bytes) -> bytes | None:
        calls.append(json.loads(body)["params"])
        response = responses[min(len(calls), len(responses)) - 1]
        return response and json.dumps(response).encode()

    rule = result_rules(METHODS["iota_executeTransactionBlock"]).fill
    params = ["AA==", [], {"showEffects": True, "showBalanceChanges": True, "showObjectChanges": True}]
    text = await fill.filled(rule, params, json.dumps({"id": 7, "result": result}).encode(), fetch)
    return text and json.loads(text), calls


async def test_only_the_missing_fields_are_fetched_once_a_node_has_the_transaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fill, "POLL_INTERVAL", 0.001)
    monkeypatch.setattr(fill, "FILL_TIMEOUT", 0.5)
    partial = {"digest": "d", "objectChanges": []}
    found = {"result": {"digest": "d", "checkpoint": "5", "balanceChanges": [1]}}
    response, calls = await filled(partial, {"error": {}}, found)
    assert response == {"id": 7, "result": partial | {"balanceChanges": [1]}}
    assert calls == [["d", {"showBalanceChanges": True}]] * 2
    assert await filled(partial | {"balanceChanges": []}) == (None, [])
    for final in (None, {"result": {"errors": []}}, {"error": {}}):
        assert (await filled(partial, final))[0] is None
