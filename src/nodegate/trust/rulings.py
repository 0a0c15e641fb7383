"""Decides which nodes are wrong when their results about finalized blocks differ. The block's hashes decide if they
can, and otherwise the majority.

Only nodes whose results may be cached take part, which excludes third parties."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection, Mapping
from itertools import combinations

from nodegate.kinds.differences import Differences
from nodegate.model.trust import Trust
from nodegate.relay.cache import evidence
from nodegate.relay.cache.calls import is_empty
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.proofs import Fetch, Ruling, proofs_by_method
from nodegate.relay.known_calls import LOGS, RECEIPTS


async def settle(
    query: Query, height: int, results: Mapping[str, bytes], nodes: Mapping[str, Fetch], known: Differences
) -> Ruling | None:
    """Decide which nodes are wrong, given their `results` of a query about the block at `height`. `nodes` has a
    function per node for fetching more evidence.

    Returns None if the results agree, apart from missing fields and the `known` differences between correct nodes."""
    if len(set(results.values())) == 1:
        return None
    proofs = proofs_by_method().get(query.method)
    if proofs and (ruling := await proofs().rule(query, height, results, nodes, known)):
        return ruling
    votes = await asyncio.to_thread(_votes, query, results, known)
    if not votes:
        return None
    winner = Trust().elect(votes)
    if winner is None:
        return Ruling()
    wrong = frozenset(node for node, vote in votes.items() if vote != winner)
    # Leave the dispute undecided if the majority has less data than the minority. Nodes restored from the same snapshot
    # can all lack the same data.
    others = [results[node] for node in wrong]
    if await asyncio.to_thread(_has_less, results[winner], others):
        return Ruling()
    if known.pruned_state and re.fullmatch(f'"{known.pruned_state}"'.encode(), results[winner]):
        return Ruling()
    may_lack_items = "transactions" in known.varying and query.method in {LOGS, RECEIPTS}
    if may_lack_items and await asyncio.to_thread(_has_less, max(others, key=len), [results[winner]]):
        return Ruling()
    return Ruling(wrong, "the other nodes")


def _votes(query: Query, results: Mapping[str, bytes], known: Differences) -> dict[str, str]:
    """Group the nodes into camps for a majority vote: nodes whose results contradict the same set of nodes form one
    camp. Returns each node's camp, named after its first node. A node that contradicts nobody is left out."""
    rivals: dict[str, set[str]] = {}
    for one, other in combinations(results, 2):
        if evidence.contradicts(query, results[one], results[other], known):
            rivals.setdefault(one, set()).add(other)
            rivals.setdefault(other, set()).add(one)
    return {node: next(other for other in rivals if rivals[other] == own) for node, own in rivals.items()}


def _has_less(result: bytes, others: Collection[bytes]) -> bool:
    return is_empty(result) or _length(result) < max(map(_length, others))


def _length(result: bytes) -> int:
    """The number of items in a JSON result that is a list, or of transactions in one that is a block; otherwise 0."""
    items = evidence.parse(result)
    if isinstance(items, dict):
        items = items.get("transactions")
    return len(items) if isinstance(items, list) else 0
