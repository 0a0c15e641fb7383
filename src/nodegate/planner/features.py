"""Capability routing: chooses the nodes for requests that not every node can serve. Such a request needs an optional
API such as tracing, or old state, blocks or receipts, or the node that issued the client's token (JWT).

Historical reads have a lane of their own, with the least-pruned nodes. While all nodes have the same history, that lane
has no servers, and any node gets these reads. A lane that has servers is not emptied when the histories become equal
again, because calls that are already in the lane would fail.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    ALL_BLOCKS,
    ARCHIVE_FEATURE,
    BlockParameter,
    Heights,
    Node,
    Reading,
    Retention,
    Routing,
    Status,
    by_pool,
)
from nodegate.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    HEAVY_LANE,
    HISTORY_FEATURES,
    HISTORY_LANE,
    LONGEST_HISTORY,
    OLD_BLOCKS,
    OLD_RECEIPTS,
    OLD_STATE,
    RECEIPTS_LANE,
    LaneConfig,
    Lanes,
    backend_name,
)
from nodegate.model.runtime_maps import (
    FALLBACK_FIRST,
    HIDES_PRUNING,
    HOLDINGS,
    ISSUERS,
    LONGER_INDEXES,
    RECEIPTS_FALLBACK,
    issuer_key,
)
from nodegate.model.validators import VALIDATORS_FEATURE
from nodegate.planner.holdings import (
    PRUNING_TOLERANCE_HEIGHTS,
    PoolReadings,
    confirmed,
    is_declared_archive,
    is_meant_to_serve,
    with_unequal_starts,
)
from nodegate.planner.methods import nodes_for_lane
from nodegate.planner.reaches import longer_indexes, reach_of, short_nodes
from nodegate.planner.third_parties import within_share
from nodegate.planner.validators import validator_nodes

MAX_LEAD_BLOCKS = 8
"""Safety margin, in blocks, for deciding whether a read of state needs an archive node. A pruning node keeps only the
state of its newest blocks. It may be this far ahead of the pool's known height, and so have pruned this much more."""

MAX_LEAD_SECONDS = 5.0
"""Safety margin, in seconds, for deciding whether a read of state on a fast chain needs an archive node. HAProxy learns
the pool's height from the daemon's probes, up to this much later. Meanwhile the nodes have advanced, and pruned more
state."""

_PARAMETER_RANKS = {BlockParameter.HONOURED: 0, BlockParameter.RECENT_ONLY: 1, BlockParameter.IGNORED: 2}


def nodes_with_history(
    feature: str, nodes: Iterable[Node], lane: str, facts: ReconcileFacts
) -> frozenset[str]:
    """Return the ids of the least-pruned nodes, which should serve a lane for old data. The result is empty if all
    nodes keep the same history and the lane has no servers yet; HAProxy then routes calls for old data normally.

    - `feature`: the type of history: old state, blocks or receipts.
    - `lane`: the name of the lane's backend.

    A node whose last probe failed stays in the lane, and is not replaced by a node with less history.
    """
    present = {name for backend, name in facts.running.servers if backend == lane}
    serving = [node for node in nodes if _keeps_history(node, facts)]
    able = _honouring_block(serving, facts) if feature == OLD_STATE else serving
    absent = absent_archives(feature, able, facts)
    short = _short_nodes(feature, able, facts)
    able = [node for node in able if node.id not in short]
    responding = {node.id: node for node in able if facts.reading_of(node.id)}
    known = _confirmed(
        {name: _pruned_height(feature, node, facts) for name, node in responding.items()}, able, facts
    )
    lost = {node.id for node in able if node.id not in responding and node.id in present}
    lost |= absent
    best = _without_gaps(_least_pruned(known), _with_gaps(feature, able, facts), facts)
    if lost:
        best = {name for name in best if name in present or known[name] == 0}
    nodes_differ = len(best) < len(known) or len(able) < len(serving)
    if present or lost or nodes_differ:
        return frozenset(lost | best)
    return frozenset()


