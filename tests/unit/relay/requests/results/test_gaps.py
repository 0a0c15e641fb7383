"""The gaps in a real IOTA Rebased node's results, as the shipped policy finds them; and how a transaction's are filled."""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from contract.rebased_networks import ARCHIVE, RECORDING
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights, Retention
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.holdings import Claim, Holdings
from nodegate.model.node_errors import Classification
from nodegate.policy.compiler.program import result_rules
from nodegate.relay.requests.results import transactions
from nodegate.relay.requests.results.doubts import KEEP_SECONDS, Doubts
from nodegate.relay.requests.results.gaps import FAILURE, Gaps, Query, ResponseKind

POLICY = load_policy("rebased").policy
METHODS = POLICY.methods
HEIGHTS = Heights(head=10_000, blocks=Retention(old=8000), receipts=Retention(old=9000))
BEST = Holdings(indexes=0, blocks=0, objects=0, state=0)
UNEQUAL = {"own": Holdings(state=0), "archive": BEST, "volunteer": replace(BEST, claim=Claim.CONFIRMED)}
EQUAL: dict[str, Holdings] = {}


def query(method: str, params: Any, pool: dict[str, Holdings] = UNEQUAL) -> Query:
    return Query(method, result_rules(POLICY, METHODS[method]), params, HEIGHTS, pool)


def response(result: Any) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": 1, "result": result}).encode()


def gaps(
    method: str, params: Any, result: Any, pool: dict[str, Holdings] = UNEQUAL, node: str = "own"
) -> Gaps:
    return query(method, params, pool).gaps(
        node, 200, response(result), Classification(outcome=CallOutcome.OK)
    )


def test_no_recorded_result_counts_that_differs_from_the_archive_nodes() -> None:
    results: dict[str, dict[str, Any]] = defaultdict(dict)
    for exchange in json.loads(RECORDING.read_text())["exchanges"]:
        node, _, request = exchange["request"]
        if '"result"' in exchange["response"][1]:
            results[request][node] = json.loads(exchange["response"][1])["result"]
    differing = [
        (json.loads(request), result)
        for request, by_node in results.items()
        for result in by_node.values()
        if result != by_node.get(ARCHIVE, result)
    ]
    assert len(differing) >= 8
    for call, result in differing:
        assert not gaps(call["method"], call["params"], result).node_has_data, call


@pytest.mark.parametrize("pool", [EQUAL, UNEQUAL])
def test_a_bare_digest_is_a_gap_only_if_the_query_has_asked_for_more(pool: dict[str, Holdings]) -> None:
    page = {"data": [{"digest": "a"}, {"digest": "b", "events": []}], "hasNextPage": True}
    for options, missing in ((None, 0), ({"showEvents": False}, 0), ({"showEvents": True}, 2)):
        for params in ([{"options": options}, "a", 2, False], {"query": {"options": options}, "cursor": "a"}):
            assert gaps("iotax_queryTransactionBlocks", params, page, pool).pruned == missing


FIELDS = {
    "showInput": "transaction",
    "showRawInput": "rawTransaction",
    "showEffects": "effects",
    "showRawEffects": "rawEffects",
    "showEvents": "events",
    "showObjectChanges": "objectChanges",
    "showBalanceChanges": "balanceChanges",
}


@pytest.mark.parametrize("said", [{}, {"errors": ["any wording"]}])
@pytest.mark.parametrize(("option", "field"), FIELDS.items())
def test_a_requested_field_that_is_absent_is_a_gap_whatever_the_node_says(
    option: str, field: str, said: dict[str, Any]
) -> None:
    def reasons(item: dict[str, Any], options: dict[str, bool]) -> set[RetryReason | None]:
        page = {"data": [item], "hasNextPage": True}
        calls = (
            ("iota_getTransactionBlock", ["a", options], item),
            ("iota_getTransactionBlock", {"digest": "a", "options": options}, item),
            ("iota_multiGetTransactionBlocks", [["a"], options], [item]),
            ("iotax_queryTransactionBlocks", [{"options": options}, "b", 1, True], page),
        )
        return {gaps(*call).reason for call in calls}

    whole = {"digest": "a", "checkpoint": "7", **dict.fromkeys(FIELDS.values(), ()), **said}
    without = {name: value for name, value in whole.items() if name != field}
    everything = dict.fromkeys(FIELDS, True)
    assert reasons(without, everything) == reasons(without, {option: True}) == {RetryReason.PRUNED}
    assert reasons(whole, everything) == reasons(without, everything | {option: False}) == {None}


