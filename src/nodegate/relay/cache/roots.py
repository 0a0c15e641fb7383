"""Checks EVM blocks and receipts against their hashes, and learns which of these checks work on each pool's chain."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from enum import StrEnum
from typing import Any

import msgspec

from nodegate.base.process.offload import offload
from nodegate.chains.evm import proofs as evm_proofs
from nodegate.relay.cache.evidence import Query

BLOCKS = frozenset({"eth_getBlockByNumber", "eth_getBlockByHash"})
RECEIPTS = "eth_getBlockReceipts"
METHODS = BLOCKS | {RECEIPTS}

MAX_FAILURES = 100
"""The number of failures after which a hash check that has never passed is assumed not to work on this chain."""

Fetch = Callable[[Query], Awaitable[bytes | None]]
"""Sends a query to one node, and returns its result, or None on failure."""


class Part(StrEnum):
    HEADER = "header"
    TRANSACTIONS = "transactions"
    WITHDRAWALS = "withdrawals"
    RECEIPTS = "receipts"


Matches = dict[Part, bool]
"""Whether each part of a block matches its hash. Parts that cannot be checked are absent."""


def block_query(height: int, *, is_full: bool) -> Query:
    return Query(method="eth_getBlockByNumber", params=[hex(height), is_full])


def parse(value: bytes | None) -> Any:
    """Parse a result's JSON. Return None if the result is missing or malformed."""
    try:
        return msgspec.json.decode(value or b"null")
    except (ValueError, RecursionError):
        return None


async def check(method: str, height: int, value: bytes, fetch: Fetch) -> Matches:
    """Check a block, or a block's receipts, against the hashes in its header.

    `fetch` supplies what the result lacks: the header for receipts, or the transactions of a block that lists only
    their hashes."""
    result = await offload(len(value), parse, value)
    query = _further_query(method, height, result)
    further = await fetch(query) if query else None
    return await offload(len(value) + len(further or b""), _matches, result, further)


def _further_query(method: str, height: int, result: Any) -> Query | None:
    if method == RECEIPTS:
        return block_query(height, is_full=False) if evm_proofs.are_standard(result) else None
    if _lists_hashes(result) and "transactionsRoot" in result:
        return block_query(height, is_full=True)
    return None


def _lists_hashes(block: Any) -> bool:
    transactions = block.get("transactions") if isinstance(block, dict) else None
    return isinstance(transactions, list) and any(isinstance(each, str) for each in transactions)


def _matches(result: Any, further: bytes | None) -> Matches:
    block = parse(further)
    if isinstance(result, dict):
        return _block_matches(result, block if isinstance(block, dict) else result)
    if not isinstance(block, dict):
        return {}
    matches = {Part.HEADER: evm_proofs.header_matches(block)}
    _add(matches, Part.RECEIPTS, result, is_match=evm_proofs.receipts_match(block, result))
    return matches


def _block_matches(block: Mapping[str, Any], full: Mapping[str, Any]) -> Matches:
    matches = {Part.HEADER: evm_proofs.header_matches(block)}
    transactions: Any = full.get("transactions")
    if evm_proofs.are_standard(transactions):
        is_listed = full is block or block["transactions"] == [each.get("hash") for each in transactions]
        whole = {**block, "transactions": transactions}
        _add(
            matches,
            Part.TRANSACTIONS,
            transactions,
            is_match=is_listed and evm_proofs.transactions_match(whole),
        )
    # OP Stack blocks have an empty list of withdrawals, but use `withdrawalsRoot` for something else. To exclude them,
    # an empty list is checked against that root only if the block's transactions are in Ethereum's format.
    if block.get("withdrawals") or Part.TRANSACTIONS in matches:
        _add(
            matches, Part.WITHDRAWALS, block.get("withdrawals"), is_match=evm_proofs.withdrawals_match(block)
        )
    return matches


def _add(matches: Matches, part: Part, items: object, *, is_match: bool) -> None:
    """Record whether a block's transactions, withdrawals or receipts match their root in the header.

    A recorded match is taken as proof that the check works on this chain. So an empty list's match is left out: it also
    occurs on chains that compute roots differently, such as Cronos."""
    if items or not is_match:
        matches[part] = is_match


class ChainChecks:
    """Checks blocks and receipts that only one node has returned against their header's hashes, before they are cached.

    Not every chain computes Merkle roots like Ethereum, so a mismatch alone proves nothing. A result with a mismatching
    root is rejected in two cases:

    - The same type of root has matched in another block of this chain.
    - The header matches its block hash by Ethereum's rules, so the roots probably follow them too. This catches damage
      in the first blocks seen. It stops applying once that type of root has failed many times and never matched."""

    def __init__(self) -> None:
        self._passed: set[Part] = set()
        self._failures: Counter[Part] = Counter()
        """How often each part of a block has failed its hash check, or could not be checked."""
        self._header_heights: tuple[int, int] | None = None
        """The lowest and the highest height at which a header has matched its block hash."""

    async def accepts(self, method: str, height: int, value: bytes, fetch: Fetch | None) -> bool:
        """Whether a block, or a block's receipts, passes the hash checks that work on this chain.

        `fetch` gets further data from a node, such as the header to check receipts against. If it is None, the checks
        that need further data are skipped."""
        body = Part.RECEIPTS if method == RECEIPTS else Part.TRANSACTIONS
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

    def _may_apply(self, part: Part) -> bool:
        return part in self._passed or self._failures[part] < MAX_FAILURES

    def _record_and_decide(self, height: int, matches: Matches) -> bool:
        has_header = matches.pop(Part.HEADER, None)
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
