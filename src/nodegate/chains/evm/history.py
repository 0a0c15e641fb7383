"""History detection for EVM nodes: archive state, oldest blocks, receipts and logs, and trace support.

Nodes are probed for their earliest block, a balance in old blocks, and the trace of a nonexistent transaction. Recent
clients also claim limits in `eth_capabilities`, which samples must confirm: geth's receipts seem to end with its index.
This runs once an hour, and is skipped for what the node's options declare.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

from nodegate.base.text.placeholders import dig
from nodegate.chains.evm.headers import block_call
from nodegate.kinds.adapter import Conversation, OptionValidator, boolean, noting_timeouts, whole_number
from nodegate.kinds.fields import optional_quantity, parse_balance
from nodegate.kinds.jsonrpc import Call, Reply, batch, parse_batch, parse_single, single
from nodegate.kinds.probe_errors import classify
from nodegate.model import Scalar
from nodegate.model.lanes import OLD_BLOCKS, OLD_RECEIPTS, OLD_STATE
from nodegate.model.node_errors import ACCOUNT_LIMITS, ErrorClass

ARCHIVE = "archive"
DEBUG = "debug"
TRACE = "trace"
FIRST_BLOCK = "first_block"
FIRST_RECEIPT = "first_receipt"
OPTIONS: Final[Mapping[str, OptionValidator]] = {
    ARCHIVE: boolean,
    DEBUG: boolean,
    TRACE: boolean,
    FIRST_BLOCK: whole_number,
    FIRST_RECEIPT: whole_number,
}
"""`archive`: the node has the state of every block; `debug` and `trace`: it supports the trace methods with that
prefix; `first_block`: its oldest block, apart from genesis; `first_receipt`: its oldest block with receipts and
logs."""

PROBE_DEPTHS: Final = (200, 1_000, 11_000, 110_000)
"""Depths in blocks at which state is probed: slightly more than geth (128), Besu (512), reth (10,064) and Erigon
(100,000) retain by default. Younger chains have no old state."""

_PRUNED_DEPTH = "lost_state"
UNSETTLED = "unsettled"
"""The names of two options that probes learn, and operators cannot set. `lost_state` is a depth in blocks at which the
node has pruned its state. `unsettled` is the number of its blocks that are not finalized yet."""

_SOFT_LIMITS: Final = {"soft_state": (OLD_STATE,), "soft_blocks": (OLD_BLOCKS, OLD_RECEIPTS)}
"""Learned options, each with the types of history that the node does not pretend to have if the option is true."""

_FAILURES = "history_failures"
"""Learned option: the number of consecutive probes in which the calls for the node's oldest block have failed. Absent
until its history has been probed."""

MAX_RETRIES = 4

_TIMEOUTS = "history_timeouts"
"""Learned option: the number of consecutive probes in which a history call has timed out."""

MAX_TIMEOUTS = 30
"""The number of consecutive probes with timeouts after which the history calls wait for their next hourly run. It is
high enough to outlast network congestion."""

FIRST_INDEXED = "first_indexed"
KEPT_INDEXED = "kept_indexed"
"""The names of two node options that say how far back the node's transaction and log indexes reach. `first_indexed` is
the oldest indexed block, and `kept_indexed` the number of recent blocks that are indexed. If neither the operator nor
`eth_capabilities` supplies them, `transaction_index.py` searches for the limit."""

_RESOURCES: Final = {FIRST_BLOCK: "blocks", FIRST_RECEIPT: "receipts", FIRST_INDEXED: "tx"}
"""Maps each option for a node's oldest data to the entry of the `eth_capabilities` result that claims it. The entry
`logs` describes only an index, without which geth searches its receipts."""

_RETENTION_OPTIONS: Final = {
    FIRST_BLOCK: "kept_blocks",
    FIRST_RECEIPT: "kept_receipts",
    FIRST_INDEXED: KEPT_INDEXED,
}
"""Maps each option for a node's oldest data to the option for the number of recent blocks that it keeps. Probes learn
the latter for a node that prunes continuously."""

_ZERO_ADDRESS = "0x" + "0" * 40
_ZERO_HASH = "0x" + "0" * 64
_LATEST_STATE: Final = Call(method="eth_getBalance", params=(_ZERO_ADDRESS, "latest"))
_EARLIEST: Final = Call(method="eth_getBlockByNumber", params=("earliest", False))
_CAPABILITIES: Final = Call(method="eth_capabilities")
_FINALIZED: Final = Call(method="eth_getBlockByNumber", params=("finalized", False))
_TRACES: Final = {
    DEBUG: Call(method="debug_traceTransaction", params=(_ZERO_HASH,)),
    TRACE: Call(method="trace_transaction", params=(_ZERO_HASH,)),
}
_TRANSIENT_ERRORS: Final = ACCOUNT_LIMITS | {
    ErrorClass.TIMEOUT,
    ErrorClass.RANGE_LIMIT,
    ErrorClass.RESULT_LIMIT,
}
"""The classes of errors that reveal nothing about a node's history."""


