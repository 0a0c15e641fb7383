"""The methods of a simulated IOTA Rebased node that read transactions and events, and query its indexes. Pure.

Pruning does not remove index entries, so a query can find transactions that the node can no longer return."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import groupby, islice
from typing import Any, Final, NamedTuple

from nodegate.tools.lab.outcomes import Rejected, rpc_rejection
from nodegate.tools.lab.rebased import documents
from nodegate.tools.lab.rebased.calls import (
    CALL_FAILED,
    INTERNAL_ERROR,
    INVALID_PARAMS,
    NO_INDEXING,
    Method,
    Params,
    State,
    as_address,
    as_digest,
    as_number,
    invalid,
    items_at,
    optional,
    options_at,
    page_size,
    required,
)
from nodegate.tools.lab.rebased.ledger import Executed
from nodegate.tools.lab.rebased.releases import INPUT_ERROR
from nodegate.tools.lab.rebased.transaction import SYSTEM_PACKAGE, Document, digest_of

_CHANGES: Final = {"showBalanceChanges": "balance", "showObjectChanges": "object"}
"""The response options that need a transaction's input objects, each with its name in error messages."""


class _Entry(NamedTuple):
    """A transaction's index entry: its checkpoint, and its `position` there. Position 0 is the system transaction."""

    checkpoint: int
    position: int
    digest: str


def checkpoint_of(state: State, digest: str) -> int | None:
    """The checkpoint of the transaction with this digest; None if the node has never seen it."""
    if executed := state.ledger.executed.get(digest):
        return executed.checkpoint if state.knows(executed) else None
    number = state.ledger.system_checkpoint(digest)
    return number if number is not None and number <= state.height else None


def _has_transaction(state: State, digest: str) -> bool:
    checkpoint = checkpoint_of(state, digest)
    return checkpoint is not None and (checkpoint == 0 or checkpoint >= state.lowest or state.caches_pruned)


def _unknown(digest: str) -> Rejected:
    return rpc_rejection(
        INVALID_PARAMS, f"Could not find the referenced transaction [TransactionDigest({digest})]."
    )


def _unsupported(state: State, what: str) -> Rejected:
    return rpc_rejection(INVALID_PARAMS, INPUT_ERROR + state.release.query_unsupported.format(what=what))


# ---- By digest


def _transaction(state: State, digest: str, options: Mapping[str, Any], failure: str) -> Document:
    """Build the JSON-RPC response for a transaction that the node has.

    Balance or object changes cannot be shown once the inputs are pruned. The response then has an error instead, made
    from the format string `failure`."""
    checkpoint = checkpoint_of(state, digest) or 0
    lost = [name for name in _CHANGES if options.get(name) is True and 0 < checkpoint < state.first_object]
    shown = {name: value for name, value in options.items() if name not in lost}
    if executed := state.ledger.executed.get(digest):
        document = documents.transaction_document(executed, shown, state.ledger.epoch_of(checkpoint))
    else:
        document = documents.system_transaction_document(
            digest, checkpoint, shown, state.ledger.epoch_of(checkpoint)
        )
    if state.has(checkpoint):
        document |= {"timestampMs": state.timestamp(checkpoint), "checkpoint": str(checkpoint)}
    if lost:
        document["errors"] = [failure.format(_CHANGES[name]) for name in lost]
    return document


def _get_transaction(state: State, params: Params) -> Document:
    digest = as_digest(required(params, 0, str))
    if not _has_transaction(state, digest):
        raise _unknown(digest)
    failure = "Cannot retrieve {} changes: Could not find the referenced object"
    return _transaction(state, digest, options_at(params, 1), failure)


