"""Checks of EVM nodes: block hashes, and the logs, a receipt and a balance of one block."""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, Final

from nodegate.base.text.formats import plural
from nodegate.chains.evm.blooms import bloom_of, entries_of, lacks_logs, parse_bloom
from nodegate.chains.evm.headers import block_call, header_call
from nodegate.chains.evm.proofs import header_matches
from nodegate.kinds.adapter import Conversation, is_on
from nodegate.kinds.differences import Comparison, Differences, Level, differences_of
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_hash, optional_quantity, parse_balance
from nodegate.kinds.jsonrpc import Call, Reply, batch, parse_batch, parse_single, single
from nodegate.model import (
    BlockRef,
    BlockReport,
    BlockSample,
    Check,
    Evidence,
    LatestState,
    Node,
    Plausibility,
    Reading,
    SpotCheck,
)

_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{40}")
_ZERO_ADDRESS: Final = "0x" + "0" * 40
_NOTATION: Final = Comparison(Level.EQUIVALENT, Differences())


def blocks(
    node: Node, heights: Sequence[int], *, with_transactions: bool = True
) -> Conversation[BlockReport]:
    """Request the blocks at `heights`, and the latest, safe and finalized ones. Headers suffice unless
    `with_transactions` is set, which only a spot check needs."""
    calls = [block_call(name) if with_transactions else header_call(node, name) for name in map(hex, heights)]
    calls += (header_call(node, tag) for tag in ("latest", "safe", "finalized"))
    replies = yield from send(node, calls)
    *numbered, latest, safe, finalized = (sample_of(reply.result) for reply in replies)
    samples = {
        height: replace(each, is_proven=header_matches(reply.result))
        for height, each, reply in zip(heights, numbered, replies, strict=False)
        if each and each.block.height == height
    }
    hashes = {
        each.block.height: each.block.hash for each in (*samples.values(), latest, safe, finalized) if each
    }
    return BlockReport(
        hashes=hashes,
        head=latest.block if latest else None,
        samples=samples,
        safe=safe.block if safe else None,
        finalized=finalized.block if finalized else None,
    )


def _block_in(reply: Reply) -> BlockRef | None:
    sample = sample_of(reply.result)
    return None if sample is None else sample.block