def is_known(options: Mapping[str, Scalar]) -> bool:
    """Whether a probe can skip the calls that find out how much history a node has. That is so if the node's `options`
    already say it, or if those calls have failed too often."""
    if timeouts := count(options, _TIMEOUTS):
        return timeouts >= MAX_TIMEOUTS
    if (failures := count(options, _FAILURES)) is not None:
        return failures == 0 or failures > MAX_RETRIES
    return options.keys() >= OPTIONS.keys() - {FIRST_RECEIPT}


def has_failed(options: Mapping[str, Scalar]) -> bool:
    """Return True if the last calls for the node's oldest block have failed, or if any history call has timed out."""
    return bool(options.get(_FAILURES) or options.get(_TIMEOUTS))


def probe_history(
    options: Mapping[str, Scalar], height: int, *, batches: bool
) -> Conversation[dict[str, Scalar]]:
    """Probe a node at `height` and return the conclusive results as options. All calls are optional. With `batches`
    they are sent as one batch, and singly only if the node refuses that. After a timeout they are sent singly too, so
    that one slow call cannot hide the others' results."""
    timeouts = count(options, _TIMEOUTS) or 0
    found, has_timed_out = yield from noting_timeouts(
        _probe(options, height, batches=batches and not timeouts)
    )
    if has_timed_out or timeouts:
        found[_TIMEOUTS] = timeouts + 1 if has_timed_out else 0
    return found


def _probe(options: Mapping[str, Scalar], height: int, *, batches: bool) -> Conversation[dict[str, Scalar]]:
    calls = _calls(options, height)
    if not calls:
        return {}
    replies = yield from _send(calls, batches=batches)
    if failed := _failed_starts(replies):
        replies |= yield from _send(failed, batches=False)
    state, _ = _claim(replies[_CAPABILITIES].result, "state", height)
    false_zeros, has_timed_out = yield from noting_timeouts(
        _false_zeros(height, replies, is_claimed=bool(state), batches=batches)
    )
    if has_timed_out:
        # The zero balances in old blocks could not be verified. Drop the latest balance, so that no conclusion is drawn
        # about the node's old state.
        del replies[_LATEST_STATE]
    found = _state_limit(options, height, replies, false_zeros, state)
    for name, call in _TRACES.items():
        if call in replies and is_conclusive(replies[call]):
            found[name] = not is_unsupported(replies[call])
    if (final := _number_of(replies.get(_FINALIZED))) is not None:
        found[UNSETTLED] = max(0, height - final)
    limits, is_failed = yield from _sampled_claims(options, height, replies)
    failures = int(options.get(_FAILURES, 0)) + 1 if is_failed or _failed_starts(replies) else 0
    return found | limits | {_FAILURES: failures}


def _sampled_claims(
    options: Mapping[str, Scalar], height: int, replies: Mapping[Call, Reply]
) -> Conversation[tuple[dict[str, Scalar], bool]]:
    """Test the limits that a node claims for its blocks and receipts. Return those that hold as options, and whether a
    sample of its blocks has failed. The limit of its index needs no test, because no call is refused for it."""
    found: dict[str, Scalar] = {}
    is_failed = False
    for option, resource in _RESOURCES.items():
        claimed, window = _claim(replies[_CAPABILITIES].result, resource, height)
        if claimed is None and option == FIRST_BLOCK:
            claimed = _number_of(replies.get(_EARLIEST))
        if claimed is None or option in options:
            continue
        if claimed > 1 and option == FIRST_BLOCK:
            found |= yield from _block_limit(claimed)
            is_failed = option not in found
        elif claimed <= 1 or option == FIRST_INDEXED or (yield from _lacks_receipts(claimed - 1)):
            found[option] = claimed
        if window is not None and found.get(option) == claimed:
            found[_RETENTION_OPTIONS[option]] = window
    return found, is_failed


def _failed_starts(replies: Mapping[Call, Reply]) -> list[Call]:
    """Return the calls for the node's oldest block that have failed temporarily, and should be retried.

    The retry matters because a node is assumed to have all blocks until they succeed. If it is in fact pruned, clients
    would get its "not found" for old transactions.
    """
    sent = (call for call in (_CAPABILITIES, _EARLIEST) if call in replies)
    return [call for call in sent if not is_conclusive(replies[call]) or _is_internal_error(replies[call])]