def absent_archives(feature: str, nodes: Sequence[Node], facts: ReconcileFacts) -> set[str]:
    """Return the ids of a pool's trusted archive nodes if HAProxy has no server for any archive, as when all have been
    down since HAProxy started. The old data that they keep then counts as temporarily unavailable instead of pruned.
    The result is empty if no node of the pool prunes.

    - `feature`: the type of history that an archive must keep in full: old state, blocks or receipts.
    """
    if not facts.stored_readings:
        return set()
    pruned = {node.id for node in nodes if _pruned_height(feature, node, facts)}
    pruned |= _short_nodes(feature, nodes, facts)
    archives = [node for node in nodes if facts.last_reading_of(node.id) and node.id not in pruned]
    if not pruned:
        return set()
    if any((backend_name(node.pool), node.id) in facts.running.servers for node in archives):
        return set()
    return {node.id for node in archives if node.id in facts.stored_readings and not node.is_third_party}


def _short_nodes(feature: str, nodes: Sequence[Node], facts: ReconcileFacts) -> set[str]:
    """Among the nodes that have pruned least, return the ids of those whose state or transaction index (depending on
    `feature`) does not go back as far as another's."""
    if not any(reach_of(feature, node, facts).lost for node in nodes):
        return set()
    pruned = _confirmed({node.id: _pruned_height(feature, node, facts) for node in nodes}, nodes, facts)
    least_pruned = _least_pruned(pruned)
    return short_nodes(feature, [node for node in nodes if node.id in least_pruned], facts)


def with_stand_ins(wanted: Routing, eligible: Mapping[str, frozenset[str]], facts: ReconcileFacts) -> Routing:
    """Add entries to HAProxy's `HOLDINGS` map that say which nodes may stand in for those with the most history.

    A pool gets one entry if a node ignores the block parameter. It gets up to three if its nodes have transaction
    indexes of different lengths:

    - A fallback lane that can serve receipts and logs in place of the nodes with the longest index.
    - A flag that makes calls try that fallback lane first.
    - The nodes that keep fewer blocks, but have an even longer index.

    `eligible` has the ids of the nodes that may serve each lane, by backend.
    """
    if HOLDINGS not in wanted.maps:
        return wanted
    entries = dict(wanted.maps[HOLDINGS])
    for pool, members in facts.index.pools.items():
        consensus = facts.consensus_of(pool)
        if any(map(consensus.ignores_block, consensus.block_parameter)):
            entries[pool + HIDES_PRUNING] = "1"
        if not (longest := eligible.get(backend_name(pool, RECEIPTS_LANE))):
            continue
        nodes = [node for node in members if _keeps_history(node, facts)]
        with_blocks = eligible.get(backend_name(pool, BLOCKS_LANE), frozenset())
        if lane := _receipts_fallback(nodes, with_blocks, facts):
            entries[pool + RECEIPTS_FALLBACK] = lane
            others = [node for node in nodes if node.id not in longest]
            if _are_down(longest, facts) or any(_lacks_only_transactions(node, facts) for node in others):
                entries[pool + FALLBACK_FIRST] = lane
        pruned = {node.id: _pruned_height(OLD_RECEIPTS, node, facts) for node in nodes}
        if longer := longer_indexes(nodes, longest, pruned, facts):
            entries[pool + LONGER_INDEXES] = ",".join(longer)
    return replace(wanted, maps={**wanted.maps, HOLDINGS: dict(sorted(entries.items()))})


def _are_down(names: Iterable[str], facts: ReconcileFacts) -> bool:
    """Whether all these nodes are down. HAProxy does not know that of a node which a safety check keeps in service."""
    healths = map(facts.health.nodes.get, names)
    return all(health is not None and health.status is Status.DOWN for health in healths)


def longer_indexes_in(routing: Routing, pool: str) -> tuple[str, ...]:
    """Return the ids of the nodes that find older transactions than the pool's nodes with the most blocks."""
    entry = routing.maps.get(HOLDINGS, {}).get(pool + LONGER_INDEXES)
    return tuple(entry.split(",")) if entry else ()


