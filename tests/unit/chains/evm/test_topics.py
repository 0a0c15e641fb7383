"""Which logs a client wants, as eth_getLogs understands its filters."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.chains.evm.topics import MAX_INDEX_KEYS, LogFilter, index_keys_of, parse_filter
from nodegate.errors import Malformed

A = "0x" + "aa" * 20
B = "0x" + "bb" * 20
ONE = "0x" + "01" * 32
TWO = "0x" + "02" * 32
LOG = {"address": A, "topics": [ONE, TWO], "blockNumber": "0x10"}


@pytest.mark.parametrize(
    ("wish", "takes"),
    [
        (None, True),
        ({}, True),
        ({"address": A.upper().replace("X", "x")}, True),
        ({"address": B}, False),
        ({"address": [B, A]}, True),
        ({"topics": [ONE]}, True),
        ({"topics": [TWO]}, False),
        ({"topics": [None, TWO]}, True),
        ({"topics": [[TWO, ONE], [TWO]]}, True),
        ({"topics": [[TWO, None]]}, True),
        ({"topics": [None, None, None]}, False),  # the log has only two
        ({"address": B, "topics": [ONE]}, False),
        ({"address": [A, *(f"0x{number:040x}" for number in range(MAX_INDEX_KEYS))]}, True),
        ({"address": [f"0x{number:040x}" for number in range(MAX_INDEX_KEYS + 1)]}, False),
        ({"fromBlock": "0x10", "toBlock": "0x10"}, True),
        ({"fromBlock": "0x11"}, False),
        ({"fromBlock": "0xF", "toBlock": "latest"}, True),
        ({"fromBlock": "0x1", "toBlock": "0xf"}, False),
        ({"fromBlock": "earliest", "toBlock": "0x0"}, False),
        ({"fromBlock": "earliest"}, True),
        ({"fromBlock": "latest", "toBlock": None}, True),
        ({"fromBlock": 17}, False),
    ],
)
def test_a_log_matches_if_each_position_matches_the_filter(wish: object, takes: bool) -> None:
    found = parse_filter(wish)
    assert found.matches(LOG) is takes
    if takes:
        assert found.index_keys & {*index_keys_of(LOG)}


@pytest.mark.parametrize(
    "wish",
    [
        [],
        {"address": "0x1"},
        {"address": [A, 1]},
        {"topics": ONE},
        {"topics": ["0x1"]},
        {"topics": [None] * 5},
        {"fromBlock": "0x2", "toBlock": "0x1"},
        {"toBlock": "0x1"},
        {"fromBlock": "0x1", "toBlock": "finalized"},
        {"fromBlock": "pending"},
        {"fromBlock": "0x"},
        {"fromBlock": []},
    ],
)
def test_a_filter_that_no_log_could_meet_is_malformed(wish: Any) -> None:
    with pytest.raises(Malformed):
        parse_filter(wish)


def test_a_filter_is_found_by_its_rarest_mark() -> None:
    wish = LogFilter(frozenset({A}), (frozenset({ONE}), frozenset({TWO})))
    assert wish.index_keys == {(1, TWO)}