def _send(calls: Sequence[Call], *, batches: bool) -> Conversation[dict[Call, Reply]]:
    replies = None
    if batches:
        (response,) = yield (replace(batch(calls), optional=True),)
        replies = parse_batch(calls, response)
    if replies is None:
        responses = yield tuple(replace(single(call), optional=True) for call in calls)
        replies = tuple(map(parse_single, calls, responses))
    return dict(zip(calls, replies, strict=True))


def ask(call: Call) -> Conversation[Reply]:
    (response,) = yield (replace(single(call), optional=True),)
    return parse_single(call, response)


def _false_zeros(
    height: int, replies: Mapping[Call, Reply], *, is_claimed: bool, batches: bool
) -> Conversation[set[int]]:
    """Return the probed blocks for which the node returns a zero balance because it has pruned their state.

    The probed account may really have been empty at such a block. So the block's fee recipient, which cannot have been,
    is checked too. A zero at the head or only at block 1 is suspicious only if a limit of the state `is_claimed`.
    """
    latest = _balance(replies.get(_LATEST_STATE))
    if not latest and not is_claimed:
        return set()
    old = {block: _balance(replies.get(call)) for block, call in _old_states(height).items()}
    zeros = {block for block, balance in old.items() if balance == 0}
    if not zeros or (zeros == {1} and not is_claimed):
        return set()
    block = hex(max(zeros))
    miner = dig((yield from ask(block_call(block))).result, "miner")
    then = now = None
    if isinstance(miner, str) and miner != _ZERO_ADDRESS:
        calls = [Call(method=_LATEST_STATE.method, params=(miner, each)) for each in (block, "latest")]
        then, now = map(_balance, (yield from _send(calls, batches=batches)).values())
    is_pruned = not then and (now or (latest and not any(old.values())))
    return zeros if is_pruned else set()


def _state_limit(
    options: Mapping[str, Scalar],
    height: int,
    replies: Mapping[Call, Reply],
    false_zeros: Collection[int],
    claimed: int | None,
) -> dict[str, Scalar]:
    """Return how far back a node has state, as options. `claimed` is the first block whose state it says that it has.
    That is more precise than the sampled balances, so it applies unless one of them disproves it."""
    if claimed == 0:
        return {ARCHIVE: True}
    depths = [max(1, height - claimed + 1)] if claimed else []
    if ARCHIVE in options:
        return {_PRUNED_DEPTH: depths[0]} if depths else {}
    if _balance(replies.get(_LATEST_STATE)) is None:
        return {}
    old = {block: replies[call] for block, call in _old_states(height).items()}
    if claimed and any(_balance(reply) for block, reply in old.items() if block < claimed):
        depths = []
    lacking = {
        block: reply
        for block, reply in old.items()
        if block in false_zeros or (_balance(reply) is None and is_conclusive(reply))
    }
    if depths := depths + [height - block for block in lacking]:
        is_soft = all(reply.error for reply in lacking.values())
        return {ARCHIVE: False, _PRUNED_DEPTH: min(depths), "soft_state": is_soft}
    return {} if None in map(_balance, old.values()) else {ARCHIVE: True}


def _block_limit(claimed: int) -> Conversation[dict[str, Scalar]]:
    """Find the oldest block of a node that says that it has none before `claimed`, and return it as options; empty if
    a sample has failed. A true claim takes one sample. Otherwise block 1 is next, and then a binary search."""
    lacking, first, block = 0, claimed, claimed - 1
    is_soft = False
    while first - lacking > 1:
        if not is_conclusive(reply := (yield from ask(block_call(hex(block))))):
            return {}
        if _number_of(reply) == block:
            first = block
        else:
            lacking, is_soft = block, reply.error is not None
        block = (lacking + first) // 2 if lacking else 1
    if is_soft:
        span = {"fromBlock": hex(lacking), "toBlock": hex(lacking)}
        logs = yield from ask(Call(method="eth_getLogs", params=(span,)))
        is_soft = logs.error is not None and is_conclusive(logs)
    return {FIRST_BLOCK: first if lacking else 0, "soft_blocks": is_soft}


def _lacks_receipts(block: int) -> Conversation[bool]:
    """True if a sample proves that a node lacks a block's receipts. Any limit that it misses is left to the search for
    old logs in `data_checks/log_retention.py`."""
    reply = yield from ask(Call(method="eth_getBlockReceipts", params=(hex(block),)))
    if reply.result == []:
        return bool(dig((yield from ask(block_call(hex(block)))).result, "transactions"))
    return reply.result is None and is_conclusive(reply) and not is_unsupported(reply)


