from __future__ import annotations

import json
from pathlib import Path

import pytest

from nodegate.chains.cometbft.relay.events import (
    Event,
    NotDerivable,
    Position,
    Query,
    end_of,
    events_of,
    position_of,
)
from nodegate.chains.cometbft.relay.progress import EXECUTION_SECONDS, Progress
from nodegate.errors import Malformed

RECORDED = json.loads((Path(__file__).parents[4] / "data/cometbft-0.38.19-events.json").read_text())
"""A real node's block with two transactions, its results, and the events that the node sent for it."""


def derived(height: int = 4, **more_results: object) -> list[Event]:
    block, results = (
        {"result": each} for each in (RECORDED["block"], RECORDED["block_results"] | more_results)
    )
    return events_of(height, json.dumps(block).encode(), json.dumps(results).encode())


def test_derived_events_equal_those_of_a_real_node() -> None:
    assert [json.loads(each.encode("tm.event EXISTS")) for each in derived()] == RECORDED["events"]
    positions = [position_of(json.dumps(each).encode()) for each in RECORDED["events"]]
    assert positions == sorted({each.position for each in derived()})


def test_nothing_is_derived_from_another_block_an_older_version_or_incomplete_results() -> None:
    for arguments in ({"height": 5}, {"begin_block_events": []}, {"txs_results": None}):
        with pytest.raises(Malformed):
            derived(**arguments)


def test_a_node_that_discards_results_will_never_yield_events() -> None:
    error = {"code": -32603, "data": "node is not persisting finalize block responses"}
    with pytest.raises(NotDerivable):
        events_of(4, b"{}", json.dumps({"error": error}).encode())


@pytest.mark.parametrize(
    ("text", "matching"),
    [
        ("tm.event='NewBlock'", [0]),
        ("tm.event = 'Tx' AND app.key='b'", [4]),
        ("app.noindex_key CONTAINS 'is work'", [3, 4]),
        ("app.key > 1.5 AND tx.height<=4", [4]),
        ("app EXISTS", [3, 4]),
        ("app.key='a AND b'", []),
    ],
)
def test_a_query_matches_as_at_a_node(text: str, matching: list[int]) -> None:
    query = Query(text)
    assert query.is_fetchable
    assert [index for index, each in enumerate(derived()) if query.matches(each.tags)] == matching


@pytest.mark.parametrize(
    "text", ["tm.event='Vote'", "tm.event EXISTS", "tm.event='Tx' AND a.b > DATE 2020-01-01"]
)
def test_other_queries_are_never_answered_from_blocks(text: str) -> None:
    assert not Query(text).is_fetchable


def test_blocks_are_missing_between_the_last_event_and_the_next_nodes_start() -> None:
    progress = Progress(Query("tm.event='NewBlock'"))
    progress.add(Position(10, 0))
    progress.report(14, now=0)  # a node that reports a height has not necessarily sent its events
    assert progress.missing(None, None) is None
    assert not progress.missing(None, 10)
    assert not progress.missing(Position(11, 0), 12)
    assert progress.missing(Position(13, 0), None) == range(11, 13)


def test_a_block_whose_transactions_may_be_incomplete_is_fetched_again() -> None:
    progress = Progress(Query("tm.event='Tx'"))
    progress.report(10, now=0)
    assert progress.position == end_of(10)
    progress.add(Position(10, 3, 5))
    assert progress.missing(None, 10) == range(10, 11)


def test_the_nodes_height_bounds_the_gap_of_a_rare_event_unless_it_has_skipped_one() -> None:
    progress = Progress(Query("tm.event='Tx' AND app.key='rare'"))
    progress.report(10, now=0)
    progress.report(500, now=1000)
    assert progress.missing(None, 502) == range(500, 503)
    progress.report(500, now=1000 + EXECUTION_SECONDS)
    assert not progress.missing(None, 500)
    assert progress.missing(Position(490, 3), 502) == range(11, 490)
