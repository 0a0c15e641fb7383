"""Cache keys, the checks of results, and log segments."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw

from nodegate.errors import Malformed
from nodegate.relay.cache import logs
from nodegate.relay.cache.calls import (
    CacheableCall,
    Finding,
    as_cacheable,
    has_distinct_ids,
    height_of,
    is_empty,
    is_final_document,
)
from nodegate.relay.cache.logs import Span
from nodegate.relay.jsonrpc import parse_batch, parse_call, result_of, unparsed_result

METHODS = {"eth_call": "1", "eth_getLogs": "0.toBlock"}
HASH = "0x" + "ab" * 32


def parsed(method: str, *params: object) -> CacheableCall | None:
    call = parse_call(json.dumps({"id": 1, "method": method, "params": params}).encode())
    return as_cacheable(call, METHODS, 10_000)


def query(first: int = 1, last: int = 2, **criteria: object) -> logs.LogQuery | None:
    call = parsed("eth_getLogs", {"fromBlock": hex(first), "toBlock": hex(last), **criteria})
    return call and logs.parse_query(call)


@pytest.mark.parametrize(
    ("argument", "block"),
    [
        ("0x2710", 10_000), ("0x2711", None), ("latest", None), ("finalized", None), (None, None), (HASH, HASH),
        ({"blockNumber": "0x1"}, 1), ({"blockHash": HASH, "requireCanonical": True}, HASH),
        ({"blockNumber": "0x1", "BLOCKNUMBER": "latest"}, None),
    ],
)  # fmt: skip
def test_only_a_fixed_final_block_or_a_hash_is_cacheable(argument: object, block: object) -> None:
    call = parsed("eth_call", {}, argument)
    assert (call and call.block) == block
    assert parsed("eth_other", {}, argument) is None


def test_fractions_keep_their_spelling_in_keys_and_in_rewritten_calls() -> None:
    texts = [
        b'{"jsonrpc":"2.0","id":1.50,"method":"eth_call","params":[%b,"0x1"]}' % each
        for each in (b"100", b"1e2", b"100.0", b"100.00")
    ]
    calls = [parse_call(text) for text in texts]
    assert [call.with_params(call.params).text for call in calls] == texts
    assert len({as_cacheable(call, METHODS, 1).key for call in calls}) == len(texts)


@pytest.mark.parametrize(
    ("ids", "expected"),
    [
        (b'1,"1",-1,"a"', True),
        (b"1,1", False),
        (b"1,1.0", False),
        (b"0,-0", False),
        (rb'"a","\u0061"', False),
    ],
)
def test_ids_that_a_node_could_confuse_are_not_distinct(ids: bytes, expected: bool) -> None:
    body = b"[%b]" % b",".join(b'{"id":%b,"method":"m"}' % each for each in ids.split(b","))
    assert has_distinct_ids(parse_batch(body)) is expected


def test_keys_ignore_only_the_order_of_fields_and_the_case_of_hexadecimal_digits() -> None:
    def key(call: object) -> str:
        return parsed("eth_call", call, "0x1").key

    assert key({"to": "0xAb", "data": "0x1"}) == key({"data": "0x1", "to": "0xab"})
    others = [
        {"to": "0xab"},
        {"To": "0xab"},
        {"to": "Ab"},
        {"to": "ab"},
        {"to": '"0xAB'},
        {"to": '"0xab'},
        {"to": ["0xab"]},
    ]
    assert len({key(each) for each in others}) == len(others)


def test_the_keys_of_a_backfill_sort_by_block() -> None:
    calls = [parsed("eth_call", {"to": to}, hex(block)) for block in range(250, 260) for to in "abc"]
    by_key = sorted(calls, key=lambda call: call.key)
    assert [call.block for call in by_key] == [call.block for call in calls]


def test_the_case_of_a_block_hash_does_not_change_the_key() -> None:
    assert parsed("eth_call", {}, HASH).key == parsed("eth_call", {}, "0x" + HASH[2:].upper()).key


@given(
    st.binary(max_size=60)
    | st.recursive(st.none() | st.integers() | st.text(), st.lists).map(json.dumps).map(str.encode)
)
def test_arbitrary_input_raises_nothing(text: bytes) -> None:
    with suppress(Malformed):
        call = parse_call(b'{"id":1,"method":"eth_getLogs","params":%b}' % text)
        assert as_cacheable(call, METHODS, 10) is None
    if (result := result_of(b'{"id":1,"result":%b}' % text, "1")) is not None:
        assert height_of(result, HASH) in set(Finding)


@pytest.mark.parametrize(
    "response",
    [
        b'{"id":1,"result":null}', b'{"id":2,"result":"0x1"}', b'{"id":1,"result":"0x1","error":{"code":1}}', b'{"id":1}',
        b'{"id":1,"result":[{"a":1}', b'{"id":1,"result":[{"a":]}', b"<html>", b"",
    ],
)  # fmt: skip
def test_a_failed_foreign_or_broken_response_has_no_result(response: bytes) -> None:
    assert result_of(response, "1") is None


@pytest.mark.parametrize(
    ("response", "is_known"),
    [
        (b'{"jsonrpc":"2.0","id":1,"result":12}', True),
        (b'{"jsonrpc":"2.0","id":1,"result":12}\n', True),
        (b'{"jsonrpc":"2.0","id":1,"result":123}', False),
        (b'{"jsonrpc":"2.0","id":2,"result":12}', False),
        (b'{"jsonrpc":"2.0","id":1,"result":12,"error":{"code":1}}', False),
        (b'{"jsonrpc":"2.0","id":1,"result":12,"result":13}', False),
        (b'{"jsonrpc":"2.0","id":1,"data":{"result":12},"result":13}', False),
        (b'{"jsonrpc":"2.0","id":1,"result":12', False),
        (b"12", False),
    ],
)
def test_an_expected_result_is_recognised_only_as_the_calls_own(response: bytes, is_known: bool) -> None:
    assert (unparsed_result(response, "1") == Raw(b"12")) is is_known


def test_empty_results() -> None:
    assert all(is_empty(Raw(text)) for text in (b"[]", b"[ \n]", b"{}", b'"0x"', b'""', b"false"))
    assert not any(is_empty(Raw(text)) for text in (b'"0x0"', b"[{}]", b"0"))


@pytest.mark.parametrize(
    ("result", "block", "height"),
    [
        ({"number": "0x5", "hash": HASH}, 5, 5),
        ({"number": "0x5", "hash": HASH}, 6, Finding.UNUSABLE),
        ({"number": "0x5", "hash": HASH}, HASH.upper().replace("X", "x"), 5),
        ({"number": "0x5", "hash": "0x1"}, HASH, Finding.UNUSABLE),
        ({"blockNumber": None, "hash": HASH}, HASH, Finding.NO_HEIGHT),  # a pending transaction
        ([{"blockNumber": "0x5"}, {"blockNumber": "0x6"}], 5, Finding.UNUSABLE),
        ([{"blockNumber": "0x5", "removed": True}], 5, Finding.UNUSABLE),
        ([{"result": {}}, {"error": "execution timeout"}], 5, Finding.UNUSABLE),
        ([{"result": {}, "error": None}], 5, 5),
        ([{"blockNumber": 5, "transactionHash": HASH, "action": {}, "error": "Reverted"}], HASH, 5),
        ({"type": "CALL", "error": "execution reverted"}, HASH, Finding.NO_HEIGHT),
        ("0x1", 5, 5),
        (True, 5, 5),
    ],
)
def test_a_result_must_be_about_the_requested_block(result: Any, block: int | str, height: object) -> None:
    assert height_of(Raw(json.dumps(result).encode()), block) == height


@pytest.mark.parametrize(
    ("document", "by_slot", "by_root"),
    [
        ({"data": {"a": 1}, "finalized": True}, True, True),
        ({"data": {"a": 1}}, True, False),
        ({"data": {"a": 1}, "finalized": False}, False, False),
        ({"data": {"a": 1}, "finalized": True, "execution_optimistic": True}, False, False),
        ({"data": [], "finalized": True}, False, False),
    ],
)
def test_a_beacon_document_must_be_finalized_and_verified(
    document: Any, by_slot: bool, by_root: bool
) -> None:
    body = json.dumps(document).encode()
    assert [is_final_document(body, "application/json", block) for block in (5, HASH)] == [by_slot, by_root]


def test_equivalent_filters_share_their_segments_and_others_do_not() -> None:
    def series(**criteria: object) -> str:
        found = query(**criteria)
        assert found is not None
        return found.series

    assert series(address="0xA", topics=[["0x2", "0x1"]]) == series(address=["0xa"], topics=[["0x1", "0x2"]])
    assert series() == series(address=None, topics=[])
    filters = [
        {},
        {"topics": [None]},
        {"topics": ["0xa"]},
        {"address": "0xa"},
        {"topics": [None, "0xa"]},
        {"topics": ["0xa", None]},
    ]
    assert len({series(**each) for each in filters}) == len(filters)
    assert [query(TOBLOCK="latest"), query(3, 2), query(fromBlock="earliest"), query(blockHash=HASH)] == [
        None
    ] * 4


@pytest.mark.parametrize("heights", [["0x3", "0x2"], ["0x9"], ["0x0"], [None]])
def test_logs_out_of_range_or_order_are_not_stored(heights: list[str | None]) -> None:
    assert (
        logs.segments_of(json.dumps([{"blockNumber": each} for each in heights]).encode(), Span(1, 5)) is None
    )


SPANS = st.tuples(st.integers(0, 1600), st.integers(0, 1600)).map(lambda ends: Span(*sorted(ends)))


@given(st.lists(st.integers(0, 1600), max_size=40).map(sorted), st.lists(SPANS, max_size=6), SPANS)
def test_segments_and_gaps_add_up_to_the_nodes_logs(
    heights: list[int], earlier: list[Span], wanted: Span
) -> None:
    def from_node(span: Span) -> list[dict[str, Any]]:
        found = [(index, height) for index, height in enumerate(heights) if span.first <= height <= span.last]
        return [{"blockNumber": hex(height), "data": f"\n],{index}"} for index, height in found]

    asked = query(*wanted)
    assert asked is not None
    stored = {
        asked.key(span): value
        for each in earlier
        for span, value in logs.segments_of(json.dumps(from_node(each), indent=1).encode(), each) or ()
    }
    low, high = asked.key_range
    combined = []
    fetched = set()
    for span, segment in logs.plan(asked, (key for key in stored if low <= key < high)):
        if segment is None:
            combined += from_node(span)
            fetched |= {*range(span.first, span.last + 1)}
        else:
            combined += json.loads(b"[%b]" % logs.logs_in(memoryview(stored[asked.key(segment)]), span))
    assert combined == from_node(wanted)
    known = {height for span in earlier for height in range(span.first, span.last + 1)}
    assert fetched == {*range(wanted.first, wanted.last + 1)} - known