def sample_of(block: Any) -> BlockSample | None:
    height = optional_quantity(dig(block, "number"))
    block_hash = optional_hash(dig(block, "hash"))
    if height is None or block_hash is None:
        return None
    miner = str(block.get("miner"))
    transactions = block.get("transactions")
    # Sample the middle transaction, because system transactions, on which clients differ, come first or last.
    middle = None
    if isinstance(transactions, list) and transactions:
        middle = transactions[(len(transactions) - 1) // 2]
    return BlockSample(
        block=BlockRef(height=height, hash=block_hash),
        bloom=parse_bloom(block.get("logsBloom")),
        transaction=optional_hash(middle),
        account=miner.lower() if _ADDRESS.fullmatch(miner) else _ZERO_ADDRESS,
    )


def data(node: Node, reading: Reading, spot: SpotCheck) -> Conversation[dict[Check, Evidence]]:
    """Request the logs, receipt and balance that `spot` names from one node, and summarise each for comparison. Data
    that the node has pruned, according to its last probe result `reading`, is skipped."""
    # A balance at the head counts only if the head has not moved, so the head must be read before it. Normally the head
    # that was fetched with the block hashes serves. For a paid provider it does not: its calls may be sent one by one,
    # so that head would often be outdated, and repeating the balance calls costs quota.
    head = spot.heads.get(node.id) if node.paid_plan is None else None
    state_calls = _state_calls(node, spot.state) if head else ()
    receipt_calls = _receipt_calls(node, reading, spot.activity)
    if spot.is_recheck and state_calls:
        # This check may eject the node, so request its current head in the same batch. On a fast chain the head read
        # earlier is outdated by now, and having to repeat the balance calls would delay the ejection.
        latest, *replies = yield from send(node, [header_call(node, "latest"), *state_calls, *receipt_calls])
        head = _block_in(latest)
    else:
        replies = list((yield from send(node, [*state_calls, *receipt_calls])))
    found = yield from _activity(node, reading, spot.activity, replies[len(state_calls) :])
    state = yield from _balances(node, spot.state, head, replies[: len(state_calls)])
    if state is not None:
        found[Check.STATE] = state
    if spot.indexed is not None:
        receipts = yield from send(node, _receipt_calls(node, reading, spot.indexed))
        indexed = yield from _activity(node, reading, spot.indexed, receipts)
        for check in found.keys() & indexed.keys():
            found[check] = replace(found[check], indexed=indexed[check].items)
    if spot.is_recheck:
        # This is a repeated check, which can eject the node. The calls name blocks only by height, so discard the
        # responses if a reorg has replaced those blocks meanwhile.
        (reply,) = yield from send(node, [header_call(node, hex(spot.newest.height))])
        if _block_in(reply) != spot.newest:
            return {}
    return found


def balance_call(account: str, block: str) -> Call:
    return Call(method="eth_getBalance", params=(account, block))


def _state_calls(node: Node, sample: BlockSample) -> tuple[Call, ...]:
    """Build three calls: for the balance of `sample.account` at the sampled block, for its latest balance, and for the
    latest header. Return none if the node's provider does not offer them all."""
    at_block = balance_call(sample.account, hex(sample.block.height))
    # The head's hash is needed too, because nodes can have different heads at the same height.
    head = header_call(node, "latest")
    calls = (at_block, balance_call(sample.account, "latest"), head)
    if all(is_offered(node, call) for call in calls):
        return calls
    return ()


def _balances(
    node: Node, sample: BlockSample, head: BlockRef | None, replies: Sequence[Reply]
) -> Conversation[Evidence | None]:
    """Summarise an account's balance on a node, at the sampled block and at the head, for comparison with other nodes.

    `replies` are the two balances and the header that was read after them. `head` is the node's head from before. The
    latest balance counts only if the head has not moved, so the calls are sent again if it has, or if `replies` is
    empty.
    """
    if replies and _block_in(replies[-1]) in {head, None}:
        return _state(head, *replies)
    if not (calls := _state_calls(node, sample)):
        return None
    before, *others = yield from send(node, [header_call(node, "latest"), *calls])
    return _state(_block_in(before), *others)


def _receipt_calls(node: Node, reading: Reading, sample: BlockSample) -> tuple[Call, ...]:
    call = Call(method="eth_getTransactionReceipt", params=(sample.transaction,))
    is_indexed = _has_receipts(reading, sample) and (reading.first_indexed or 0) < max(1, sample.block.height)
    if is_indexed and sample.transaction is not None and is_offered(node, call):
        return (call,)
    return ()


def _has_receipts(reading: Reading, sample: BlockSample) -> bool:
    return max(reading.first_receipt or 0, reading.first_block or 0) < max(1, sample.block.height)


def _activity(
    node: Node, reading: Reading, sample: BlockSample, receipts: Sequence[Reply]
) -> Conversation[dict[Check, Evidence]]:
    """Request the logs of the block `sample`, and summarise them and one of its receipts for comparison with other
    nodes. `receipts` has the node's reply to the request for that receipt, or is empty if none was sent."""
    found = {}
    receipt = None
    if receipts and receipts[0].error is None:
        receipt = receipts[0].result
        found[Check.RECEIPT] = _receipt(receipt, differences_of("evm", reading.chain or ""))
    # Query by range, not by block hash, because only a range uses the node's log index. The call is not batched,
    # because its response may be truncated.
    number = hex(sample.block.height)
    logs = Call(method="eth_getLogs", params=({"fromBlock": number, "toBlock": number},))
    if _has_receipts(reading, sample) and is_offered(node, logs):
        (response,) = yield (single(logs),)
        if (reply := parse_single(logs, response)).error is None:
            found[Check.LOGS] = _logs(reply.result, sample, receipt, truncated=response.partial)
    return found


def is_offered(node: Node, call: Call) -> bool:
    if node.provider is None or not node.provider.methods:
        return True
    return any(fnmatchcase(call.method, pattern) for pattern in node.provider.methods)


def send(node: Node, calls: Sequence[Call]) -> Conversation[tuple[Reply, ...]]:
    """Send the calls as a batch if the node accepts one, otherwise singly. Single calls run in parallel, except to a
    metered provider."""
    if not calls:
        return ()
    max_batch = None if node.provider is None else node.provider.max_batch
    if len(calls) > 1 and is_on(node, "batch", default=True) and len(calls) <= (max_batch or len(calls)):
        (response,) = yield (batch(calls),)
        # Fall back to single calls only if the batch's response was truncated. A rejected batch needs no fallback here,
        # because the health probes disable batches for such a node.
        if not response.partial:
            return parse_batch(calls, response) or tuple(
                Reply(method=each.method, error="failed") for each in calls
            )
    responses = yield tuple(replace(single(call), parallel=node.paid_plan is None) for call in calls)
    return tuple(map(parse_single, calls, responses))


def _state(head: BlockRef | None, at_block: Reply, at_head: Reply, head_after: Reply) -> Evidence | None:
    if at_block.error is not None:
        return None
    latest = None
    if head is not None and at_head.error is None and head == _block_in(head_after):
        latest = LatestState(head=head, digest=_balance_digest(at_head.result))
    if (balance := parse_balance(at_block.result)) is None:
        return Evidence(digest="", summary="not a number", plausibility=Plausibility.INCOMPLETE)
    return Evidence(digest=hex(balance), summary=f"{balance:,} wei", latest=latest)


def _balance_digest(result: Any) -> str:
    balance = parse_balance(result)
    if balance is None:
        return ""
    return hex(balance)


def _receipt(result: Any, known: Differences) -> Evidence:
    """Summarise a receipt for comparison. Only fields that the block's receipts root covers are used, because clients
    differ in the others."""
    if not isinstance(result, dict):
        return Evidence(digest="", summary="no receipt", plausibility=Plausibility.MISSING, items=frozenset())
    status, gas = (optional_quantity(result.get(name)) for name in ("status", "cumulativeGasUsed"))
    logs = _entries(result.get("logs"))
    digest = _digest([status, gas, logs])
    summary = f"a receipt with status {status} and {plural(len(logs), 'log')} (digest {digest})"
    values = {"status": status, "cumulativeGasUsed": gas, "logs": logs}
    ignored = Comparison(Level.CONSISTENT, known).ignored("")
    present = (name for name in values if result.get(name) is not None)
    fields = {name: _digest(values[name]) for name in present if name not in ignored}
    return Evidence(digest=digest, summary=summary, items=frozenset({digest}), fields=fields)


def _logs(result: Any, sample: BlockSample, receipt: Any, *, truncated: bool) -> Evidence:
    if truncated:
        return Evidence(digest=None, summary="more logs than `probe.max_bytes` holds")
    logs = result if isinstance(result, list) else []
    entries = _entries(logs)
    bloom = sample.bloom
    own_bloom = 0
    in_bloom = None
    if bloom is not None:
        own_bloom = bloom_of(entries_of(logs))
        in_bloom = bloom & own_bloom == own_bloom
    plausibility = Plausibility.CONSISTENT
    # A non-zero bloom implies logs only if the block has transactions: some chains set bloom bits in empty blocks.
    if bloom and sample.transaction is not None and not logs:
        plausibility = Plausibility.MISSING
    elif lacks_logs(bloom, logs) or not set(entries).issuperset(_entries(dig(receipt, "logs"))):
        plausibility = Plausibility.INCOMPLETE
    elif bloom and bloom & own_bloom == bloom:
        plausibility = Plausibility.EXACT
    digest = _digest(entries)
    return Evidence(
        digest=digest,
        summary=f"{plural(len(entries), 'log')} (digest {digest})" if entries else "no logs",
        plausibility=plausibility,
        items=frozenset(
            _digest([entry, repeat]) for entry, count in Counter(entries).items() for repeat in range(count)
        ),
        in_bloom=in_bloom,
    )


def _entries(logs: Any) -> list[tuple[str, ...]]:
    """The contents of the logs, sorted, because clients return them in different orders."""
    return sorted(map(log_content, logs)) if isinstance(logs, list) else []


def log_content(log: Any) -> tuple[str, ...]:
    """A log's address, topics and data in their normal form. Clients differ in indexes and further fields."""
    topics = dig(log, "topics")
    fields = (dig(log, "address"), *(topics if isinstance(topics, list) else ()), dig(log, "data"))
    return tuple(_NOTATION.normal_form(field) if isinstance(field, str) else "" for field in fields)


def _digest(value: object) -> str:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=4).hexdigest()
