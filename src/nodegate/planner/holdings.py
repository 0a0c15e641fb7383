"""Ranks a pool's nodes by how much chain history they keep (their holdings), so that the relay and HAProxy know
which node may have data that another lacks."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import ARCHIVE_FEATURE, Heights, Intent, Node, Reading, Retention, Routing
from nodegate.model.holdings import (
    HISTORY,
    LAST_RANK,
    STATE_INDEX,
    Claim,
    Data,
    Holdings,
    Need,
    nodes_that_have,
)
from nodegate.model.lanes import ARCHIVE_LANE, HISTORY_LANE, LaneConfig, Lanes, backend_name
from nodegate.model.probing import HISTORY_FEATURE, INDEXES_FEATURE
from nodegate.model.reach import Reach, starts_of
from nodegate.model.runtime_maps import HAS_HISTORY, HAS_STATE, HOLDINGS, SERVED, UNSERVED
from nodegate.model.trust import Trust

PRUNING_TOLERANCE_HEIGHTS = 20
"""Blocks by which two nodes' pruning heights may differ and still count as equal. Nodes with the same settings prune
at different moments."""

MAX_TOLERANCE_HEIGHTS = 1024
"""Cap, in blocks, on the tolerance within which two nodes count as keeping the same history. The tolerance grows to 1%
of the blocks that a node keeps, because on a fast chain its pruning height moves far between two probes."""

_UNKNOWN = 2**62
"""Placeholder for the first height of a node's data if no probe has found it. It sorts after all real heights."""
_NEVER = 2**63
"""Placeholder for the first height of an index that the node does not have. It sorts last."""

_PRESUMED = 2
"""The height at which a trusted node's data is assumed to begin while the probes for its oldest block fail. Archive
nodes begin at 0 or 1, so the node ranks behind them, but not behind any pruned node."""

_STATE_STARTS = {True: 0, None: _UNKNOWN, False: _NEVER}

_ARCHIVE_FEATURES = frozenset({HISTORY_FEATURE, ARCHIVE_FEATURE})

PoolReadings = Mapping[str, Mapping[str, Reading]]
"""What each node has reported about its history, by pool and node id."""
PoolHoldings = Mapping[str, Mapping[str, Holdings]]
"""By pool and node id, a node's rank within its pool for each type of history, such as blocks or index entries. A lower
rank means that the node keeps more."""


def readings_of_pools(facts: ReconcileFacts, lanes: Lanes, routing: Routing) -> PoolReadings:
    """Return how much history each node keeps, for the pools whose calls may be retried on a node with more history.

    Nodes that are down are included, because HAProxy's own health check may bring them back while the daemon is not
    running.
    """
    pools: dict[str, dict[str, Reading]] = {}
    for pool, own in lanes.items():
        if not has_history_lane(own) and not _has_reaches(facts, pool, own):
            continue
        pools[pool] = {}
        for node in facts.index.pools.get(pool, ()):
            has_served = (backend_name(pool), node.id) in routing.servers or node.id in facts.stored_readings
            if not has_served or not is_meant_to_serve(node):
                continue
            if reading := _reading_of(node, facts, is_serving=is_up(routing, pool, node.id)):
                pools[pool][node.id] = reading
    return pools


def has_history_lane(lanes: Mapping[str, LaneConfig]) -> bool:
    return HISTORY_LANE in lanes and lanes[HISTORY_LANE].feature is not None


def _has_reaches(facts: ReconcileFacts, pool: str, lanes: Mapping[str, LaneConfig]) -> bool:
    """Whether the pool serves old state or blobs, and probes have sampled how far back any of its nodes keeps that
    data."""
    if ARCHIVE_LANE not in lanes and not any(lane.blob_lists for lane in lanes.values()):
        return False
    readings = (facts.last_reading_of(node.id) for node in facts.index.pools.get(pool, ()))
    return any(reading and (reading.state or reading.blobs) for reading in readings)


def is_meant_to_serve(node: Node) -> bool:
    return node.intent is Intent.SERVE and node.weight > 0 and not node.transactions_only