def _lacks_only_transactions(node: Node, facts: ReconcileFacts) -> bool:
    """True if a node's transaction index is known to be short only from sampled lookups or from the operator, while the
    node itself reports no limit.

    Calls for recent receipts must then not depend on the few nodes with a longer index. A node that does report a limit
    also lacks the index of old logs, so such a node is still avoided.
    """
    return bool(reach_of(OLD_RECEIPTS, node, facts).lost) and not _unindexed_height(OLD_RECEIPTS, node, facts)


def _receipts_fallback(
    nodes: Sequence[Node], with_blocks: frozenset[str], facts: ReconcileFacts
) -> str | None:
    """Return a fallback lane for calls that read receipts or logs; None if there is none. All of its nodes keep as many
    receipts and logs as the least-pruned node, although some have a shorter transaction index.

    - `with_blocks`: the ids of the nodes in the lane for old blocks.
    """
    if not _short_nodes(OLD_RECEIPTS, nodes, facts):
        return None
    pruned = _confirmed({node.id: _pruned_height(OLD_RECEIPTS, node, facts) for node in nodes}, nodes, facts)
    complete = _least_pruned(pruned) - _with_gaps(OLD_RECEIPTS, nodes, facts)
    if complete == pruned.keys():
        return HEAVY_LANE
    return BLOCKS_LANE if with_blocks and with_blocks <= complete else None


def _confirmed(lacking: Mapping[str, int], nodes: Sequence[Node], facts: ReconcileFacts) -> Mapping[str, int]:
    """Return how much history each node lacks, such as its pruning height, after discounting third parties' unconfirmed
    claims. A third party is credited with no more history than a trusted node, or nodes of several owners, also report.
    A node that the operator has declared an archive is always believed."""
    if not lacking or not (trust := facts.trust_of(nodes[0].pool)).owners:
        return lacking
    return confirmed(lacking, trust, {node.id for node in nodes if is_declared_archive(node)})


def _with_gaps(feature: str, nodes: Iterable[Node], facts: ReconcileFacts) -> set[str]:
    return {node.id for node in nodes if feature in facts.consensus_of(node.pool).gaps.get(node.id, ())}


def _without_gaps(names: set[str], with_gaps: set[str], facts: ReconcileFacts) -> set[str]:
    """Remove the nodes with a gap in their history from `names`, unless no healthy node would remain. A node with a
    gap is still right about most blocks."""
    if with_gaps and any(facts.health.nodes[name].status.is_healthy for name in names - with_gaps):
        return names - with_gaps
    return names


def _honouring_block(nodes: Sequence[Node], facts: ReconcileFacts) -> list[Node]:
    """Return the nodes that best respect the block parameter of calls such as `eth_getBalance`. Some nodes respect it
    only for recent blocks, or never, and return their latest state instead."""
    ranks = _confirmed(
        {node.id: _PARAMETER_RANKS[_block_parameter(node, facts)] for node in nodes}, nodes, facts
    )
    best = min(ranks.values(), default=0)
    return [node for node in nodes if ranks[node.id] == best]


def _block_parameter(node: Node, facts: ReconcileFacts) -> BlockParameter:
    return facts.consensus_of(node.pool).block_parameter.get(node.id, BlockParameter.HONOURED)


def _first_log(node: Node, facts: ReconcileFacts) -> int:
    return facts.consensus_of(node.pool).first_logs.get(node.id, 0)


def _least_pruned(pruned: Mapping[str, int]) -> set[str]:
    """The least-pruned nodes, given the height up to which each has pruned."""
    least = min(pruned.values(), default=0)
    return {name for name, upto in pruned.items() if upto <= (least and least + PRUNING_TOLERANCE_HEIGHTS)}


