"""The methods of a simulated IOTA Rebased node that read transactions and events, and query its indexes. Pure.

Index entries are pruned with their checkpoints, and no page of a query says so."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import groupby, islice
from typing import Any, Final, NamedTuple

from nodegate.lab.outcomes import Rejected, rpc_rejection
from nodegate.lab.rebased import documents
from nodegate.lab.rebased.calls import (
    INPUT_ERROR,
    INVALID_PARAMS,
    NO_CHECKPOINT,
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
from nodegate.lab.rebased.ledger import UNKNOWN_OBJECT, Executed
from nodegate.lab.rebased.objects import kept_versions
from nodegate.lab.rebased.transaction import SYSTEM_PACKAGE, Document, ObjectRef

_TRANSACTION_NOT_FOUND: Final = -32003
_UNKNOWN: Final = "Could not find the referenced transaction [{}]"
_CHANGES: Final = {"showBalanceChanges": "balance", "showObjectChanges": "object"}
"""The response options that need a transaction's objects, each with its name in error messages."""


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
    return checkpoint is not None and (checkpoint >= state.lowest or state.caches_pruned)


def _is_dated(state: State, digest: str) -> bool:
    """True if the node has the transaction's checkpoint."""
    checkpoint = checkpoint_of(state, digest)
    return checkpoint is not None and state.has(checkpoint)


def _unknown(digest: str, code: int = INVALID_PARAMS) -> Rejected:
    return rpc_rejection(code, _UNKNOWN.format(digest))


def _unsupported(what: str) -> Rejected:
    return rpc_rejection(INVALID_PARAMS, f"{INPUT_ERROR}Feature is not supported: {what}")


# ---- By digest


def _pruned_objects(state: State, digest: str, checkpoint: int) -> dict[str, ObjectRef]:
    """For each option of `_CHANGES` that the node cannot show, the first object that it lacks.

    Balance changes need the inputs, which the transaction itself has replaced. Object changes need the outputs."""
    if not 0 < checkpoint < state.first_object:
        return {}
    if executed := state.ledger.executed.get(digest):
        inputs = [coin.ref for coin in executed.outcome.before.values()]
        outputs = [
            coin.ref for coin in executed.outcome.after.values() if coin not in kept_versions(state, coin.id)
        ]
    else:
        inputs, outputs = (
            [ObjectRef(id=documents.CLOCK, version=checkpoint + each, digest="")] for each in (0, 1)
        )
    return {option: refs[0] for option, refs in zip(_CHANGES, (inputs, outputs), strict=True) if refs}


def _transaction(state: State, digest: str, options: Mapping[str, Any]) -> Document:
    """Build the JSON-RPC response for a transaction. Its `errors` say what is missing, which may be all of it."""
    if not _has_transaction(state, digest):
        return {"digest": digest, "errors": [_UNKNOWN.format(digest)]}
    checkpoint = checkpoint_of(state, digest) or 0
    lost = {
        name: ref
        for name, ref in _pruned_objects(state, digest, checkpoint).items()
        if options.get(name) is True
    }
    shown = {name: value for name, value in options.items() if name not in lost}
    epoch = state.ledger.epoch_of(checkpoint)
    if executed := state.ledger.executed.get(digest):
        document = documents.transaction_document(executed, shown, epoch)
    else:
        document = documents.system_transaction_document(digest, checkpoint, shown, epoch)
    if state.has(checkpoint):
        document |= {"timestampMs": state.timestamp(checkpoint), "checkpoint": str(checkpoint)}
    if lost:
        document["errors"] = [
            f"cannot retrieve {_CHANGES[name]} changes: {UNKNOWN_OBJECT.format(ref=ref)}"
            for name, ref in lost.items()
        ]
    return document


def _get_transaction(state: State, params: Params) -> Document:
    digest = as_digest(required(params, 0, str))
    if not _has_transaction(state, digest):
        raise _unknown(digest, _TRANSACTION_NOT_FOUND)
    return _transaction(state, digest, options_at(params, 1))


def _get_transactions(state: State, params: Params) -> list[Document]:
    digests = list(map(as_digest, items_at(params, 0)))
    if len(set(digests)) < len(digests):
        raise rpc_rejection(INVALID_PARAMS, "Input contains duplicates")
    return [_transaction(state, digest, options_at(params, 1)) for digest in digests]