def is_up(routing: Routing, pool: str, node_id: str) -> bool:
    """Whether the node has a server in its pool's backend for ordinary reads, and that server is up. A node that has
    been down since HAProxy's start has no server."""
    server = routing.servers.get((backend_name(pool), node_id))
    return server is not None and server.is_up


def _reading_of(node: Node, facts: ReconcileFacts, *, is_serving: bool) -> Reading | None:
    """Return the best available estimate of the history that a node keeps, or None if nothing is known."""
    view = facts.health.pools.get(node.pool)
    head = view.height if view else None
    reading = facts.last_reading_of(node.id) or _reading_from_lane(node, head if is_serving else None, facts)
    if is_declared_archive(node) and (reading is None or first_block(reading) == _UNKNOWN):
        reading = replace(reading or Reading(), first_block=0)
    if reading is None:
        return None
    if not is_serving and head and reading.height:
        reading = _after_pruning(reading, max(0, head - reading.height))
    has_state_index = facts.consensus_of(node.pool).has_state_index(node.id, reading.has_state_index)
    if has_state_index is not reading.has_state_index:
        reading = replace(reading, has_state_index=has_state_index)
    return reading


def _reading_from_lane(node: Node, head: int | None, facts: ReconcileFacts) -> Reading | None:
    """Infer a node's history from whether HAProxy has it in the lane of the least-pruned nodes. This is the fallback
    for a node with neither a probe result nor a saved one, as after an upgrade."""
    lane = backend_name(node.pool, HISTORY_LANE)
    if (lane, node.id) in facts.running.servers:
        return Reading(first_block=0)
    others = facts.index.pools[node.pool] if head else ()
    return (
        Reading(first_block=head)
        if any((lane, each.id) in facts.running.servers for each in others)
        else None
    )


def _after_pruning(reading: Reading, missed: int) -> Reading:
    """Return a node's probe result with the start of its history moved forward by the `missed` blocks.

    A pruning node that is out of service drops as many old blocks as it has missed, once it catches up. By its last
    probe alone, it would seem to keep older blocks than serving nodes with the same settings.
    """

    def moved(start: int) -> int | None:
        if start == _UNKNOWN:
            return None
        return start + missed if start > PRUNING_TOLERANCE_HEIGHTS else start

    return replace(
        reading, first_block=moved(first_block(reading)), first_object=moved(first_object(reading))
    )


def is_declared_archive(node: Node) -> bool:
    return not _ARCHIVE_FEATURES.isdisjoint(node.declared_features)


def holdings_of_pools(facts: ReconcileFacts, by_pool: PoolReadings, routing: Routing) -> PoolHoldings:
    """Rank each pool's nodes by how much history they keep.

    A pool whose nodes all keep the same history is left out, unless they omit state or have blobs. Any node can lack a
    recent block's blobs, so the relay must know which nodes are down.
    """
    pools = {}
    for pool, readings in by_pool.items():
        trust = facts.trust_of(pool)
        third_parties = [node for node in facts.index.pools.get(pool, ()) if node.id in trust.owners]
        holdings = compare(
            readings,
            trust,
            declared={node.id for node in third_parties if is_declared_archive(node)},
            down={name for name in readings if not is_up(routing, pool, name)},
        )
        distinct = {(own.ranks, own.state, own.old_state, own.features) for own in holdings.values()}
        if len(distinct) > 1 or any(reading.blobs or omits_state(reading) for reading in readings.values()):
            pools[pool] = holdings
    return pools


