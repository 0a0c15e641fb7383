"""Which nodes get the requests that not every node of a pool can answer: those that need a feature, old state, old blocks or old
receipts; and which one has issued a token.

Calls that read what is old go to the nodes that have most of it. While all nodes are alike no call is treated differently: the
lane for it has no servers then. Once it has some it keeps them, so that no call is lost when nodes become alike.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from nodegate.common.model import Heights, Intent, Node, Observation, Past, Reading, Routing, by_pool
from nodegate.common.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    LONGEST_HISTORY,
    OLD_BLOCKS,
    OLD_STATE,
    PAST,
    RECEIPTS_LANE,
    Lanes,
    backend_name,
)
from nodegate.common.model.runtime_maps import ISSUERS, issuer_key
from nodegate.core.facts import PassFacts

PRUNED_AT_ONCE = 20
"""Heights by which histories may differ and count as the same: nodes with the same settings forget a height at different
moments."""

AHEAD = 8
"""Blocks that a node may be ahead of the height that its pool agrees on, and has pruned accordingly."""


def nodes_with_past(feature: str, nodes: Iterable[Node], lane: str, facts: PassFacts) -> frozenset[str]:
    """The ids of those of a pool's `nodes` that calls for this part of the past (`feature`) go to, whose lane is the backend
    `lane`.

    A node whose last probe failed stays in the lane, and nobody else takes its place who has less.
    """
    present = {name for backend, name in facts.running.servers if backend == lane}
    pruned = {
        node.id: _pruned(feature, facts.observations.get(node.id))
        for node in nodes
        if _is_meant_to_serve(node)
    }
    known = {name: upto for name, upto in pruned.items() if upto is not None}
    lost = {name for name in pruned.keys() - known.keys() if name in present}
    least = min(known.values(), default=0)
    best = {name for name, upto in known.items() if upto <= (least and least + PRUNED_AT_ONCE)}
    if lost:
        best = {name for name in best if name in present or known[name] == 0}
    return frozenset(lost | best if present or len(best) < len(known) else ())


def heights_of_pools(facts: PassFacts, lanes: Lanes, outcome: Routing) -> dict[str, Heights]:
    """How far each pool is, by its name, and how far back its nodes know the chain. The latter is only told where there are
    lanes for it; `outcome` is what HAProxy does after the changes."""
    heads = {pool: view.height for pool, view in facts.judgement.pools.items() if view.height is not None}
    found = {pool: Heights(head=head) for pool, head in heads.items()}
    known = {pool for pool, own in lanes.items() if pool in heads and PAST.keys() & own.keys()}
    members = by_pool(
        node for node in facts.inventory.nodes if node.pool in known and _is_meant_to_serve(node)
    )
    for pool, those in members.items():
        past = {}
        for lane, feature in PAST.items():
            pruned = [_pruned(feature, facts.observations.get(node.id)) for node in those]
            in_all = max((upto + 1 for upto in pruned if upto), default=0)
            if feature == OLD_STATE:  # what a node has of it is known roughly
                in_all = max(0, heads[pool] - facts.settings.pool(pool).recent_state + AHEAD)
            # Of a node that does not answer nobody knows what it has.
            least = min((upto or 0 for upto in pruned), default=0)
            first = min(in_all, least and least + 1)
            backend = backend_name(pool, lane)
            differ = any((backend, node.id) in outcome.servers for node in those)
            past[lane] = Past(old=in_all if differ else first, first=first)
        found[pool] = Heights(
            head=heads[pool],
            state=past[ARCHIVE_LANE],
            blocks=past[BLOCKS_LANE],
            receipts=past[RECEIPTS_LANE],
            final=_final(heads[pool], [facts.observations.get(node.id) for node in those]),
        )
    return found


def _final(head: int, seen: Iterable[Observation | None]) -> int | None:
    """The newest block that is final for all nodes that tell it, None where none does."""
    outcomes = [each.outcome for each in seen if each is not None]
    unsettled = [
        each.unsettled for each in outcomes if isinstance(each, Reading) and each.unsettled is not None
    ]
    return max(0, head - max(unsettled)) if unsettled else None


def _is_meant_to_serve(node: Node) -> bool:
    return node.intent is Intent.SERVE and node.weight > 0


def _pruned(feature: str, observation: Observation | None) -> int | None:
    """Up to which height a node surely lacks this part of the past, 0 for one that may have all, None for one that does not
    answer."""
    if observation is None or not isinstance(observation.outcome, Reading):
        return None
    if feature == OLD_STATE:
        return observation.outcome.pruned or 0
    blocks, receipts = observation.outcome.first_block or 0, observation.outcome.first_receipt or 0
    return max(0, (blocks if feature == OLD_BLOCKS else max(blocks, receipts)) - 1)


def able_nodes(lanes: Lanes, facts: PassFacts) -> dict[str, frozenset[str]]:
    """The ids of the nodes in each lane that asks for a feature, by the lane's backend.

    A node that does not tell its features may have it. One whose last probe failed stays where it is. Where no node has
    the feature all get the requests: their own answer says best what is missing.
    """
    pools = by_pool(facts.inventory.nodes)
    able = {}
    for pool, own in lanes.items():
        members = pools.get(pool, ())
        for lane, shape in own.items():
            feature, backend = shape.feature, backend_name(pool, lane)
            if feature is None:
                continue
            if feature == LONGEST_HISTORY:
                able[backend] = _longest_history(members, backend, facts)
            elif feature in PAST.values():
                able[backend] = nodes_with_past(feature, members, backend, facts)
            else:
                found = frozenset(
                    node.id
                    for node in members
                    if _has(
                        feature, facts.observations.get(node.id), (backend, node.id) in facts.running.servers
                    )
                )
                able[backend] = found or frozenset(node.id for node in members)
    return able


def _longest_history(nodes: Iterable[Node], lane: str, facts: PassFacts) -> frozenset[str]:
    """The serving nodes whose history begins earliest; none where it is the same for all, so that nobody else need be
    asked."""
    begins: dict[str, int] = {}
    lost: set[str] = set()
    for node in nodes:
        observation = facts.observations.get(node.id)
        if observation is None or not isinstance(observation.outcome, Reading):
            lost |= {node.id} if (lane, node.id) in facts.running.servers else set()
        elif observation.outcome.pruned is not None:
            server = facts.running.servers.get((backend_name(node.pool), node.id))
            if server is not None and server.is_up:
                begins[node.id] = observation.outcome.pruned
    least = min(begins.values(), default=0)
    longest = {name for name, pruned in begins.items() if pruned <= (least and least + PRUNED_AT_ONCE)}
    return frozenset(lost | (longest if len(longest) < len(begins) else set()))


def _has(feature: str, observation: Observation | None, before: bool) -> bool:
    if observation is None or not isinstance(observation.outcome, Reading):
        return before
    return observation.outcome.features is None or feature in observation.outcome.features


PEER_ID = "peer_id"
"""The option with the name that a node has among its peers, and as `iss` in its tokens."""


def with_issuers(wanted: Routing, nodes: Iterable[Node]) -> Routing:
    """`wanted` with the map of issuers, if any of its requests need a token."""
    if ISSUERS not in wanted.maps:
        return wanted
    servers = {
        issuer_key(str(node.options[PEER_ID]), node.pool): server.host or server.name
        for node in nodes
        if PEER_ID in node.options
        and (server := wanted.servers.get((backend_name(node.pool), node.id))) is not None
    }
    return replace(wanted, maps={**wanted.maps, ISSUERS: dict(sorted(servers.items()))})
