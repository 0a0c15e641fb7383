"""Checks a block's logs against the block's own data: its receipts, or else its bloom. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from nodegate.chains.evm.blooms import bloom_of, entries_of, lacks_logs
from nodegate.chains.evm.relay.recent_blocks import Block
from nodegate.chains.evm.topics import is_log

Log = dict[str, Any]


def logs_in_receipts(block: Block, receipts: object) -> list[Log] | None:
    """The logs in a result of eth_getBlockReceipts; None unless it has a receipt for each transaction."""
    if not isinstance(receipts, list) or len(receipts) < (block.transactions or 0):
        return None
    logs: list[Log] = []
    for receipt in receipts:
        if not isinstance(receipt, dict):
            return None
        if isinstance(own := receipt.get("logs"), list):
            logs.extend(filter(is_log, own))
    return logs


def contradicts_bloom(block: Block, logs: Sequence[Log]) -> bool:
    """Return whether the block's bloom shows that some of its logs are missing from the list.

    A missing log whose address and topics all occur in other logs cannot be detected."""
    # Skip the check if the block has no bloom or no transactions. On zkSync Era, an empty block may have a non-zero
    # bloom although it has no logs.
    if not block.bloom or block.transactions == 0:
        return False
    if lacks_logs(block.bloom, logs):
        return True
    found = bloom_of(entries_of(logs))
    # Logs are missing if their bloom is a strict subset of the header's. If it has bits that the header's lacks, this
    # chain computes blooms differently, and nothing can be concluded.
    return found != block.bloom and found & ~block.bloom == 0