def heights_of_pools(
    facts: ReconcileFacts, lanes: Lanes, outcome: Routing, readings: PoolReadings
) -> dict[str, Heights]:
    """Return each pool's head, finalized block, and how far back its nodes keep history. `outcome` is the routing
    after the planned changes."""
    heads = {pool: view.height for pool, view in facts.health.pools.items() if view.height is not None}
    heights = {pool: Heights(head=head) for pool, head in heads.items()}
    known = {pool for pool, own in lanes.items() if pool in heads and HISTORY_FEATURES.keys() & own.keys()}
    members = by_pool(
        node for pool in known for node in facts.index.pools.get(pool, ()) if _keeps_history(node, facts)
    )
    for pool, pool_nodes in members.items():
        past = {lane: _retention(pool_nodes, lane, heads[pool], facts, outcome) for lane in HISTORY_FEATURES}
        heights[pool] = Heights(
            head=heads[pool],
            state=past[ARCHIVE_LANE],
            blocks=past[BLOCKS_LANE],
            receipts=past[RECEIPTS_LANE],
            final=_finalized_height(heads[pool], [facts.reading_of(node.id) for node in pool_nodes]),
        )
    for pool, by_node in readings.items():
        if pool in heads and pool not in known:
            heights[pool] = with_unequal_starts(heights[pool], by_node.values())
    for pool, own in heights.items():
        if (agreed := facts.health.pools[pool].consensus.finalized) is not None:
            heights[pool] = replace(own, final=agreed.height)
    return heights


def _retention(
    nodes: Sequence[Node], lane: str, head: int, facts: ReconcileFacts, outcome: Routing
) -> Retention:
    """Return how far back a pool keeps the type of history that `lane` serves: state, blocks or receipts. The result
    has two heights. Below its field `old`, only some of the pool's nodes have the data, and below `first`, calls are
    refused."""
    feature = HISTORY_FEATURES[lane]
    pool = nodes[0].pool
    if feature == OLD_STATE and (special := _special_state(nodes, head, facts)):
        return special
    able = _honouring_block(nodes, facts) if feature == OLD_STATE else nodes
    pruned = _confirmed({node.id: _pruned_height(feature, node, facts) for node in able}, able, facts)
    unindexed = [_unindexed_height(feature, node, facts) for node in able]
    in_all = max((upto + 1 for upto in (*pruned.values(), *unindexed) if upto), default=0)
    if feature == OLD_STATE:
        in_all = _first_recent_state(pool, head, facts)
    least = min(pruned.values())
    first = min(in_all, least and least + 1)
    least_pruned = _least_pruned(pruned)
    best = [node for node in able if node.id in least_pruned]
    if all(_has_soft_limit(feature, node, facts) for node in best):
        first = 0
    elif feature == OLD_RECEIPTS and least:
        # A node may silently omit logs that it has pruned. So logs and receipts count as available only from the first
        # block for which every least-pruned node has logs.
        first = max(first, *(_first_log(node, facts) for node in best))
    members = [each for node in nodes if (each := outcome.servers.get((backend_name(pool, lane), node.id)))]
    if not members and not absent_archives(feature, able, facts):
        return Retention(old=first, first=first)
    if any(
        _block_parameter(node, facts) is BlockParameter.IGNORED for node in nodes if node.id not in pruned
    ):
        return Retention(old=ALL_BLOCKS, first=first)
    # A short transaction index does not affect calls that name their block. So only calls by hash, which count as older
    # than any block, need the lane.
    if _short_nodes(feature, able, facts):
        in_all = max(in_all, first + 1)
    if feature == OLD_STATE and in_all:
        is_down = _are_down(least_pruned, facts) or not any(server.is_up for server in members)
        stand_ins = [node for node in nodes if is_down and node.id not in least_pruned]
        in_all = max(first, min(in_all + _extra_lead(pool, facts), _first_worth_asking(stand_ins, facts)))
    if any(
        (backend_name(pool, lane), name) not in outcome.servers for name in _with_gaps(feature, nodes, facts)
    ):
        # A node has a gap in its history, and where the gap ends is unknown. So all finalized blocks count as old,
        # which sends calls for them to the lane for old data, from which that node is excluded.
        finalized = facts.consensus_of(pool).finalized
        in_all = max(in_all, finalized.height + 1 if finalized else head)
    return Retention(old=in_all, first=first)