def compare(
    readings: Mapping[str, Reading],
    trust: Trust,
    *,
    declared: Collection[str] = (),
    down: Collection[str] = (),
) -> dict[str, Holdings]:
    """Rank one pool's nodes by how much of each type of history they keep. A lower rank means more.

    - `declared`: the ids of the third parties that the operator has declared to be archive nodes.
    - `down`: the ids of the nodes that are not in service.
    """
    head = max((each.height or 0 for node, each in readings.items() if trust.has_vote(node)), default=0)
    readings = {node: each if node in trust.owners else _presumed(each) for node, each in readings.items()}
    indexes, blocks, objects, state = (
        _ranks(
            confirmed({node: start(each) for node, each in readings.items()}, trust, declared), trust, head
        )
        for start in (first_indexed, first_block, first_object, _first_state_entry)
    )
    old_state, blobs = (
        _ranks(confirmed(starts_of(reaches, head), trust, declared), trust, head)
        for reaches in (
            {node: each.state or Reach() for node, each in readings.items()},
            {node: each.blobs or Reach() for node, each in readings.items()},
        )
    )

    def claim_of(node: str) -> Claim:
        if node not in trust.owners:
            return Claim.TRUSTED
        may_serve_others = node not in down and (node in declared or trust.has_vote(node))
        return Claim.CONFIRMED if may_serve_others else Claim.UNCONFIRMED

    return {
        node: Holdings(
            indexes=indexes[node],
            blocks=blocks[node],
            objects=objects[node],
            state=state[node],
            old_state=old_state.get(node, LAST_RANK),
            blobs=blobs.get(node, LAST_RANK),
            omits_state=omits_state(reading),
            claim=claim_of(node),
            features=frozenset(reading.features or ()) - {HISTORY_FEATURE},
        )
        for node, reading in readings.items()
    }


def _presumed(reading: Reading) -> Reading:
    if reading.history_failed and first_block(reading) == _UNKNOWN:
        return replace(reading, first_block=_PRESUMED)
    return reading


def confirmed(lacking: Mapping[str, int], trust: Trust, declared: Collection[str]) -> Mapping[str, int]:
    """Return how much history each node lacks, after discounting third parties' unconfirmed claims. A third party is
    credited with no more history than a trusted node, or nodes of several owners, also report. Otherwise it could
    attract all historical reads by claiming to be an archive.

    - `lacking`: by node id, how much the node claims to lack, such as its pruning height.
    - `declared`: the nodes that the operator has declared to be archives, whose claims stand.
    """
    if not lacking or not trust.owners:
        return lacking
    best = trust.greatest_confirmed({name: -amount for name, amount in lacking.items()})
    least = max(lacking.values()) if best is None else -best
    return {name: amount if name in declared else max(amount, least) for name, amount in lacking.items()}


def with_holdings(wanted: Routing, pools: PoolHoldings) -> Routing:
    """Fill HAProxy's map of the nodes that have their pool's most complete history or state indexes. If one of these
    nodes finds no data for a call, no other node would, so HAProxy returns its response without asking the relay about
    a retry."""
    if HOLDINGS not in wanted.maps:
        return wanted
    entries = dict(wanted.maps[HOLDINGS])
    for pool, holdings in pools.items():
        having = {
            HAS_HISTORY: nodes_that_have(HISTORY, holdings),
            HAS_STATE: nodes_that_have(STATE_INDEX, holdings),
        }
        if all(len(nodes) == len(holdings) for nodes in having.values()):
            continue
        entries[pool] = UNSERVED
        for node, own in holdings.items():
            if (server := wanted.servers.get((backend_name(pool), node))) is None:
                continue
            if kept := [word for word, nodes in having.items() if node in nodes]:
                entries[f"{server.host or server.name}/{pool}"] = ",".join(kept)
            if HAS_HISTORY in kept and server.is_up and own.claim is not Claim.UNCONFIRMED:
                entries[pool] = SERVED
    return replace(wanted, maps={**wanted.maps, HOLDINGS: dict(sorted(entries.items()))})


def with_volunteer_archives(
    eligible: Mapping[str, frozenset[str]], pools: PoolHoldings, wanted: Routing
) -> dict[str, frozenset[str]]:
    """Let third parties serve the retries of calls for old data, in pools where they keep older blocks than every
    trusted node that is up.

    `eligible` has the ids of the nodes that may serve each lane, by backend. The result is a copy in which these third
    parties replace the members of the lane for such retries.
    """
    lanes = dict(eligible)
    for pool, holdings in pools.items():
        serving = {
            node: own
            for node, own in holdings.items()
            if own.claim is not Claim.UNCONFIRMED and is_up(wanted, pool, node)
        }
        best = nodes_that_have(Need((Data.BLOCKS,)), serving)
        if best and all(serving[node].claim is Claim.CONFIRMED for node in best):
            lanes[backend_name(pool, HISTORY_LANE)] = frozenset(best)
    return lanes