@pytest.mark.parametrize("pool", [EQUAL, UNEQUAL])
@pytest.mark.parametrize(
    "unknown", [{"digest": "b"}, {"digest": "b", "errors": ["?"]}, {"errors": ["?"], "digest": "b"}]
)
def test_a_listed_transaction_without_data_is_unknown(unknown: Any, pool: dict[str, Holdings]) -> None:
    new = {"digest": "a", "effects": {}}  # executed, but not in a checkpoint yet
    found = gaps("iota_multiGetTransactionBlocks", [["a", "b"], {"showEffects": True}], [new, unknown], pool)
    assert (found.unfound, found.pruned) == ((b'"b"',), 0)


def test_an_object_needs_its_display_unless_it_is_deleted() -> None:
    def reason(entry: Any) -> RetryReason | None:
        return gaps("iota_multiGetObjects", [["0x1"], {"showDisplay": True}], [entry]).reason

    assert reason({"data": {"objectId": "0x1"}, "error": {"code": "renamed"}}) is RetryReason.PRUNED
    assert reason({"data": {"objectId": "0x1", "display": {"data": {"name": "a"}, "error": None}}}) is None
    assert reason({"error": {"code": "deleted", "object_id": "0x1"}}) is None


def test_the_events_of_a_transaction_need_their_time() -> None:
    def reason(event: Any) -> RetryReason | None:
        page = {"data": [event], "hasNextPage": False}
        return gaps("iotax_queryEvents", [{"Transaction": "a"}, None, 5, False], page).reason

    assert reason({"sender": "0x1"}) is RetryReason.PRUNED
    assert reason({"sender": "0x1", "timestampMs": "1799509272140"}) is None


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
    cursors = {
        None: True,
        "1": True,
        "8999": True,
        "+5": True,
        "9" * 5000: True,
        "9000": False,
        "10000": False,
    }
    assert {
        cursor: query("iota_getCheckpoints", [cursor, 5, False]).begins_early for cursor in cursors
    } == cursors


@pytest.mark.parametrize("heights", [Heights(), Heights(head=10_000)])
def test_no_past_checkpoint_is_safe_while_the_nodes_starts_are_unknown(heights: Heights) -> None:
    assert query("iota_getCheckpoints", ["9000", 5, False])._replace(heights=heights).begins_early


@pytest.mark.parametrize(("cursor", "counts"), [(9500, False), (9980, True), (10_003, True)])
def test_a_last_page_of_checkpoints_must_end_near_the_head(cursor: int, counts: bool) -> None:
    page = {"data": [{"sequenceNumber": str(cursor + each)} for each in range(1, 5)], "hasNextPage": False}
    assert gaps("iota_getCheckpoints", [str(cursor), 20, False], page).node_has_data is counts


@pytest.mark.parametrize(("is_descending", "counts"), [(True, True), (False, False)])
def test_only_a_pages_newest_transactions_may_lack_their_checkpoint(
    is_descending: bool, counts: bool
) -> None:
    page = {
        "data": [{"digest": "a", "effects": {}}, {"digest": "b", "effects": {}, "checkpoint": "9"}],
        "hasNextPage": True,
    }
    params = [{"options": {"showEffects": True}}, "c", 2, is_descending]
    assert gaps("iotax_queryTransactionBlocks", params, page).node_has_data is counts


@pytest.mark.parametrize(("archive_lacks", "is_settled"), [("a", True), ("b", False)])
def test_a_list_is_settled_unless_the_archive_node_lacks_what_another_has(
    archive_lacks: str, is_settled: bool
) -> None:
    call = ("iota_multiGetTransactionBlocks", [["a", "b"]])

    def without(lacking: str) -> list[dict[str, str]]:
        return [{"digest": each} | ({} if each == lacking else {"checkpoint": "9"}) for each in "ab"]

    responses = [gaps(*call, without("a")), gaps(*call, without(archive_lacks), node="archive")]
    assert query(*call).is_settled(responses) is is_settled


