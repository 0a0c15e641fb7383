"""Lanes follow what nodes serve: their methods, their features, and the history among the nodes with a feature."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.model import Instant, Node, Observation, Provider, Reading, Seconds
from nodegate.model.lanes import OLD_RECEIPTS, OLD_STATE, LaneConfig
from nodegate.model.reach import Reach
from nodegate.planner.features import eligible_nodes
from support.daemon.planning import facts_of

LANE = LaneConfig(concurrency=None, queue_timeout=None)


def node(name: str, *methods: str, features: str = "") -> Node:
    provider = Provider(methods=methods) if methods else None
    return Node(
        id=name, url="http://192.0.2.1", kind="evm", provider=provider, options={"features": features}
    )


def members(lane: LaneConfig, *nodes: Node, **readings: Reading) -> set[str]:
    observations = {
        each.id: Observation(
            node_id=each.id, at=Instant(0.0), duration=Seconds(0.0), outcome=readings.get(each.id, Reading())
        )
        for each in nodes
    }
    eligible = eligible_nodes({"main": {"lane": lane}}, facts_of(nodes, observations=observations))
    return set(eligible.get("pool_main:lane", (each.id for each in nodes)))


@pytest.mark.parametrize(
    ("methods", "expected"),
    [
        (("eth_sendRawTransaction",), {"sequencer"}),
        (("eth_getLogs", "eth_call"), {"logs", "calls"}),
        (("eth_getLogs",), {"logs"}),
        (("trace_block",), {"logs", "calls"}),
        ((), {"logs", "calls"}),
    ],
)
def test_a_lane_has_the_nodes_that_serve_any_of_its_methods(
    methods: tuple[str, ...], expected: set[str]
) -> None:
    nodes = node("logs", "ETH_GET*"), node("calls", "eth_call"), node("sequencer", "eth_send*")
    assert members(replace(LANE, methods=methods), *nodes) == expected


def test_feature_only_takes_no_node_on_trust() -> None:
    preferred = replace(LANE, feature="private")
    only = replace(LANE, feature="private", feature_only=True)
    nodes = node("unknown"), node("relay", features="fast, private")
    assert (members(preferred, *nodes), members(only, *nodes)) == ({"unknown", "relay"}, {"relay"})
    assert members(only, nodes[0]) == set()


def test_old_traces_go_to_the_least_pruned_of_the_nodes_that_trace() -> None:
    lane = replace(LANE, feature="trace", history=OLD_STATE)
    nodes = [node(name) for name in "abc"]
    archive, short, long = (
        Reading(features=("archive",), pruned=0),
        *(Reading(features=("trace",), pruned=pruned) for pruned in (9000, 1000)),
    )
    assert members(lane, *nodes, a=archive, b=short, c=long) == {"c"}
    assert members(lane, *nodes, a=archive, b=short, c=short) == {"b", "c"}


def test_a_longer_index_decides_only_among_the_nodes_with_most_receipts() -> None:
    lane = replace(LANE, feature=OLD_RECEIPTS)
    nodes = [node(name) for name in "abc"]
    readings = {
        "a": Reading(first_indexed=9000),
        "b": Reading(first_indexed=5000),
        "c": Reading(first_receipt=100),
    }
    assert members(lane, *nodes, **readings) == {"b"}


COMPLETE = Reading(height=10_000, transactions=Reach(kept=9_999))
SHORT = Reading(height=10_000, transactions=Reach(kept=1_000, lost=1_010))
UNKNOWN = Reading(height=10_000, transactions=Reach())
REPORTED = Reading(height=10_000, transactions=Reach.since(9_000, 10_000))


@pytest.mark.parametrize(
    ("readings", "expected"),
    [
        ((COMPLETE, SHORT, UNKNOWN), "a"),
        ((SHORT, UNKNOWN, SHORT), ""),
        ((SHORT, replace(SHORT, height=5_000), REPORTED), ""),
        ((REPORTED, UNKNOWN, UNKNOWN), "bc"),
    ],
)
def test_lookups_by_hash_avoid_a_node_only_if_another_has_a_longer_index(
    readings: tuple[Reading, ...], expected: str
) -> None:
    nodes = [node(name) for name in "abc"]
    by_node = dict(zip("abc", readings, strict=True))
    assert members(replace(LANE, feature=OLD_RECEIPTS), *nodes, **by_node) == set(expected)
    traces = replace(LANE, feature="trace", history=OLD_STATE, finds_transactions=True)
    assert members(traces, *nodes, **by_node) == set(expected or "abc")
