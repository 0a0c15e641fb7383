"""Compares the nodes of pools whose results may have gaps, so that the relay knows which of them have more."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Mapping
from dataclasses import replace

from nodegate.common.model import Heights, Intent, Reading, Retention, Routing
from nodegate.common.model.holdings import LAST_RANK, Holdings
from nodegate.common.model.lanes import HISTORY_LANE, Lanes, backend_name
from nodegate.common.model.probing import HISTORY_FEATURE, INDEXES_FEATURE
from nodegate.core.facts import ReconcileFacts

PRUNING_TOLERANCE_HEIGHTS = 20
"""Pruning heights this close count as equal: nodes with the same settings prune at different moments."""

_UNKNOWN = 2**62
_NEVER = 2**63
"""Where a node's data begins if it was not probed, and where its indexes do if it has none."""

_COMPLETE = Reading(first_block=0)


def readings_of_pools(facts: ReconcileFacts, lanes: Lanes, routing: Routing) -> dict[str, dict[str, Reading]]:
    """By pool and node, for these pools. A node that is down counts too: HAProxy may bring it back without the daemon."""
    pools: dict[str, dict[str, Reading]] = {
        pool: {} for pool, own in lanes.items() if any(lane.partial for lane in own.values())
    }
    backends = {backend for backend, _ in routing.servers} if pools else set()
    for node in facts.inventory.nodes if pools else ():
        server = routing.servers.get((backend_name(node.pool), node.id))
        if node.pool not in pools or server is None or node.intent is not Intent.SERVE:
            continue
        least_pruned = backend_name(node.pool, HISTORY_LANE)
        # After a restart of the daemon, only that lane distinguishes the nodes until they are probed.
        if (reading := facts.last_reading_of(node.id)) is not None:
            pools[node.pool][node.id] = reading
        elif (least_pruned, node.id) in routing.servers:
            pools[node.pool][node.id] = _COMPLETE
        elif server.is_up and least_pruned in backends:
            view = facts.health.pools.get(node.pool)
            pools[node.pool][node.id] = Reading(first_block=view.height if view else None)
    return pools


def holdings_of_pools(
    facts: ReconcileFacts, lanes: Lanes, routing: Routing
) -> dict[str, dict[str, Holdings]]:
    """By pool and node. A pool whose nodes all have the same is absent."""
    compared = {
        pool: compare(readings, facts.trust_of(pool).owners)
        for pool, readings in readings_of_pools(facts, lanes, routing).items()
    }
    return {pool: holdings for pool, holdings in compared.items() if len(set(holdings.values())) > 1}


def compare(readings: Mapping[str, Reading], third_parties: Collection[str]) -> dict[str, Holdings]:
    indexes = _ranks({node: _first_indexed(each) for node, each in readings.items()}, third_parties)
    blocks = _ranks({node: _first_block(each) for node, each in readings.items()}, third_parties)
    objects = _ranks({node: _first_object(each) for node, each in readings.items()}, third_parties)
    return {
        node: Holdings(
            indexes=indexes[node],
            blocks=blocks[node],
            objects=objects[node],
            features=frozenset(reading.features or ()) - {HISTORY_FEATURE},
        )
        for node, reading in readings.items()
    }


def with_unequal_starts(heights: Heights, readings: Collection[Reading]) -> Heights:
    """The heights, with where the nodes' blocks and indexes begin. Those of the indexes take the place of receipts."""
    indexes = [first for first in map(_first_indexed, readings) if first < _UNKNOWN]
    blocks = [first for first in map(_first_block, readings) if first < _UNKNOWN]
    if _retention(blocks).old:  # the nodes may have pruned as many blocks as they have gained since
        blocks += [(each.height or 0) - each.kept_blocks for each in readings if each.kept_blocks is not None]
    return replace(heights, blocks=_retention(blocks), receipts=_retention(indexes))


def _retention(starts: Collection[int]) -> Retention:
    if not starts or max(starts) - min(starts) <= PRUNING_TOLERANCE_HEIGHTS:
        return Retention()
    return Retention(old=max(starts), first=min(starts))


def _first_block(reading: Reading) -> int:
    return _UNKNOWN if reading.first_block is None else reading.first_block


def _first_object(reading: Reading) -> int:
    return _first_block(reading) if reading.first_object is None else reading.first_object


def _first_indexed(reading: Reading) -> int:
    if reading.first_indexed is not None:
        return reading.first_indexed
    lacks_indexes = reading.features is not None and INDEXES_FEATURE not in reading.features
    return _NEVER if lacks_indexes else _first_block(reading)


def _ranks(starts: Mapping[str, int], third_parties: Collection[str]) -> dict[str, int]:
    """Only trusted nodes define the ranks, or a third party's claim could push them all to the last one."""
    limits: list[int] = []  # the latest start of each rank
    for start in sorted(start for node, start in starts.items() if node not in third_parties):
        if not limits or start > limits[-1]:
            limits.append(start + PRUNING_TOLERANCE_HEIGHTS)
    return {node: min(bisect_left(limits, start), LAST_RANK) for node, start in starts.items()}