@pytest.mark.parametrize(
    ("fields", "is_unproven"), [({"checkpoint": "5"}, False), ({"checkpoint": "9990"}, True), ({}, True)]
)
def test_a_volunteer_cannot_add_a_transaction_that_the_clients_node_would_have(
    fields: dict[str, str], is_unproven: bool
) -> None:
    lookup, found = query("iota_getTransactionBlock", ["a"]), response({"digest": "a", **fields})
    assert lookup.is_unproven(Gaps(ResponseKind.NOT_FOUND), "volunteer", found) is is_unproven
    assert not lookup.is_unproven(Gaps(ResponseKind.NOT_FOUND), "archive", found)


@pytest.mark.parametrize(
    ("kind", "display", "counts", "calls"),
    [
        ("0x2::coin::Coin<0x9::a::A>", None, True, 0),
        ("0x9::a::Cap", None, True, 2),
        ("0x9::a::Art", {"name": "x"}, False, 3),
    ],
)
async def test_a_type_without_a_display_is_remembered_for_an_hour(
    kind: str, display: Any, counts: bool, calls: int
) -> None:
    def item(data: Any, **fields: str) -> Any:
        return {"data": {"objectId": "0x1", "display": {"data": data, "error": None}, **fields}}

    node = AsyncMock(return_value=response(item(None, type=kind)))
    archive = AsyncMock(return_value=response(item(display, type=kind)))
    call = ("iota_getObject", ["0x1", {"showDisplay": True}])
    clock = Mock()
    doubts = Doubts(clock)
    for clock.return_value in (0, KEEP_SECONDS - 1, KEEP_SECONDS):
        cleared = await doubts.cleared(
            query(*call), gaps(*call, item(None)), response(item(None)), node, archive
        )
        assert cleared.node_has_data is counts
    assert archive.await_count == calls
    assert json.loads(node.await_args.args[0])["params"][1]["showType"]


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
    assert gaps(*call[:2], pruned).reason is RetryReason.PRUNED


def test_a_response_is_replaced_only_by_a_more_complete_one() -> None:
    two, one, not_found = Gaps(pruned=2), Gaps(pruned=1), Gaps(ResponseKind.NOT_FOUND)
    assert [each.improves_on(two) for each in (one, two, not_found, FAILURE)] == [True, False, False, False]
    assert two.improves_on(not_found)
    assert two.improves_on(Gaps(is_in_doubt=True, node_has_data=False))
    assert not not_found.improves_on(Gaps(is_in_doubt=True, node_has_data=False))


async def filled(result: Any, *responses: Any) -> tuple[Any, list[Any]]:
    calls: list[Any] = []

    async def fetch(body: bytes) -> bytes | None:
        calls.append(json.loads(body)["params"])
        response = responses[min(len(calls), len(responses)) - 1]
        return response and json.dumps(response).encode()

    rule = result_rules(POLICY, METHODS["iota_executeTransactionBlock"]).fill
    params = ["AA==", [], {"showEffects": True, "showBalanceChanges": True, "showObjectChanges": True}]
    text = await transactions.with_missing_fields(
        rule, params, json.dumps({"id": 7, "result": result}).encode(), fetch
    )
    return text and json.loads(text), calls


async def test_only_the_missing_fields_are_fetched_once_a_node_has_the_transaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transactions, "POLL_INTERVAL", 0.001)
    monkeypatch.setattr(transactions, "FILL_TIMEOUT", 0.5)
    partial = {"digest": "d", "objectChanges": []}
    found = {"result": {"digest": "d", "checkpoint": "5", "balanceChanges": [1]}}
    response, calls = await filled(partial, {"error": {}}, found)
    assert response == {"id": 7, "result": partial | {"balanceChanges": [1]}}
    assert calls == [["d", {"showBalanceChanges": True}]] * 2
    assert await filled(partial | {"balanceChanges": []}) == (None, [])
    for final in (None, {"result": {"errors": []}}, {"error": {}}):
        assert (await filled(partial, final))[0] is None
