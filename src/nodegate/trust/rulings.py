"""Decides which nodes are wrong when their results about finalized blocks differ. The block's hashes decide if they
can, and otherwise the majority.

Only nodes whose results may be cached take part, which excludes third parties."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import combinations, permutations
from typing import Any, NamedTuple

from nodegate.chains.evm import proofs as evm_proofs
from nodegate.chains.evm.checks import log_content
from nodegate.errors import Malformed
from nodegate.kinds.differences import Differences
from nodegate.kinds.fields import optional_quantity
from nodegate.model.trust import Trust
from nodegate.relay.cache import evidence, logs, roots
from nodegate.relay.cache.calls import is_empty
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.roots import Fetch, Part
from nodegate.relay.subscriptions.topics import is_log, parse_filter

_Log = tuple[int, tuple[str, ...]]
"""The identity of an EVM event log: its block number, and the fields that the block's receipts root covers."""


class Ruling(NamedTuple):
    """The decision about a call for which nodes returned different results: which nodes are `wrong`, and a phrase that
    names the `evidence`. Both are empty if nothing shows who is right."""

    wrong: frozenset[str] = frozenset()
    evidence: str = ""


async def settle(
    query: Query, height: int, results: Mapping[str, bytes], nodes: Mapping[str, Fetch], known: Differences
) -> Ruling | None:
    """Decide which nodes are wrong, given their `results` of a query about the block at `height`. `nodes` has a
    function per node for fetching more evidence.

    Returns None if the results agree, apart from missing fields and the `known` differences between correct nodes."""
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
    # Leave the dispute undecided if the majority has less data than the minority. Nodes restored from the same snapshot
    # can all lack the same data.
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


# Proving that a node's result of eth_getLogs lacks a log


async def _lacking_logs(
    query: Query, results: Mapping[str, bytes], nodes: Mapping[str, Fetch]
) -> frozenset[str]:
    """The nodes whose result lacks an event log that the block's receipts prove to exist. For each node, only its first
    missing log is checked."""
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
    """Whether the log's block provably contains it more than `count` times.

    `suspect` queries the node that lacks the log, and `holder` a node that returned it. The proof is the suspect's own
    receipts, or else the holder's receipts if they match the receipts root in the suspect's block header."""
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
