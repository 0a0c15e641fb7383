"""Checks of EVM nodes: block hashes, and the logs, a receipt and a balance of one block."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, Final

from nodegate.common.model import (
    BlockRef,
    BlockReport,
    BlockSample,
    Check,
    Evidence,
    Node,
    Plausibility,
    Reading,
    SpotCheck,
)
from nodegate.nodes.kinds.adapter import Conversation, is_on
from nodegate.nodes.kinds.checks.documents import dig
from nodegate.nodes.kinds.fields import optional_hash, optional_quantity
from nodegate.nodes.kinds.jsonrpc import Call, Reply, batch, parse_batch, parse_single, single

BLOOM_BITS: Final = 2048
BITS_PER_ENTRY: Final = 3
"""A logs bloom sets up to three bits for each address and topic."""

_BLOOM: Final = re.compile(r"0x[0-9a-fA-F]{512}")
_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{40}")
_QUANTITY: Final = re.compile(r"0x[0-9a-fA-F]{1,64}")
_ZERO_ADDRESS: Final = "0x" + "0" * 40


def blocks(node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
    """Request the blocks at `heights`, and the tagged ones."""
    names = (*map(hex, heights), "latest", "safe", "finalized")
    replies = yield from _send(
        node, [Call(method="eth_getBlockByNumber", params=(name, False)) for name in names]
    )
    *numbered, latest, safe, finalized = (_sample(reply.result) for reply in replies)
    samples = {
        height: each
        for height, each in zip(heights, numbered, strict=True)
        if each and each.block.height == height
    }
    hashes = {
        each.block.height: each.block.hash for each in (*samples.values(), latest, safe, finalized) if each
    }
    return BlockReport(
        hashes=hashes, samples=samples, safe=safe.block if safe else None, finalized=finalized.block if finalized else None
    )  # fmt: skip


def _sample(block: Any) -> BlockSample | None:
    height, block_hash = optional_quantity(dig(block, "number")), optional_hash(dig(block, "hash"))
    if height is None or block_hash is None:
        return None
    bloom, miner, transactions = (
        str(block.get("logsBloom")),
        str(block.get("miner")),
        block.get("transactions"),
    )
    bits = int(bloom, 16).bit_count() if _BLOOM.fullmatch(bloom) else None
    # The middle one, since system transactions, on which clients differ, come first or last.
    middle = (
        transactions[(len(transactions) - 1) // 2]
        if isinstance(transactions, list) and transactions
        else None
    )
    return BlockSample(
        block=BlockRef(height=height, hash=block_hash),
        bloom_bits=None if bits == BLOOM_BITS else bits,  # chains without blooms set all bits
        transaction=optional_hash(middle),
        account=miner.lower() if _ADDRESS.fullmatch(miner) else _ZERO_ADDRESS,
    )


def data(node: Node, reading: Reading, spot: SpotCheck) -> Conversation[dict[Check, Evidence]]:
    """Request the data of a spot check, except what the node is known not to have."""
    sample, found = spot.activity, {}
    number = hex(sample.block.height)
    calls = {
        Check.STATE: Call(method="eth_getBalance", params=(spot.state.account, hex(spot.state.block.height)))
    }
    has_receipts = max(reading.first_receipt or 0, reading.first_block or 0) < max(1, sample.block.height)
    if has_receipts and sample.transaction is not None:
        calls[Check.RECEIPT] = Call(method="eth_getTransactionReceipt", params=(sample.transaction,))
    calls = {check: call for check, call in calls.items() if _is_offered(node, call)}
    replies = yield from _send(node, list(calls.values()))
    for check, reply in zip(calls, replies, strict=True):
        if reply.error is None:
            found[check] = _balance(reply.result) if check is Check.STATE else _receipt(reply.result)
    # A range, not the block's hash: only a range uses the node's log index. It is sent alone, as it may be truncated.
    logs = Call(method="eth_getLogs", params=({"fromBlock": number, "toBlock": number},))
    if has_receipts and _is_offered(node, logs):
        (response,) = yield (single(logs),)
        if (reply := parse_single(logs, response)).error is None:
            found[Check.LOGS] = _logs(reply.result, sample, truncated=response.partial)
    return found


def _is_offered(node: Node, call: Call) -> bool:
    patterns = () if node.provider is None else node.provider.methods
    return not patterns or any(fnmatchcase(call.method, pattern) for pattern in patterns)


def _send(node: Node, calls: Sequence[Call]) -> Conversation[tuple[Reply, ...]]:
    """Send the calls as a batch if the node takes it, otherwise singly: in turn, if a provider counts them."""
    max_batch = None if node.provider is None else node.provider.max_batch
    if len(calls) > 1 and is_on(node, "batch", default=True) and len(calls) <= (max_batch or len(calls)):
        (response,) = yield (batch(calls),)
        # Only a truncated batch is repeated: a node that refuses batches has the option from its probes.
        if not response.partial:
            return parse_batch(calls, response) or tuple(
                Reply(method=each.method, error="failed") for each in calls
            )
    responses = yield tuple(replace(single(call), parallel=node.provider is None) for call in calls)
    return tuple(map(parse_single, calls, responses))


def _balance(result: Any) -> Evidence:
    if isinstance(result, str) and _QUANTITY.fullmatch(result):
        result = int(result, 16)
    if type(result) is not int or result.bit_length() > 256:
        return Evidence(digest="", summary="not a number", plausibility=Plausibility.INCOMPLETE)
    return Evidence(digest=hex(result), summary=f"{result:,} wei")


def _receipt(result: Any) -> Evidence:
    """Compares the fields that the block's receipts root covers; clients differ in the others."""
    if not isinstance(result, dict):
        return Evidence(digest="", summary="no receipt", plausibility=Plausibility.MISSING)
    status, gas = (optional_quantity(result.get(name)) for name in ("status", "cumulativeGasUsed"))
    logs = _entries(result.get("logs"))
    digest = _digest([status, gas, logs])
    return Evidence(
        digest=digest, summary=f"a receipt with status {status} and {_count(logs)} (digest {digest})"
    )