def _claim(capabilities: Any, resource: str, height: int) -> tuple[int | None, int | None]:
    """Return the first block from which a node at `height` claims to have a `resource`, such as "receipts", and the
    number of recent blocks to which it prunes that. Each is None if its `eth_capabilities` result does not say."""
    window = optional_quantity(dig(capabilities, f"{resource}.deleteStrategy.retentionBlocks"))
    oldest = optional_quantity(dig(capabilities, f"{resource}.oldestBlock"))
    if dig(capabilities, f"{resource}.disabled") is True:
        oldest = height
    elif oldest is None and window is not None:
        oldest = max(0, height - window)
    return oldest, window


def soft_limits(options: Mapping[str, Scalar]) -> tuple[str, ...]:
    """Return the types of history for which a node is asked even below its limit, according to its options."""
    return tuple(each for name, types in _SOFT_LIMITS.items() if options.get(name) for each in types)


def pruned(options: Mapping[str, Scalar], height: int) -> int | None:
    """Return the height up to which a node with these `options` has certainly pruned its state, when its head is at
    `height`. It is 0 for an archive node, and None if unknown."""
    archive = options.get(ARCHIVE)
    lost = options.get(_PRUNED_DEPTH, PROBE_DEPTHS[0])
    if not isinstance(archive, bool) or not isinstance(lost, int):
        return None
    if archive:
        return 0
    return max(0, height - lost)


def features(options: Mapping[str, Scalar]) -> tuple[str, ...] | None:
    """Return which of `archive`, `debug` and `trace` a node supports, according to its options; None while any of the
    three is unknown."""
    names = (ARCHIVE, DEBUG, TRACE)
    if options.keys() >= set(names):
        return tuple(name for name in names if options[name] is True)
    return None


def first(options: Mapping[str, Scalar], option: str, height: int) -> int | None:
    """Return the oldest block for which a node has one type of data, when its head is at `height`; None if unknown.
    `option` selects the type: `first_block`, `first_receipt` or `first_indexed`."""
    oldest = count(options, option)
    kept = count(options, _RETENTION_OPTIONS[option])
    if oldest is None:
        return None
    if kept is not None:
        oldest = max(oldest, height - kept)
    return min(height, oldest)


def count(options: Mapping[str, Scalar], name: str) -> int | None:
    """The integer value of an option; None if unknown."""
    value = options.get(name)
    return value if isinstance(value, int) else None


def _calls(options: Mapping[str, Scalar], height: int) -> tuple[Call, ...]:
    if height <= PROBE_DEPTHS[0]:
        return ()
    if _FAILURES in options and not options.get(_TIMEOUTS):
        return (_CAPABILITIES,) if FIRST_BLOCK in options else (_CAPABILITIES, _EARLIEST)
    calls = [_CAPABILITIES, _FINALIZED]
    if ARCHIVE not in options:
        calls += (_LATEST_STATE, *_old_states(height).values())
    if FIRST_BLOCK not in options:
        calls.append(_EARLIEST)
    calls += (call for name, call in _TRACES.items() if name not in options)
    return tuple(calls)


def _old_states(height: int) -> dict[int, Call]:
    """Build the balance calls that test whether a node has old state, by block number. They read block 1, and the
    blocks `PROBE_DEPTHS` below the head `height`, where the chain is long enough."""
    blocks = (1, *(height - depth for depth in PROBE_DEPTHS if height - depth > 1))
    return {block: Call(method=_LATEST_STATE.method, params=(_ZERO_ADDRESS, hex(block))) for block in blocks}


def is_conclusive(reply: Reply) -> bool:
    """Return True if the reply is the node's actual result, not a transport error or a rate limit."""
    if reply.error is None:
        return True
    return reply.error.startswith("error ") and _class_of(reply) not in _TRANSIENT_ERRORS


def is_unsupported(reply: Reply) -> bool:
    """Return True if the node responded that it does not serve the method."""
    return _class_of(reply) is ErrorClass.UNSUPPORTED


def _is_internal_error(reply: Reply) -> bool:
    return _class_of(reply) is ErrorClass.INTERNAL


def _class_of(reply: Reply) -> ErrorClass | None:
    if reply.raw_error is None:
        return None
    return classify("evm", HTTPStatus.OK, json.dumps({"error": reply.raw_error}).encode()).error_class


def _balance(reply: Reply | None) -> int | None:
    return None if reply is None else parse_balance(reply.result)


def _number_of(reply: Reply | None) -> int | None:
    """The number of the returned block; None if there is none."""
    return None if reply is None else optional_quantity(dig(reply.result, "number"))