def with_unequal_starts(heights: Heights, readings: Collection[Reading]) -> Heights:
    """Add to a pool's `heights` the range in which its nodes' histories begin, if they differ: for example, from block
    1,000 on one node and from 5,000 on another.

    The range for stored blocks goes into the field `blocks`. The range for indexes goes into the field `receipts`,
    which is free because this function is only for pools without a lane for old receipts.
    """
    indexes = [first for first in map(first_indexed, readings) if first < _UNKNOWN]
    blocks = [first for first in map(first_block, readings) if first < _UNKNOWN]
    # Nodes keep pruning after a probe has found their oldest block. So also estimate each node's oldest block now: its
    # height minus the number of blocks that it keeps.
    if _retention(blocks).old:
        blocks += [(each.height or 0) - each.kept_blocks for each in readings if each.kept_blocks is not None]
    return replace(heights, blocks=_retention(blocks), receipts=_retention(indexes))


def _retention(starts: Collection[int]) -> Retention:
    if not starts or max(starts) - min(starts) <= PRUNING_TOLERANCE_HEIGHTS:
        return Retention()
    return Retention(old=max(starts), first=min(starts))


def first_block(reading: Reading) -> int:
    if reading.first_block is not None:
        return reading.first_block
    return _UNKNOWN if reading.pruned is None else reading.pruned


def first_object(reading: Reading) -> int:
    return first_block(reading) if reading.first_object is None else reading.first_object


def first_indexed(reading: Reading) -> int:
    if reading.first_indexed is not None:
        return reading.first_indexed
    lacks_indexes = reading.has_state_index is False and INDEXES_FEATURE not in (reading.features or ())
    return _NEVER if lacks_indexes else first_block(reading)


def omits_state(reading: Reading) -> bool:
    """Whether a node returns incomplete results from its indexes of current state. One without them returns errors."""
    return reading.has_state_index is False and INDEXES_FEATURE in (reading.features or ())


def _first_state_entry(reading: Reading) -> int:
    """Return a sort key for the completeness of a node's indexes of current state, such as the index of objects by
    owner; 0 means complete. If no probe has tested the indexes, they count as complete only if the node has indexed the
    whole chain."""
    if reading.has_state_index is None and first_indexed(reading) <= PRUNING_TOLERANCE_HEIGHTS:
        return _PRESUMED if reading.history_failed else 0
    return _STATE_STARTS[reading.has_state_index]


def _ranks(starts: Mapping[str, int], trust: Trust, head: int) -> dict[str, int]:
    """Rank nodes by the height at which their data begins; the trusted nodes with most data have rank 0. Third
    parties with more than all trusted nodes get negative ranks, so no claim changes a trusted node's rank."""
    own = sorted(start for node, start in starts.items() if node not in trust.owners)
    earlier = sorted(start for start in starts.values() if not own or _latest_equal(start, head) < own[0])
    negative = _rank_bounds(earlier, head)
    limits = _rank_bounds(own, head)

    def rank(start: int) -> int:
        if earlier and start <= earlier[-1]:
            return bisect_left(negative, start) - LAST_RANK - 1
        return bisect_left(limits, start)

    return {node: rank(start) for node, start in starts.items()}


def _rank_bounds(ordered_starts: Iterable[int], head: int) -> list[int]:
    """Group nodes whose history begins at about the same height, and return the upper bound of each group's heights, in
    ascending order. The number of groups is limited: all heights above the last bound form one group."""
    limits: list[int] = []
    for start in ordered_starts:
        if not limits or start > limits[-1]:
            limits.append(_latest_equal(start, head))
    return limits[:LAST_RANK]


def _latest_equal(start: int, head: int) -> int:
    """Return `start`, the height of a node's oldest block, plus a tolerance. Another node whose oldest block is no
    higher than the result counts as keeping as much history."""
    # An archive node gets no tolerance: only another archive node equals it.
    if start <= 1:
        return 1
    return start + max(PRUNING_TOLERANCE_HEIGHTS, min((head - start) // 100, MAX_TOLERANCE_HEIGHTS))
