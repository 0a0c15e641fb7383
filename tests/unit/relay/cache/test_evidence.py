"""When two nodes' results are the same, and what proves logs and blocks."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.kinds.differences import differences_of
from nodegate.relay.cache.evidence import (
    Query,
    confirms_complete,
    contradicts,
    is_same,
    transaction_count,
    widened,
)
from nodegate.relay.cache.logs import Span

EVM = differences_of("evm", "1")
QUERY = Query(method="eth_call")
LOG = {"transactionHash": "0xaa", "address": "0xab", "topics": ["0x01"], "data": "0x"}
RECEIPT = {"transactionHash": "0xaa", "status": "0x1", "to": None, "logs": [LOG]}


def encoded(value: Any) -> bytes:
    return json.dumps(value).encode()


@pytest.mark.parametrize(
    ("first", "second", "same"),
    [
        (RECEIPT, dict(reversed(RECEIPT.items())), True),
        (RECEIPT, {**RECEIPT, "logs": [{**LOG, "blockTimestamp": "0x5", "address": "0xAB"}]}, True),
        (RECEIPT, {name: value for name, value in RECEIPT.items() if name != "to"}, True),
        ({"hash": "0x1", "size": "0x200"}, {"hash": "0x1", "size": "0x203"}, True),
        (RECEIPT, {**RECEIPT, "status": None, "root": "0x07"}, True),
        (RECEIPT, {**RECEIPT, "status": None}, False),
        (RECEIPT, {**RECEIPT, "logs": []}, False),
        (RECEIPT, {**RECEIPT, "logs": None}, False),
        (RECEIPT, {**RECEIPT, "status": "0x0"}, False),
        ({**RECEIPT, "l1Fee": "0x1"}, {**RECEIPT, "l1Fee": "0x2"}, False),
        ({"type": "CALL", "calls": [{}]}, {"type": "CALL"}, False),  # any field of a trace counts
        ({"digest": "Ab"}, {"digest": "ab"}, False),  # base58
        ([LOG], [LOG, LOG], False),
    ],
)
def test_only_differences_in_meaning_count(first: Any, second: Any, same: bool) -> None:
    assert is_same(QUERY, encoded(first), encoded(second), EVM) == same
    assert is_same(QUERY, encoded(second), encoded(first), EVM) == same


def test_cosmos_nodes_differ_in_events_but_not_in_a_transactions_code() -> None:
    def results(code: int = 0, value: str = "5", *, index: bool = True) -> bytes:
        events = [{"type": "transfer", "attributes": [{"key": "amount", "value": value, "index": index}]}]
        return encoded({"height": "7", "txs_results": [{"code": code, "events": events}]})

    known = differences_of("cometbft")
    assert is_same(QUERY, results(), results(index=False), known)
    assert not is_same(QUERY, results(), results(value="6"), known)
    assert not contradicts(QUERY, results(), results(value="6"), known)
    assert contradicts(QUERY, results(), results(code=1), known)


@given(st.binary(), st.binary())
def test_arbitrary_results_raise_nothing(first: bytes, second: bytes) -> None:
    is_same(QUERY, first, second, EVM)
    contradicts(QUERY, first, second, EVM)
    confirms_complete(QUERY, Span(1, 2), first, second, EVM)
    transaction_count(first)


@given(st.lists(st.integers(0, 40), min_size=1), st.integers(0, 40), st.integers(0, 40), st.integers(1, 30))
def test_a_wider_range_never_confirms_truncated_logs(
    heights: list[int], one: int, other: int, limit: int
) -> None:
    chain = [{"blockNumber": hex(height), "logIndex": index} for index, height in enumerate(sorted(heights))]
    span = Span(*sorted((one, other)))

    def logs_in(blocks: Span) -> list[dict[str, Any]]:
        return [log for log in chain if blocks.first <= int(log["blockNumber"], 16) <= blocks.last]

    result = logs_in(span)[:limit]
    wider = logs_in(widened(span, len(result) or 1, Span(0, 40)))[:limit]
    is_confirmed = confirms_complete(QUERY, span, encoded(result), encoded(wider), EVM)
    assert result == logs_in(span) or not is_confirmed
    assert is_confirmed or not len(result) < len(wider) < limit


@pytest.mark.parametrize(
    ("fields", "count"),
    [
        ({"transactions": ["0xa", "0xb"]}, 2),
        ({"transactions": [{"blockHash": "0x1", "transactionIndex": "0x0"}]}, 1),
        ({"transactions": [], "gasUsed": "0x0", "transactionsRoot": "0x" + "0" * 64}, 0),
        ({"transactions": [], "transactionsRoot": "0x" + "1" * 64}, None),
        ({"transactions": [], "gasUsed": "0x5208"}, None),
        ({"transactions": [{"transactionIndex": "0x1"}]}, None),
        ({"transactions": [{"blockHash": "0x2"}]}, None),
        ({}, None),
    ],
)
def test_a_blocks_body_must_fit_its_header(fields: dict[str, Any], count: int | None) -> None:
    assert transaction_count(encoded({"hash": "0x1", **fields})) == count