def _first_recent_state(pool: str, head: int, facts: ReconcileFacts) -> int:
    """The oldest block whose state every node is assumed to keep. Probes find that only roughly."""
    return max(0, head - facts.settings.pool(pool).recent_state + MAX_LEAD_BLOCKS)


def _special_state(nodes: Sequence[Node], head: int, facts: ReconcileFacts) -> Retention | None:
    """Return how far back a pool keeps state, if that is sampled or no node honours the block parameter."""
    if any(_has_state_reach(node, facts) for node in nodes):
        return _sampled_state(nodes, head, facts)
    best = {_block_parameter(node, facts) for node in _honouring_block(nodes, facts)}
    if BlockParameter.HONOURED in best:
        return None
    honours_recent = BlockParameter.RECENT_ONLY in best
    return Retention(first=_first_recent_state(nodes[0].pool, head, facts) if honours_recent else head)


def _first_worth_asking(nodes: Sequence[Node], facts: ReconcileFacts) -> int:
    """Return the first block for whose state `nodes` are asked while the least-pruned ones are down: the oldest that
    one of them may have. That is no block at all if one of them would hide its lack."""
    if not nodes or not all(_has_soft_limit(OLD_STATE, node, facts) for node in nodes):
        return ALL_BLOCKS
    return first_kept(OLD_STATE, nodes, facts)


def _has_soft_limit(feature: str, node: Node, facts: ReconcileFacts) -> bool:
    """Whether a node should be asked even for data of the type `feature` that it seems to lack. That does not hold for
    a node that would hide its lack: one that ignores the block parameter, or has pruned more logs than blocks."""
    reading = facts.last_reading_of(node.id)
    if reading is None or feature not in reading.soft_limits:
        return False
    if feature == OLD_STATE:
        return not facts.consensus_of(node.pool).ignores_block(node.id)
    return feature != OLD_RECEIPTS or _pruned_height(feature, node, facts) < max(1, reading.first_block or 0)


def first_kept(feature: str, nodes: Sequence[Node], facts: ReconcileFacts) -> int:
    """Return the height below which none of a pool's `nodes` is known to have one type of history (`feature`)."""
    pruned = {node.id: _pruned_height(feature, node, facts) for node in nodes if _keeps_history(node, facts)}
    return min(_confirmed(pruned, nodes, facts).values(), default=0) + 1


def _has_state_reach(node: Node, facts: ReconcileFacts) -> bool:
    reading = facts.last_reading_of(node.id)
    return reading is not None and reading.state is not None


def _sampled_state(nodes: Sequence[Node], head: int, facts: ReconcileFacts) -> Retention:
    """Return how far back a pool keeps state, for pools whose probes find that out by reading state at sample blocks.

    A call goes straight to the least-pruned nodes only if all other nodes lack its block's state. A call for a newer
    block may go to any node, and is retried on the least-pruned nodes if that node lacks the state. No call is refused,
    because nodes may keep the state of single old blocks.
    """
    short = _short_nodes(OLD_STATE, nodes, facts)
    depths = (reach_of(OLD_STATE, node, facts).lost for node in nodes if node.id in short)
    depth = max(filter(None, depths), default=None)
    return Retention() if depth is None else Retention(old=max(0, head - depth + 1))


