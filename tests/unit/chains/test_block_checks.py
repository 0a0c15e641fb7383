from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.kinds import adapters
from nodegate.model import NO_BLOCK, Answer, BlockRef, BlockReport, Node, Question, Scalar, Seconds
from nodegate.ports import BlockReader

READERS = {kind: each for kind, each in adapters().items() if isinstance(each, BlockReader)}
ROOT = "0x" + "ab" * 32
OTHER = "0x" + "cd" * 32


def report_of(
    kind: str, heights: tuple[int, ...], respond: Callable[[Question], Any], **options: Scalar
) -> BlockReport:
    """The report of a node that responds with these documents, or with status 404 for None."""
    conversation = READERS[kind].blocks(Node(id="a", url="http://a", kind=kind, options=options), heights)
    try:
        requests = next(conversation)
        while True:
            responses = (
                Answer(
                    status=404 if each is None else 200, body=json.dumps(each).encode(), duration=Seconds(0.0)
                )
                for each in map(respond, requests)
            )
            requests = conversation.send(tuple(responses))
    except StopIteration as stop:
        report: BlockReport = stop.value
        return report


def header(slot: int, root: str) -> object:
    return {"data": {"root": root, "header": {"message": {"slot": str(slot)}}}}


def test_a_beacon_slot_is_empty_only_just_below_the_nodes_head() -> None:
    blocks = {"head": header(1000, ROOT), "998": header(997, OTHER), "997": header(997, OTHER)}
    report = report_of(
        "beacon", (1, 997, 998, 999, 1001), lambda each: blocks.get(each.path.rpartition("/")[2])
    )
    assert report.hashes == {997: OTHER, 998: NO_BLOCK, 999: NO_BLOCK, 1000: ROOT}
    assert report_of("beacon", (999,), lambda each: None).hashes == {}


def test_cometbft_is_not_asked_for_height_0_which_means_its_latest_block() -> None:
    result = {"sync_info": {"latest_block_height": "9"}, "block_metas": [{"block_id": {"hash": ROOT}}]}
    assert report_of("cometbft", (0, 1), lambda each: {"id": 1, "result": result}).hashes.keys() == {1, 9}


def test_graphql_and_hornet_1_report_their_hashes_as_final() -> None:
    graphql = report_of(
        "rebased-graphql", (7, 8), lambda each: {"data": {"c7": {"digest": "5Kd3NBUAdU"}, "c8": None}}
    )
    assert graphql.finalized == BlockRef(height=7, hash="5Kd3NBUAdU")
    hornet = report_of(
        "hornet", (7,), lambda each: {"data": {"index": 7, "messageId": "ab" * 32}}, generation=1
    )
    assert hornet.finalized == BlockRef(height=7, hash="ab" * 32)


KEYS = st.sampled_from(
    ["data", "result", "id", "number", "hash", "root", "header", "index", "digest", "transactions"]
)
DOCUMENTS = st.recursive(
    st.none() | st.integers() | st.text(max_size=5) | st.sampled_from([1, "0x1", ROOT]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner),
    max_leaves=10,
)


def test_every_built_in_kind_with_a_chain_has_fork_detection() -> None:
    assert adapters().keys() - READERS.keys() == {"http"}


@pytest.mark.parametrize("kind", READERS)
@given(document=DOCUMENTS)
def test_any_response_gives_a_report_with_printable_hashes(kind: str, document: object) -> None:
    assert all(each.isalnum() for each in report_of(kind, (1,), lambda each: document).hashes.values())
