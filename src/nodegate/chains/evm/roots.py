"""Checks EVM blocks and receipts against their hashes."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from nodegate.base.process.offload import offload
from nodegate.chains.evm import proofs as evm_proofs
from nodegate.relay.cache.evidence import Query, block_query, parse
from nodegate.relay.cache.proofs import Fetch
from nodegate.relay.known_calls import RECEIPTS


class Root(StrEnum):
    HEADER = "header"
    TRANSACTIONS = "transactions"
    WITHDRAWALS = "withdrawals"
    RECEIPTS = "receipts"


Matches = dict[Root, bool]
"""Whether each part of a block matches its hash. Parts that cannot be checked are absent."""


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
    matches = {Root.HEADER: evm_proofs.header_matches(block)}
    _add(matches, Root.RECEIPTS, result, is_match=evm_proofs.receipts_match(block, result))
    return matches


def _block_matches(block: Mapping[str, Any], full: Mapping[str, Any]) -> Matches:
    matches = {Root.HEADER: evm_proofs.header_matches(block)}
    transactions: Any = full.get("transactions")
    if evm_proofs.are_standard(transactions):
        is_listed = full is block or block["transactions"] == [each.get("hash") for each in transactions]
        whole = {**block, "transactions": transactions}
        _add(
            matches,
            Root.TRANSACTIONS,
            transactions,
            is_match=is_listed and evm_proofs.transactions_match(whole),
        )
    # OP Stack blocks have an empty list of withdrawals, but use `withdrawalsRoot` for something else. To exclude them,
    # an empty list is checked against that root only if the block's transactions are in Ethereum's format.
    if block.get("withdrawals") or Root.TRANSACTIONS in matches:
        _add(
            matches, Root.WITHDRAWALS, block.get("withdrawals"), is_match=evm_proofs.withdrawals_match(block)
        )
    return matches


def _add(matches: Matches, part: Root, items: object, *, is_match: bool) -> None:
    """Record whether a block's transactions, withdrawals or receipts match their root in the header.

    A recorded match is taken as proof that the check works on this chain. So an empty list's match is left out: it also
    occurs on chains that compute roots differently, such as Cronos."""
    if items or not is_match:
        matches[part] = is_match
