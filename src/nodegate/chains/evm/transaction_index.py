"""Finds how far back an EVM node can look up transactions by hash, unless `eth_capabilities` reports it.

By default, geth and its forks keep all blocks and receipts, but index only the transactions of the last 2,350,000
blocks. They return null for an older hash.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from nodegate.base.text.placeholders import dig
from nodegate.chains.evm import history
from nodegate.chains.evm.checks import is_offered
from nodegate.chains.evm.headers import block_call
from nodegate.kinds.adapter import Conversation, is_on
from nodegate.kinds.fields import optional_hash
from nodegate.kinds.jsonrpc import Call, Reply, batch, parse_batch
from nodegate.kinds.sampling import Finding, Search
from nodegate.model import Node, Scalar

SEARCH: Final = Search(
    first_option=history.FIRST_INDEXED, kept_option=history.KEPT_INDEXED, precision=64, max_misses=40
)

FURTHER_BLOCKS: Final = 3
"""The number of following blocks that are fetched, in one batch, if the block chosen for testing a node's transaction
index has no transactions. Providers are not asked for them."""

_LOOKUP: Final = Call(method="eth_getTransactionByHash")


def probe_index(node: Node, height: int, latest: Mapping[str, Any]) -> Conversation[dict[str, Scalar]]:
    """Continue the search for the start of a node's transaction index, and return the newly learned options.

    `node.options` must include all options learned so far. `latest` is the node's newest block or header.
    """
    has_transactions = "transactions" in latest or "transactionsRoot" in latest
    if height <= history.PROBE_DEPTHS[0] or not has_transactions or not is_offered(node, _LOOKUP):
        return {}
    oldest = max(1, history.first(node.options, history.FIRST_BLOCK, height) or 0)
    further = FURTHER_BLOCKS if is_on(node, "batch", default=True) and not node.is_provider else 0
    return (yield from SEARCH.advance(node, height, partial(_sample, further), oldest=oldest))


def _sample(further: int, height: int) -> Conversation[Finding]:
    """Test whether the node finds a block's first transaction by its hash. The first is used because some chains append
    system transactions that no node indexes."""
    block = yield from history.ask(block_call(hex(height)))
    if not history.is_conclusive(block):
        return Finding.FAILED
    transaction = _first_transaction([block])
    if transaction is None and further:
        calls = [block_call(hex(height + 1 + step)) for step in range(further)]
        (response,) = yield (replace(batch(calls), optional=True),)
        transaction = _first_transaction(parse_batch(calls, response) or ())
    if transaction is None:
        return Finding.NOTHING
    reply = yield from history.ask(replace(_LOOKUP, params=(transaction,)))
    if reply.error is not None:  # geth also returns an error while it builds its index
        return Finding.FAILED
    return Finding.LACKS if reply.result is None else Finding.HAS


def _first_transaction(blocks: Iterable[Reply]) -> str | None:
    return next(filter(None, (optional_hash(dig(block.result, "transactions.0")) for block in blocks)), None)