def _events(state: State, executed: Executed) -> list[Document]:
    return documents.events(
        executed.transaction, executed.outcome, state.ledger.epoch_of(executed.checkpoint)
    )


def _get_events(state: State, params: Params) -> list[Document]:
    digest = as_digest(required(params, 0, str))
    executed = state.ledger.executed.get(digest)
    return _events(state, executed) if executed and _has_transaction(state, digest) else []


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


def _transaction_filter(name: str, value: Any) -> Callable[[Executed], bool]:
    values: Mapping[str, Callable[[Executed], Any]] = {
        "FromAddress": lambda executed: (executed.transaction.sender,),
        "ToAddress": lambda executed: [coin.owner for coin in executed.outcome.after.values()],
        "InputObject": lambda executed: executed.outcome.before,
        "ChangedObject": lambda executed: executed.outcome.after,
    }
    if name not in values:
        raise _unsupported(f"Some({name[:40]})")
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
            raise rpc_rejection(INVALID_PARAMS, f"{INPUT_ERROR}{NO_CHECKPOINT} sequence number: {number}")
        entries = iter(_entries_of(state, number)[::step])
    elif name:
        entries = iter(_matching(state, first, _transaction_filter(name, value))[::step])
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
    data = [
        _transaction(state, each, options) if True in options.values() else {"digest": each} for each in shown
    ]
    return documents.page(data, shown[-1] if shown else cursor, has_next=len(digests) > limit)


def _event_filter(name: str, value: Any) -> Callable[[Executed], bool]:
    if name == "All" and value == []:
        return lambda _: True
    if name == "Sender":
        return _transaction_filter("FromAddress", value)
    if name == "MoveEventType":
        return lambda _: (
            value in (documents.STAKING_EVENT, documents.STAKING_EVENT.replace("0x3", SYSTEM_PACKAGE))
        )
    raise _unsupported("This query type is not supported by the full node.")


def _with_events(
    state: State, query: Document, cursor: Document | None
) -> tuple[list[_Entry], _Entry | None]:
    """The transactions whose events match `query`, and the cursor's. The events of one transaction need no index."""
    name, value = _only_field(query)
    after = None if cursor is None else as_digest(cursor.get("txDigest"))
    if name == "Transaction":
        if not _has_transaction(state, digest := as_digest(value)):
            raise _unknown(digest)
        if after not in (None, digest):
            raise _unsupported("the cursor must name an event of the transaction the filter names")
        entry = _Entry(checkpoint_of(state, digest) or 0, 0, digest)
        return [entry], entry if after else None
    first = state.indexed_since(NO_INDEXING)
    return _matching(state, first, _event_filter(name, value)), _entry(state, after, first) if after else None


def _query_events(state: State, params: Params) -> Document:
    cursor = optional(params, 1, dict)
    limit = page_size(params, 2)
    entries, cursors_entry = _with_events(state, required(params, 0, dict), cursor)
    found = [
        (entry, index, event)
        for entry in entries
        if (executed := state.ledger.executed.get(entry.digest))
        for index, event in enumerate(_events(state, executed))
    ]
    is_descending = bool(optional(params, 3, bool))
    if cursor and cursors_entry:
        after = (cursors_entry, as_number(cursor.get("eventSeq")))
        found = [each for each in found if (each[:2] < after if is_descending else each[:2] > after)]
    data = [
        event | ({"timestampMs": state.timestamp(entry.checkpoint)} if state.has(entry.checkpoint) else {})
        for entry, _, event in (found[::-1] if is_descending else found)[:limit]
    ]
    return documents.page(data, data[-1]["id"] if data else cursor, has_next=len(found) > limit)


METHODS: Final[Mapping[str, Method]] = {
    "iota_getEvents": Method(_get_events, "transaction_digest"),
    "iota_getTransactionBlock": Method(_get_transaction, "digest options"),
    "iota_isTransactionIndexedOnNode": Method(
        lambda state, params: _is_dated(state, as_digest(required(params, 0, str))), "digest"
    ),
    "iota_multiGetTransactionBlocks": Method(_get_transactions, "digests options"),
    "iotax_queryEvents": Method(_query_events, "query cursor limit descending_order"),
    "iotax_queryTransactionBlocks": Method(_query_transactions, "query cursor limit descending_order"),
}