def _transactions(state: State, digests: list[str], options: Mapping[str, Any]) -> list[Document]:
    """Build the JSON-RPC response for each of `digests`. An unknown transaction's response has only its digest."""
    if len(set(digests)) < len(digests):
        raise rpc_rejection(INVALID_PARAMS, "Input contains duplicates")
    for option, name in _CHANGES.items():
        if options.get(option) is True and not all(_has_transaction(state, each) for each in digests):
            raise rpc_rejection(INVALID_PARAMS, f"unable to derive {name} changes because effect is empty")
    no_events: Document = {"events": []} if options.get("showEvents") is True else {}
    return [
        _transaction(state, digest, options, "Failed to fetch {} changes Client(UserInput(ObjectNotFound))")
        if _has_transaction(state, digest)
        else {"digest": digest, **no_events}
        for digest in digests
    ]


def _events(state: State, executed: Executed) -> list[Document]:
    return documents.events(
        executed.transaction, executed.outcome, state.ledger.epoch_of(executed.checkpoint)
    )


def _get_events(state: State, params: Params) -> list[Document]:
    digest = as_digest(required(params, 0, str))
    if not _has_transaction(state, digest):
        if state.release.refuses_unknown_events:
            raise _unknown(digest)
        return []
    executed = state.ledger.executed.get(digest)
    return _events(state, executed) if executed else []


# ---- Queries


def _entry(state: State, digest: str, first: int) -> _Entry:
    """Find a transaction's index entry. Raises Rejected unless it is in checkpoints `first` to `state.height`."""
    checkpoint = checkpoint_of(state, digest)
    if checkpoint is None or not first <= checkpoint <= state.height:
        raise _unknown(digest)
    return next(each for each in _entries_of(state, checkpoint) if each.digest == digest)


def _entries_of(state: State, checkpoint: int) -> list[_Entry]:
    digests = (state.ledger.system_digest(checkpoint), *state.ledger.included(checkpoint))
    return [_Entry(checkpoint, position, digest) for position, digest in enumerate(digests)]


def _matching(state: State, first: int, matches: Callable[[Executed], bool]) -> list[_Entry]:
    return [
        _Entry(checkpoint, position, executed.transaction.digest)
        for checkpoint, included in groupby(
            state.ledger.until(state.height), key=lambda each: each.checkpoint
        )
        for position, executed in enumerate(included, start=1)
        if checkpoint >= first and matches(executed)
    ]


def _only_field(query: Any) -> tuple[str, Any]:
    if not isinstance(query, dict) or len(query) != 1:
        raise invalid("expected a map with a single key")
    return next(iter(query.items()))


def _transaction_filter(state: State, name: str, value: Any) -> Callable[[Executed], bool]:
    values: Mapping[str, Callable[[Executed], Any]] = {
        "FromAddress": lambda executed: (executed.transaction.sender,),
        "ToAddress": lambda executed: [coin.owner for coin in executed.outcome.after.values()],
        "InputObject": lambda executed: executed.outcome.before,
        "ChangedObject": lambda executed: executed.outcome.after,
    }
    if name not in values:
        raise _unsupported(state, f"Some({name[:40]})")
    address = as_address(value)
    return lambda executed: address in values[name](executed)


def _indexed(state: State, query: Any, cursor: str | None, *, is_descending: bool) -> Iterator[_Entry]:
    """The index entries that match `query`, starting after the cursor."""
    step = -1 if is_descending else 1
    name, value = ("", None) if query is None else _only_field(query)
    first = 0 if name == "Checkpoint" else state.indexed_since(NO_INDEXING)
    after = None if cursor is None else _entry(state, cursor, first)
    if name == "Checkpoint":
        if not state.has(number := as_number(value)):
            raise rpc_rejection(
                INVALID_PARAMS, INPUT_ERROR + state.release.query_unknown_checkpoint.format(number=number)
            )
        entries = iter(_entries_of(state, number)[::step])
    elif name:
        entries = iter(_matching(state, first, _transaction_filter(state, name, value))[::step])
    else:
        start, end = (state.height, first - 1) if is_descending else (first, state.height + 1)
        numbers = range(after.checkpoint if after else start, end, step)
        entries = (each for number in numbers for each in _entries_of(state, number)[::step])
    return (each for each in entries if after is None or (each < after if is_descending else each > after))


