"""Logs blooms, against published values."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.chains.evm.blooms import bloom_of, lacks_logs, parse_bloom, parse_entry

TRANSFER = "ddf252ad1be2c89b69c2b068fc378daa952ba7f163c4a11628f55a4df523b3ef"


def test_the_transfer_topic_sets_the_bits_that_token_receipts_have() -> None:
    bloom = bloom_of([bytes.fromhex(TRANSFER)])
    assert bloom == 1 << 481 | 1 << 1060 | 1 << 1443


@settings(max_examples=20, deadline=None)
@given(st.lists(st.binary(max_size=32), max_size=4), st.lists(st.binary(max_size=32), max_size=4))
def test_the_bloom_of_several_logs_is_the_union_of_their_blooms(
    some: list[bytes], others: list[bytes]
) -> None:
    assert bloom_of([*some, *others]) == bloom_of(some) | bloom_of(others)


@pytest.mark.parametrize("text", [None, 0, "0x", "0x" + "f" * 512, "0x" + "g" * 512])
def test_a_malformed_or_saturated_bloom_is_unusable(text: object) -> None:
    assert parse_bloom(text) is None


def test_only_addresses_and_topics_are_entries() -> None:
    assert parse_entry("0x" + "Ab" * 20) == b"\xab" * 20
    assert parse_entry("0x" + "ab" * 21) is None


def test_a_bloom_with_more_bits_than_the_logs_can_set_shows_that_logs_are_missing() -> None:
    log = {"address": "0x" + "aa" * 20, "topics": ["0x" + "bb" * 32]}
    assert not lacks_logs(0b111111, [log])
    assert lacks_logs(0b1111111, [log, log])
    assert lacks_logs(0b1, [None, {"topics": 1}])
    assert not lacks_logs(None, [])
