"""What eth_syncing says of a node at height 436, in the words of real nodes."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.chains.evm import parse_syncing

HEIGHT = 436
AT_HEAD = {"startingBlock": "0x0", "currentBlock": "0x1b4", "highestBlock": "0x1b4"}
STAGES = [{"name": "Headers", "block": "0x1b4"}, {"name": "Execution", "block": "0x1b4"}]


@pytest.mark.parametrize(
    "value",
    [
        False,
        "false",
        AT_HEAD,
        json.dumps(AT_HEAD),
        AT_HEAD | {"txIndexFinishedBlocks": "0x10", "txIndexRemainingBlocks": "0x1a4"},
        AT_HEAD | {"syncMode": "FastBodies", "isSyncing": True},
        {"currentBlock": 436, "highestBlock": 436},
        {"currentBlock": "436", "highestBlock": "436"},
        {"highestBlock": "0x001b4"},
        {"highestBlock": "0x1b0"},
    ],
)
def test_a_node_at_the_end_of_what_it_knows_is_not_syncing(value: Any) -> None:
    assert parse_syncing(value, HEIGHT)[0] is False


@pytest.mark.parametrize("value", [None, "", "no", "synced", 0, 1, [], "[]", "5"])
def test_an_invalid_result_leaves_the_sync_state_unknown(value: Any) -> None:
    assert parse_syncing(value, HEIGHT) == (None, None)


@pytest.mark.parametrize("highest", ["0x200", 512, "512", "0x0200"])
def test_a_newer_block_that_is_named_counts_in_any_form(highest: Any) -> None:
    for value in ({"highestBlock": highest}, json.dumps({"highestBlock": highest})):
        assert parse_syncing(value, HEIGHT) == (True, 512)


@pytest.mark.parametrize(
    "value",
    [
        True,
        "true",
        {},
        {"highestBlock": None},
        {"highestBlock": "soon"},
        AT_HEAD | {"stages": STAGES},
        AT_HEAD | {"warpChunksAmount": None, "warpChunksProcessed": None},
    ],
)
def test_a_syncing_result_without_a_newer_block_counts_as_syncing(value: Any) -> None:
    assert parse_syncing(value, HEIGHT)[0] is True


def test_a_node_that_has_just_begun_knows_of_no_block_yet() -> None:
    nothing = {"startingBlock": "0x0", "currentBlock": "0x0", "highestBlock": "0x0"}
    assert parse_syncing(nothing, 0) == (True, 0)


@settings(max_examples=200)
@given(
    height=st.integers(0, 2**63), behind=st.integers(1, 2**62), others=st.dictionaries(st.text(), st.text())
)
def test_a_node_that_reports_a_newer_block_is_never_read_as_synced(
    height: int, behind: int, others: dict[str, str]
) -> None:
    said = others | {"highestBlock": hex(height + behind)}
    assert parse_syncing(said, height) == (True, height + behind)
    assert parse_syncing(json.dumps(said), height) == (True, height + behind)
