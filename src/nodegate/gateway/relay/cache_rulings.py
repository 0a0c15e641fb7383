"""Decides which nodes are wrong when their results about finalized blocks differ: by a hash, or else by a majority.

Only the cache's sources take part, so no third party does."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import combinations, permutations
from typing import Any, NamedTuple

from nodegate.common.errors import Malformed
from nodegate.common.model.trust import Trust
from nodegate.nodes.kinds.differences import Differences
from nodegate.nodes.kinds.evm import proofs as evm_proofs
from nodegate.nodes.kinds.evm.checks import log_content
from nodegate.nodes.kinds.fields import optional_quantity
from nodegate.relay.cache import evidence, logs, roots
from nodegate.relay.cache.calls import is_empty
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.roots import Fetch, Part
from nodegate.relay.subscriptions.topics import is_log, parse_filter

_Log = tuple[int, tuple[str, ...]]
"""A log's height, and its hashed fields."""


class Ruling(NamedTuple):
    """The `wrong` nodes of a dispute, and the `evidence` against them. Both are empty if the dispute is undecided."""

    wrong: frozenset[str] = frozenset()
    evidence: str = ""


async def settle(
    query: Query, height: int, results: Mapping[str, bytes], nodes: Mapping[str, Fetch], known: Differences
) -> Ruling | None:
    """Judge the `nodes`' `results` of a query about the block at `height`. None if they agree, apart from missing
    fields and the `known` differences of correct nodes."""
    if len(set(results.values())) == 1:
        return None
    if query.method == logs.METHOD and (lacking := await _lacking_logs(query, results, nodes)):
        return Ruling(lacking, "the block's receipts")
    if query.method in roots.METHODS:
        matches = {
            node: await roots.check(query.method, height, results[node], nodes[node]) for node in results
        }
        if failing := await asyncio.to_thread(_failing, query, results, matches, known):
            return Ruling(failing, "the block's hashes")
    votes = await asyncio.to_thread(_votes, query, results, known)
    if not votes:
        return None
    winner = Trust().elect(votes)
    if winner is None:
        return Ruling()
    wrong = frozenset(node for node, vote in votes.items() if vote != winner)
    # A majority with less data does not win: nodes that were restored from one snapshot share its gaps.
    others = [results[node] for node in wrong]
    if await asyncio.to_thread(_has_less, results[winner], others):
        return Ruling()
    if known.pruned_state and re.fullmatch(f'"{known.pruned_state}"'.encode(), results[winner]):
        return Ruling()
    may_lack_items = "transactions" in known.varying and query.method in {logs.METHOD, roots.RECEIPTS}
    if may_lack_items and await asyncio.to_thread(_has_less, max(others, key=len), [results[winner]]):
        return Ruling()
    return Ruling(wrong, "the other nodes")


def _votes(query: Query, results: Mapping[str, bytes], known: Differences) -> dict[str, str]:
    """Each node's vote, as the name of the first node that contradicts the same nodes as it does. A node that
    contradicts none has no vote."""
    rivals: dict[str, set[str]] = {}
    for one, other in combinations(results, 2):
        if evidence.contradicts(query, results[one], results[other], known):
            rivals.setdefault(one, set()).add(other)
            rivals.setdefault(other, set()).add(one)
    return {node: next(other for other in rivals if rivals[other] == own) for node, own in rivals.items()}


def _has_less(result: bytes, others: Collection[bytes]) -> bool:
    return is_empty(result) or _length(result) < max(map(_length, others))


def _length(result: bytes) -> int:
    """The items of a list, or the transactions of a block."""
    items = roots.parse(result)
    if isinstance(items, dict):
        items = items.get("transactions")
    return len(items) if isinstance(items, list) else 0


def _failing(
    query: Query, results: Mapping[str, bytes], matches: Mapping[str, roots.Matches], known: Differences
) -> frozenset[str]:
    """The nodes whose result fails a hash check, and contradicts a result that passes it. The contradiction is required
    because a result that merely lacks a hashed field fails the check too."""
    return frozenset(
        node
        for node, other in permutations(matches, 2)
        if any(matches[node].get(part) is False and matches[other].get(part) for part in Part)
        and evidence.contradicts(query, results[node], results[other], known, evm_proofs.HASHED_FIELDS)
    )


# Logs


async def _lacking_logs(
    query: Query, results: Mapping[str, bytes], nodes: Mapping[str, Fetch]
) -> frozenset[str]:
    """The nodes that lack a log which provably exists. One log is tried for each node."""
    counts = {
        node: await asyncio.to_thread(_matching_logs, query, result) for node, result in results.items()
    }
    lacking = set()
    for node, own in counts.items():
        missing = next(((other, log) for other in counts for log in counts[other] - own), None)
        if missing is not None:
            holder, log = missing
            if await _exceeds(log, own[log], nodes[node], nodes[holder]):
                lacking.add(node)
    return frozenset(lacking)


async def _exceeds(log: _Log, count: int, suspect: Fetch, holder: Fetch) -> bool:
    """Whether the block provably has this log more than `count` times. The proof is the `suspect`'s own receipts, or
    the `holder`'s if they match the suspect's receipts root."""
    height = log[0]
    query = Query(method=roots.RECEIPTS, params=[hex(height)])
    receipts = await asyncio.to_thread(roots.parse, await suspect(query))
    if _logs_in(receipts)[log] > count:
        return True
    receipts = await asyncio.to_thread(roots.parse, await holder(query))
    header = roots.parse(await suspect(roots.block_query(height, is_full=False)))
    is_proven = await asyncio.to_thread(evm_proofs.receipts_match, header, receipts)
    return is_proven and _logs_in(receipts)[log] > count


def _matching_logs(query: Query, result: bytes) -> Counter[_Log]:
    """Count the logs in a result that match the query's filter. Others are left out, so that a node that ignores the
    filter does not make the other nodes look incomplete."""
    with suppress(Malformed, LookupError, TypeError):
        wanted = parse_filter(query.params[0])
        return Counter(_identify(log) for log in roots.parse(result) if is_log(log) and wanted.matches(log))
    return Counter()


def _logs_in(receipts: Any) -> Counter[_Log]:
    with suppress(LookupError, TypeError):
        return Counter(_identify(log) for receipt in receipts for log in receipt["logs"] if is_log(log))
    return Counter()


def _identify(log: Mapping[str, Any]) -> _Log:
    return optional_quantity(log.get("blockNumber")) or 0, log_content(log)
