"""Probes of what an EVM node may get wrong without an error: the logs of old blocks, and the state at a fixed block."""

from __future__ import annotations

from typing import Any

from nodegate.chains.evm.blooms import parse_entry
from nodegate.chains.evm.checks import balance_call, is_offered, sample_of, send
from nodegate.chains.evm.headers import block_call, header_call
from nodegate.chains.evm.history import is_conclusive
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_hash, optional_quantity, parse_balance
from nodegate.kinds.jsonrpc import Call, Reply
from nodegate.model import LOG_WINDOW_BLOCKS, Balances, BlockRef, LogAbsence, LogWitness, Node


def balances(node: Node, *, account: str | None, recent: int) -> Conversation[Balances | None]:
    """Read an account's balance at block 1, at the block `recent` and at the head; None after a temporary failure.
    `account` defaults to the latest block's fee recipient."""
    if account is None:
        (block,) = yield from _send(node, header_call(node, "latest"))
        if (sample := sample_of(block.result)) is None:
            return None
        account = sample.account
    replies = yield from _send(
        node, *(balance_call(account, block) for block in ("latest", "0x1", hex(recent), "latest"))
    )
    if not all(map(is_conclusive, replies)):
        return None
    before, first, at_recent, after = (parse_balance(reply.result) for reply in replies)
    latest = frozenset(each for each in (before, after) if each is not None)
    return Balances(account=account, first=first, recent=at_recent, latest=latest)


def logs(
    node: Node, *, target: LogWitness | int, head: int, trust_blooms: bool
) -> Conversation[LogWitness | LogAbsence]:
    """Ask a node for old logs. Return a block for which it has returned some, or else why none were found.

    - `target`: a block that is known to have logs, or a height at which to search that block and the next few.
    - `trust_blooms`: assume that a block has logs if it has transactions and a non-zero logs bloom.
    """
    witness = None
    if isinstance(target, LogWitness):
        witness = target
        height = target.block.height
        (reply,) = yield from _send(node, _logs_call(height, height, target.address))
    else:
        height = target
        block, reply = yield from _send(node, block_call(hex(height)), _logs_call(height, height, None))
    if (found := _witness(reply.result, height)) is not None:
        return found
    # The node has not returned the expected logs, so fetch their block to see why. It was not fetched earlier because
    # it is large and rarely needed.
    if witness is not None:
        (block,) = yield from _send(node, block_call(hex(height)))
    if not is_conclusive(block) or not is_conclusive(reply):
        return LogAbsence.FAILED
    sample = sample_of(block.result)
    if reply.error is not None or reply.result:
        return LogAbsence.UNPROVEN
    # Only a block with transactions can prove that logs are missing. Other blocks have at most system logs, which not
    # all node software returns.
    if sample is not None and sample.block.height == height and sample.transaction is not None:
        if (witness is not None and witness.block == sample.block) or (trust_blooms and sample.bloom):
            return LogAbsence.MISSING
        (receipt,) = yield from _send(
            node, Call(method="eth_getTransactionReceipt", params=(sample.transaction,))
        )
        if dig(receipt.result, "logs"):
            return LogAbsence.MISSING
    if witness is not None or height >= head:
        return LogAbsence.UNPROVEN
    window = _logs_call(height, min(head, height + LOG_WINDOW_BLOCKS - 1), None)
    (reply,) = yield from _send(node, window)
    return _witness(reply.result, height) or LogAbsence.UNPROVEN


def _logs_call(first: int, last: int, address: str | None) -> Call:
    query = {"fromBlock": hex(first), "toBlock": hex(last)}
    if address is not None:
        query["address"] = address
    return Call(method="eth_getLogs", params=(query,))


def _send(node: Node, *calls: Call) -> Conversation[tuple[Reply, ...]]:
    """Send JSON-RPC calls to a node and return the replies. If the node's provider does not offer one of the methods,
    send nothing and return a "not offered" error for each call."""
    if not all(is_offered(node, call) for call in calls):
        return tuple(Reply(method=call.method, error="error -32601 not offered") for call in calls)
    return (yield from send(node, calls))


def _witness(result: Any, first: int) -> LogWitness | None:
    """Return the block and contract address of the first log in an `eth_getLogs` result. Return None if there is no
    valid log, or if its block is not among the `LOG_WINDOW_BLOCKS` blocks from the height `first` on."""
    if not isinstance(result, list) or not result:
        return None
    log = result[0]
    height = optional_quantity(dig(log, "blockNumber"))
    block_hash = optional_hash(dig(log, "blockHash"))
    address = dig(log, "address")
    if height is None or block_hash is None or parse_entry(address) is None:
        return None
    if not first <= height < first + LOG_WINDOW_BLOCKS:
        return None
    return LogWitness(block=BlockRef(height=height, hash=block_hash), address=address)
