"""Finds the chain data that each pool cannot serve, for `nodegate status` and the alerts."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Heights, Reading, Routing
from nodegate.model.holdings import Claim, Data, Holdings, Need, Shortfall, nodes_with_more
from nodegate.model.lanes import HISTORY_FEATURES, LaneConfig, Lanes, backend_name
from nodegate.planner.features import absent_archives, first_kept
from nodegate.planner.holdings import (
    PoolHoldings,
    PoolReadings,
    first_block,
    first_indexed,
    first_object,
    has_history_lane,
    is_meant_to_serve,
    is_up,
    omits_state,
)

STATISTICS = frozenset({"iotax_getValidatorsApy"})
"""The methods that need the indexes of current state, but describe the network instead of an account."""


def shortfalls_of_pools(
    facts: ReconcileFacts,
    lanes: Lanes,
    routing: Routing,
    heights: Mapping[str, Heights],
    readings: PoolReadings,
    holdings: PoolHoldings,
) -> dict[str, Shortfall]:
    """Return which data each pool cannot serve, because no node has it or the nodes that have it are down. Pools
    without a known height are left out."""
    shortfalls = {}
    for pool, own in heights.items():
        ranks = holdings.get(pool, {})
        counted = {node: each for node, each in ranks.items() if each.claim is not Claim.UNCONFIRMED}
        up = [node for node in counted if is_up(routing, pool, node)]
        head = own.head or 0
        if pool in readings and has_history_lane(lanes[pool]):
            found = _by_holdings(lanes[pool], readings[pool], counted, up, head)
        else:
            found = _by_lanes(pool, lanes.get(pool, ()), own, facts, routing)
        shortfalls[pool] = _with_reaches(found, readings.get(pool, {}), counted, up, head)
    return shortfalls


def _with_reaches(
    found: Shortfall,
    readings: Mapping[str, Reading],
    counted: Mapping[str, Holdings],
    up: Collection[str],
    head: int,
) -> Shortfall:
    """Return `found`, the data that a pool cannot serve, extended by the old state and blobs that it cannot serve. This
    applies only to pools whose probes sample how far back nodes keep that data."""
    down = nodes_with_more(Need((Data.OLD_STATE, Data.BLOBS)), up, counted) if up else ()
    reaches = {
        "state": [each.state for each in _best(Data.OLD_STATE, readings, counted)],
        "blobs": [each.blobs for each in _best(Data.BLOBS, readings, counted)],
    }
    starts = {
        data: min(((reach and reach.first(head)) or 0 for reach in best), default=0)
        for data, best in reaches.items()
    }
    return replace(
        found,
        down=tuple(sorted({*found.down, *down})),
        lacks=(*found.lacks, *_describe_missing(starts, head)),
    )


def _by_holdings(
    lanes: Mapping[str, LaneConfig],
    readings: Mapping[str, Reading],
    counted: Mapping[str, Holdings],
    up: Collection[str],
    head: int,
) -> Shortfall:
    """Return the data that a pool cannot serve, for a pool whose calls are retried on nodes with more history."""
    # Find the nodes that keep the most of each type of data. One of them may be a third party that claims more history
    # than the others can confirm, so the pool is credited only with the shortest history among them.
    best = {data: _best(data, readings, counted) for data in Data}
    blocks = max(map(first_block, best[Data.BLOCKS]), default=0)
    starts = {
        "blocks": blocks,
        "versions of objects": max(
            (first_object(each) for each in best[Data.OBJECTS] if each.first_object), default=0
        ),
        "index entries": max(
            (first_indexed(each) for each in best[Data.INDEXES] if each.has_state_index is not None),
            default=0,
        ),
    }
    is_incomplete = any(map(omits_state, best[Data.STATE]))
    readers = {name for lane in lanes.values() for name in lane.state_indexed}
    reads_accounts = not readers <= STATISTICS
    lacks = list(_describe_missing(starts, head))
    # A pool whose policy denies all reads of accounts does its job, so refused statistics are only noted.
    if is_incomplete and not reads_accounts:
        lacks += [f"complete results of {name}" for name in sorted(readers)]
    return Shortfall(
        down=tuple(sorted(nodes_with_more(Need(tuple(Data)), up, counted))) if up else (),
        lacks=tuple(lacks),
        lacks_state=is_incomplete and reads_accounts,
    )


def _best(data: Data, readings: Mapping[str, Reading], holdings: Mapping[str, Holdings]) -> list[Reading]:
    """Return the probe results of the nodes that keep the most of one type of data, such as blocks or index entries."""
    if not holdings:
        return list(readings.values())
    rank = min(own.rank(data) for own in holdings.values())
    return [readings[node] for node, own in holdings.items() if own.rank(data) == rank]


def _by_lanes(
    pool: str, lanes: Collection[str], heights: Heights, facts: ReconcileFacts, routing: Routing
) -> Shortfall:
    """Return the data that a pool cannot serve, for a pool whose calls name their blocks, and so go directly to a
    lane of the least-pruned nodes."""
    down: set[str] = set()
    nodes = [node for node in facts.index.pools.get(pool, ()) if is_meant_to_serve(node)]
    for lane in HISTORY_FEATURES.keys() & lanes:
        down |= absent_archives(HISTORY_FEATURES[lane], nodes, facts)
        members = [
            server for node in nodes if (server := routing.servers.get((backend_name(pool, lane), node.id)))
        ]
        if len(members) < len(nodes) and not any(server.is_up for server in members):
            down.update(server.node_id for server in members)
    starts = {
        "blocks": heights.blocks.first,
        "receipts": heights.receipts.first,
        "state": heights.state.first,
    }
    if HISTORY_FEATURES.keys() & lanes:
        starts = {data: first or first_kept(f"old {data}", nodes, facts) for data, first in starts.items()}
    return Shortfall(down=tuple(sorted(down)), lacks=tuple(_describe_missing(starts, heights.head or 0)))


def _describe_missing(starts: Mapping[str, int], head: int) -> Iterator[str]:
    """Yield a phrase such as "blocks before 1,000" for each type of data that has been pruned. `starts` has each type's
    first available height; a value beyond the head stands for an unknown height, and is skipped."""
    return (f"{data} before {start:,}" for data, start in starts.items() if 1 < start <= head)