def _logs(result: Any, sample: BlockSample, *, truncated: bool) -> Evidence:
    if truncated:
        return Evidence(digest=None, summary="more logs than `probe.max_bytes` holds")
    logs, bits = _entries(result), sample.bloom_bits or 0
    if not logs:
        # Only an empty bloom proves that there are none; without a bloom, any logs are more plausible.
        unproven = Plausibility.MISSING if bits else Plausibility.INCOMPLETE
        return Evidence(
            digest="",
            summary="no logs",
            plausibility=Plausibility.CONSISTENT if sample.bloom_bits == 0 else unproven,
        )
    is_short = bits > BITS_PER_ENTRY * len({entry for *entries, _ in logs for entry in entries})
    digest = _digest(logs)
    return Evidence(
        digest=digest,
        summary=f"{_count(logs)} (digest {digest})",
        plausibility=Plausibility.INCOMPLETE if is_short else Plausibility.CONSISTENT,
    )


def _entries(logs: Any) -> list[tuple[str, ...]]:
    """Each log as its address, topics and data, sorted: clients differ in order, indexes and further fields."""
    found = []
    for each in logs if isinstance(logs, list) else ():
        log: Mapping[str, Any] = each if isinstance(each, dict) else {}
        topics = log["topics"] if isinstance(log.get("topics"), list) else []
        fields = (log.get("address"), *topics, log.get("data"))
        found.append(tuple(field.lower() if isinstance(field, str) else "" for field in fields))
    return sorted(found)


def _count(logs: Sequence[object]) -> str:
    return f"{len(logs):,} log{'' if len(logs) == 1 else 's'}"


def _digest(value: object) -> str:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=4).hexdigest()
