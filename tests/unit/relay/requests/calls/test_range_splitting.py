"""Errors of nodes and providers that refuse a range of blocks, and how such a range is split."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import Malformed
from nodegate.model.node_errors import ErrorClass
from nodegate.relay.jsonrpc import Call, items_of
from nodegate.relay.requests.calls.range_splitting import (
    Range,
    block_limit,
)
from nodegate.relay.requests.messages.log_range import parse_range, with_range
from support.dataplane.error_tables import error_response, evm_guard


@pytest.mark.parametrize(
    ("message", "blocks"),
    [
        ("exceed maximum block range: 5000", 5000),
        ("Requested range exceeds maximum RPC range limit", 0),
        ("query exceeds max block range 100000", 100_000),
        ("query exceeds max results 20000, retry with the range 100-200", 101),
        ("query returned more than 10000 results. Try with this block range [0x10, 0x1f].", 16),
        ("Log response size exceeded. You can make eth_getLogs requests with up to a 2K block range", 2000),
        ("Under the Free tier plan, you can make eth_getLogs requests with up to a 10 block range.", 10),
        ("eth_getLogs is limited to a 10,000 range", 10_000),
        ("requested too many blocks from 1 to 9000, maximum is set to 2048", 2048),
        ("block range too large: eth_getLogs is limited to 500 blocks", 500),
        ("range 39999 exceeds limit of 10000", 10_000),
        ("ranges over 10000 blocks are not supported on free plan", 10_000),
        ("backend response too large", 0),
        ("Block range limit exceeded.", 0),
        ("invalid block range params", None),
        ("block range extends beyond current head block", None),
        ("too many requests", None),
        ("header not found", None),
        (None, None),
    ],
)
def test_a_refused_range_is_distinguished_from_other_errors(message: str | None, blocks: int | None) -> None:
    assert block_limit(evm_guard().classify(200, error_response(-32000, message))) == blocks


@pytest.mark.parametrize(
    ("message", "holds"),
    [
        ("exceed maximum block range: 5000", True),
        ("eth_getLogs is limited to a 10,000 range", True),
        ("query exceeds max results 20000, retry with the range 100-200", False),
        ("Range too large. Try with this block range [0x10, 0x1f].", False),
        ("Log response size exceeded. You can make eth_getLogs requests with up to a 2K block range", False),
    ],
)
def test_a_limit_that_depends_on_the_filter_is_recognised(message: str, holds: bool) -> None:
    error = evm_guard().classify(200, error_response(-32000, message))
    assert (error.error_class is ErrorClass.RANGE_LIMIT) is holds


@given(first=st.integers(0, 10_000), length=st.integers(1, 3000), blocks=st.integers(1, 3000))
def test_the_parts_of_a_range_have_each_block_once(first: int, length: int, blocks: int) -> None:
    whole = Range(first=first, last=first + length - 1, end="latest")
    parts = list(whole.parts(blocks))
    assert [block for part in parts for block in range(part.first, part.last + 1)] == list(
        range(first, first + length)
    )
    assert max(map(len, parts)) <= blocks
    assert [part.end for part in parts] == [*(hex(part.last) for part in parts[:-1]), "latest"]


def test_a_part_differs_from_its_call_in_nothing_but_the_range() -> None:
    criteria = {"address": "0xab", "fromBlock": "earliest"}
    call = Call(b"", "1", "eth_getLogs", [criteria])
    whole = parse_range(call, 99)
    assert (whole.first, whole.last) == (0, 99)
    assert with_range(call, next(whole.parts(10))).params == [
        {"address": "0xab", "fromBlock": "0x0", "toBlock": "0x9"}
    ]


@pytest.mark.parametrize(
    "criteria", [{"fromBlock": "finalized"}, {"fromBlock": "0x1", "toBlock": "safe"}, {"toBlock": "0x5"}]
)
def test_a_range_whose_bounds_only_nodes_know_is_not_split(criteria: dict[str, str]) -> None:
    with pytest.raises(Malformed):
        parse_range(Call(b"", "1", "eth_getLogs", [criteria]), 99)


@pytest.mark.parametrize(
    ("answer", "items"),
    [
        (b'{"jsonrpc":"2.0","id":1,"result":[{"topics":["0x1"]},{}]}\n', b'{"topics":["0x1"]},{}'),
        (b'{ "result" : [ ] , "id" : 1 , "jsonrpc" : "2.0" }', b""),
        (b'{"jsonrpc":"2.0","id":1,"result":null}', None),
        (b'{"jsonrpc":"2.0","id":1,"error":{"data":[]}}', None),
        (b'{"jsonrpc":"2.0","id":1,"result":[{}', None),
        (b'{"id":"[","result":"]"}', None),
        (b'[{"jsonrpc":"2.0","id":1,"result":[]}]', None),
        (b"", None),
    ],
)
def test_the_items_of_a_response_are_extracted_as_raw_text(answer: bytes, items: bytes | None) -> None:
    assert items_of(answer, "1") == items