def _extra_lead(pool: str, facts: ReconcileFacts) -> int:
    """Return an additional safety margin, in blocks, for routing reads of old state on a fast chain.

    Pruning nodes keep only the state of their newest blocks. On a fast chain, they may be further ahead of the height
    that HAProxy knows than the usual margin of 8 blocks, and so have pruned more than expected. Calls for blocks within
    the additional margin go to archive nodes if the pool has any, and are not refused if it has none.
    """
    block_time = facts.health.pools[pool].step
    if block_time is None:
        return 0
    lead = min(math.ceil(MAX_LEAD_SECONDS / block_time), facts.settings.pool(pool).recent_state // 2)
    return max(0, lead - MAX_LEAD_BLOCKS)


def _finalized_height(head: int, readings: Iterable[Reading | None]) -> int | None:
    """The latest block that is final on all nodes that report finality; None if none does."""
    unsettled = [each.unsettled for each in readings if each is not None and each.unsettled is not None]
    if not unsettled:
        return None
    return max(0, head - max(unsettled))


def _keeps_history(node: Node, facts: ReconcileFacts) -> bool:
    """Whether the node's history counts as available in its pool. A trusted node's counts even while the node is
    down; a third party's does not, because a volunteer may leave without notice."""
    health = facts.health.nodes.get(node.id) if node.is_third_party else None
    return is_meant_to_serve(node) and (health is None or health.status is not Status.DOWN)


def _pruned_height(feature: str, node: Node, facts: ReconcileFacts) -> int:
    """Return the height up to which a node certainly lacks one type of history (`feature`); 0 if it may have all."""
    if (reading := facts.last_reading_of(node.id)) is None:
        return 0
    if feature == OLD_STATE:
        return (reading.pruned or 0) if reading.state is None else 0
    first = reading.first_block or 0
    if feature != OLD_BLOCKS:
        first = max(first, reading.first_receipt or 0, _first_log(node, facts))
    return max(0, first - 1)


def _unindexed_height(feature: str, node: Node, facts: ReconcileFacts) -> int:
    """Return the height up to which a node has not indexed transactions and logs. Below that height, the node can still
    return a block's receipts and search logs. So nodes with a longer index are preferred for old receipts, but no call
    is refused for lack of an index."""
    if feature != OLD_RECEIPTS or (reading := facts.last_reading_of(node.id)) is None:
        return 0
    return max(0, (reading.first_indexed or 0) - 1)


def eligible_nodes(lanes: Lanes, facts: ReconcileFacts) -> dict[str, frozenset[str]]:
    """Return the ids of the nodes that may serve each lane, by backend. A lane without an entry takes any node."""
    pools = facts.index.pools
    limited = {node.pool for node in facts.index.providers if node.provider and node.provider.methods}
    eligible = {}
    for pool, own in lanes.items():
        nodes = pools.get(pool, ())
        trust = facts.trust_of(pool)
        is_limited = pool in limited
        for lane, config in own.items():
            feature = config.feature
            backend = backend_name(pool, lane)
            members = nodes_for_lane(nodes, config) if is_limited else nodes
            if feature == LONGEST_HISTORY:
                eligible[backend] = _longest_history(members, backend, facts)
            elif feature is not None and feature in HISTORY_FEATURES.values():
                eligible[backend] = nodes_with_history(feature, members, backend, facts)
            elif feature == VALIDATORS_FEATURE:
                eligible[backend] = frozenset(
                    node.id for node in validator_nodes(members, facts.health.nodes)
                )
            elif feature is not None:
                eligible[backend] = _feature_lane(members, config, backend, facts)
            elif len(members) < len(nodes):
                eligible[backend] = frozenset(node.id for node in members)
            if trust.owners and lane == HISTORY_LANE:
                # This lane has the nodes on which a call is retried if its first node lacks old data. Normally the
                # least-pruned nodes were chosen above, but IRI (legacy IOTA) nodes do not report their history. For
                # IRI, admit trusted nodes and third parties that are past probation, since the relay can have several
                # owners confirm a transaction.
                eligible.setdefault(backend, trust.trusted | trust.voters)
            elif trust.owners and feature is not None and eligible[backend]:
                declared = {node.id for node in members if feature in node.declared_features}
                eligible[backend] &= declared | within_share(eligible[backend], nodes, facts)
    return eligible


def _feature_lane(
    nodes: Sequence[Node], config: LaneConfig, lane: str, facts: ReconcileFacts
) -> frozenset[str]:
    """Return the ids of the nodes that may serve a lane whose methods need an optional capability, such as tracing.

    A node whose last probe failed stays in the lane. Nodes with unknown capabilities qualify too. If no node qualifies,
    all are returned, because a node's own error best explains what is missing. With the policy key `feature_only`, only
    nodes that are known to have the capability are returned.
    """
    found = [node for node in nodes if _has_feature(node, config, lane, facts)]
    if found and not facts.trust_of(found[0].pool).confirms([node.id for node in found]):
        found = [node for node in found if config.feature in node.declared_features]
    if not found and not config.feature_only:
        found = list(nodes)
    if config.finds_transactions:
        short = _short_nodes(OLD_RECEIPTS, _with_most_state(found, facts), facts)
        found = [node for node in found if node.id not in short]
    least_pruned = config.history and nodes_with_history(config.history, found, lane, facts)
    return least_pruned or frozenset(node.id for node in found)


def _with_most_state(nodes: Sequence[Node], facts: ReconcileFacts) -> list[Node]:
    serving = [node for node in nodes if _keeps_history(node, facts)]
    best = _least_pruned({node.id: _pruned_height(OLD_STATE, node, facts) for node in serving})
    return [node for node in serving if node.id in best]


def _longest_history(nodes: Sequence[Node], lane: str, facts: ReconcileFacts) -> frozenset[str]:
    """Return the ids of the least-pruned trusted nodes, on which a call is retried if another node lacks old data. The
    result is empty if all nodes are known to keep the same history, because a retry could not help."""
    begins: dict[str, int] = {}
    objects: dict[str, int] = {}
    members = {node.id for node in nodes if (lane, node.id) in facts.running.servers}
    third_parties = {node.id for node in nodes if node.is_third_party}
    lost: set[str] = set()
    has_unread = False
    for node in nodes:
        reading = facts.reading_of(node.id)
        server = facts.running.servers.get((backend_name(node.pool), node.id))
        is_up = server is not None and server.is_up
        if reading is None:
            lost.add(node.id)
            has_unread = has_unread or (is_up and node.id not in members)
        elif reading.pruned is not None and is_up:
            begins[node.id] = reading.pruned
            objects[node.id] = reading.first_object or 0
        elif reading.pruned is not None and is_meant_to_serve(node):
            # The node is down. If it is in the lane of the least-pruned nodes, keep it there, because HAProxy's own
            # health check may bring it back while the daemon is not running.
            lost.add(node.id)
    lost = (lost & members) - third_parties
    trusted = {name: first for name, first in begins.items() if name not in third_parties}
    longest = _least_pruned({name: objects[name] for name in _least_pruned(trusted)})
    # Retries are needed only if some node keeps less history than the least-pruned trusted node. A third party that
    # claims to keep more is treated as equal to that trusted node.
    first = min(trusted.values(), default=0)
    level = _least_pruned({name: max(each, first) for name, each in begins.items()})
    first_object = min((objects[name] for name in longest), default=0)
    if len(_least_pruned({name: max(objects[name], first_object) for name in level})) < len(begins):
        return frozenset(lost | longest)
    # All probed nodes keep the same history, but a serving node has no probe result and may keep less. So the
    # least-pruned nodes stay in the lane for retries.
    if has_unread:
        lost |= longest & members
    return frozenset(lost)


def _has_feature(node: Node, config: LaneConfig, lane: str, facts: ReconcileFacts) -> bool:
    if config.feature in node.declared_features:
        return True
    if config.feature == ARCHIVE_FEATURE and facts.consensus_of(node.pool).ignores_block(node.id):
        return False
    if (reading := facts.reading_of(node.id)) is None:
        return (lane, node.id) in facts.running.servers
    if reading.features is None:
        return not config.feature_only
    return config.feature in reading.features


PEER_ID = "peer_id"
"""The node option with the node's peer id, which is also the `iss` claim of the tokens (JWT) that the node issues."""


def with_issuers(wanted: Routing, nodes: Iterable[Node]) -> Routing:
    """Fill the HAProxy map that routes a request with a token (JWT) to the node that issued the token. The map exists
    only if the policy has a method that needs such a token."""
    if ISSUERS not in wanted.maps:
        return wanted
    servers = {
        issuer_key(str(node.options[PEER_ID]), node.pool): server.host or server.name
        for node in nodes
        if PEER_ID in node.options
        and (server := wanted.servers.get((backend_name(node.pool), node.id))) is not None
    }
    return replace(wanted, maps={**wanted.maps, ISSUERS: dict(sorted(servers.items()))})
