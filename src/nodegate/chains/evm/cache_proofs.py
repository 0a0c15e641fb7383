"""Proves EVM blocks, receipts and logs right or wrong, for the cache and for disputes between nodes."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from itertools import permutations
from typing import Any, ClassVar

from nodegate.chains.evm import proofs as evm_proofs
from nodegate.chains.evm.checks import log_content
from nodegate.chains.evm.roots import Matches, Root, check
from nodegate.chains.evm.topics import is_log, parse_filter
from nodegate.errors import Malformed
from nodegate.kinds.differences import Differences
from nodegate.kinds.fields import optional_quantity
from nodegate.relay.cache import evidence
from nodegate.relay.cache.evidence import Query, block_query, parse
from nodegate.relay.cache.proofs import Fetch, Ruling
from nodegate.relay.known_calls import BLOCK_BY_HASH, BLOCK_BY_NUMBER, LOGS, RECEIPTS

MAX_FAILURES = 100
"""The number of failures after which a hash check that has never passed is assumed not to work on this chain."""

_Log = tuple[int, tuple[str, ...]]
"""The identity of an EVM event log: its block number, and the fields that the block's receipts root covers."""


class Part:
    """Checks blocks and receipts that only one node has returned against their header's hashes, before they are cached.

    Not every chain computes Merkle roots like Ethereum, so a mismatch alone proves nothing. A result with a mismatching
    root is rejected in two cases:

    - The same type of root has matched in another block of this chain.
    - The header matches its block hash by Ethereum's rules, so the roots probably follow them too. This catches damage
      in the first blocks seen. It stops applying once that type of root has failed many times and never matched."""

    methods: ClassVar = frozenset({BLOCK_BY_NUMBER, BLOCK_BY_HASH, RECEIPTS, LOGS})

    def __init__(self) -> None:
        self._passed: set[Root] = set()
        self._failures: Counter[Root] = Counter()
        """How often each part of a block has failed its hash check, or could not be checked."""
        self._header_heights: tuple[int, int] | None = None
        """The lowest and the highest height at which a header has matched its block hash."""

    async def accepts(self, method: str, height: int, value: bytes, fetch: Fetch | None) -> bool:
        """Whether a block, or a block's receipts, passes the hash checks that work on this chain.

        `fetch` gets further data from a node, such as the header to check receipts against. If it is None, the checks
        that need further data are skipped."""
        if method == LOGS:
            return True
        body = Root.RECEIPTS if method == RECEIPTS else Root.TRANSACTIONS
        responses: list[bytes | None] = []

        async def fetch_if_useful(query: Query) -> bytes | None:
            if fetch is None or not self._may_apply(body):
                return None
            responses.append(await fetch(query))
            return responses[-1]

        matches = await check(method, height, value, fetch_if_useful)
        if None in responses:
            matches[body] = False
        elif responses and body not in matches:
            self._failures[body] += 1
        return self._record_and_decide(height, matches)

    async def rule(
        self,
        query: Query,
        height: int,
        results: Mapping[str, bytes],
        nodes: Mapping[str, Fetch],
        known: Differences,
    ) -> Ruling | None:
        if query.method == LOGS:
            lacking = await _lacking_logs(query, results, nodes)
            return Ruling(lacking, "the block's receipts") if lacking else None
        matches = {node: await check(query.method, height, results[node], nodes[node]) for node in results}
        failing = await asyncio.to_thread(_failing, query, results, matches, known)
        return Ruling(failing, "the block's hashes") if failing else None

    def _may_apply(self, part: Root) -> bool:
        return part in self._passed or self._failures[part] < MAX_FAILURES

    def _record_and_decide(self, height: int, matches: Matches) -> bool:
        has_header = matches.pop(Root.HEADER, None)
        failed = [part for part, is_match in matches.items() if not is_match]
        self._passed.update(matches.keys() - failed)
        self._failures.update(failed)
        low, high = self._header_heights or (height, height)
        if has_header:
            self._header_heights = min(low, height), max(high, height)
            return not any(map(self._may_apply, failed))
        # A header that does not match its block hash is rejected only if headers both below and above it have matched.
        # Otherwise a hard fork may just have changed the header's format.
        if has_header is False and low < height < high:
            return False
        return self._passed.isdisjoint(failed)


def _failing(
    query: Query, results: Mapping[str, bytes], matches: Mapping[str, Matches], known: Differences
) -> frozenset[str]:
    """The nodes whose result fails a hash check, and contradicts a result that passes it. The contradiction is required
    because a result that merely lacks a hashed field fails the check too."""
    return frozenset(
        node
        for node, other in permutations(matches, 2)
        if any(matches[node].get(part) is False and matches[other].get(part) for part in Root)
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
    query = Query(method=RECEIPTS, params=[hex(height)])
    receipts = await asyncio.to_thread(parse, await suspect(query))
    if _logs_in(receipts)[log] > count:
        return True
    receipts = await asyncio.to_thread(parse, await holder(query))
    header = parse(await suspect(block_query(height, is_full=False)))
    is_proven = await asyncio.to_thread(evm_proofs.receipts_match, header, receipts)
    return is_proven and _logs_in(receipts)[log] > count


def _matching_logs(query: Query, result: bytes) -> Counter[_Log]:
    """Count the logs in a result that match the query's filter. Others are left out, so that a node that ignores the
    filter does not make the other nodes look incomplete."""
    with suppress(Malformed, LookupError, TypeError):
        wanted = parse_filter(query.params[0])
        return Counter(_identify(log) for log in parse(result) if is_log(log) and wanted.matches(log))
    return Counter()


def _logs_in(receipts: Any) -> Counter[_Log]:
    with suppress(LookupError, TypeError):
        return Counter(_identify(log) for receipt in receipts for log in receipt["logs"] if is_log(log))
    return Counter()


def _identify(log: Mapping[str, Any]) -> _Log:
    return optional_quantity(log.get("blockNumber")) or 0, log_content(log)