def _query_transactions(state: State, params: Params) -> Document:
    query = required(params, 0, dict)
    options = options_at([query.get("options")], 0)
    cursor = None if optional(params, 1, str) is None else as_digest(params[1])
    limit = page_size(params, 2)
    entries = _indexed(state, query.get("filter"), cursor, is_descending=bool(optional(params, 3, bool)))
    digests = [each.digest for each in islice(entries, limit + 1)]
    shown = digests[:limit]
    data: list[Document] = [{"digest": each} for each in shown]
    try:
        data = _transactions(state, shown, options) if True in options.values() else data
    except Rejected as rejected:
        text = f'ErrorObject {{ code: InvalidParams, message: "{rejected.reply.document["message"]}", data: None }}'
        raise rpc_rejection(CALL_FAILED, text) from None
    return {"data": data, "nextCursor": shown[-1] if shown else cursor, "hasNextPage": len(digests) > limit}


def _event_filter(state: State, query: Any) -> Callable[[Executed], bool]:
    name, value = _only_field(query)
    if name == "All" and value == []:
        return lambda _: True
    if name == "Sender":
        return _transaction_filter(state, "FromAddress", value)
    if name == "Transaction":
        digest = _entry(state, as_digest(value), state.indexed_since(NO_INDEXING)).digest
        return lambda executed: executed.transaction.digest == digest
    if name == "MoveEventType":
        return lambda _: (
            value in (documents.STAKING_EVENT, documents.STAKING_EVENT.replace("0x3", SYSTEM_PACKAGE))
        )
    raise _unsupported(state, "This query type is not supported by the full node.")


def _query_events(state: State, params: Params) -> Document:
    first = state.indexed_since(NO_INDEXING)
    matches = _event_filter(state, required(params, 0, dict))
    cursor = optional(params, 1, dict)
    limit = page_size(params, 2)
    found = [
        (entry, index, event)
        for entry in _matching(state, first, lambda each: matches(each) and bool(_events(state, each)))
        for index, event in enumerate(_events(state, state.ledger.executed[entry.digest]))
    ]
    is_descending = bool(optional(params, 3, bool))
    if cursor is not None:
        after = (_entry(state, as_digest(cursor.get("txDigest")), first), as_number(cursor.get("eventSeq")))
        found = [each for each in found if (each[:2] < after if is_descending else each[:2] > after)]
    page = (found[::-1] if is_descending else found)[: limit + 1]
    for entry, _, _ in page:
        if not state.has(entry.checkpoint):
            events = digest_of("TransactionEvents", entry.digest.encode())
            raise rpc_rejection(
                INTERNAL_ERROR, state.release.pruned_events.format(transaction=entry.digest, events=events)
            )
    data = [event | {"timestampMs": state.timestamp(entry.checkpoint)} for entry, _, event in page[:limit]]
    return {"data": data, "nextCursor": data[-1]["id"] if data else cursor, "hasNextPage": len(page) > limit}


METHODS: Final[Mapping[str, Method]] = {
    "iota_getEvents": Method(_get_events, "transaction_digest"),
    "iota_getTransactionBlock": Method(_get_transaction, "digest options"),
    "iota_isTransactionIndexedOnNode": Method(
        lambda state, params: _has_transaction(state, as_digest(required(params, 0, str))), "digest"
    ),
    "iota_multiGetTransactionBlocks": Method(
        lambda state, params: _transactions(
            state, list(map(as_digest, items_at(params, 0))), options_at(params, 1)
        ),
        "digests options",
    ),
    "iotax_queryEvents": Method(_query_events, "query cursor limit descending_order"),
    "iotax_queryTransactionBlocks": Method(_query_transactions, "query cursor limit descending_order"),
}
