"""A simulated IOTA indexer: the JSON-RPC of `iota-indexer`, where it differs from a full node's. Pure.

It follows that program's source in release 1.38.2, without a fallback store. It prunes a checkpoint together with its
transactions and their index entries, keeps each transaction's changes, and always has the whole current state."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from nodegate.lab.outcomes import Rejected, rpc_rejection
from nodegate.lab.rebased import checkpoints, documents, history
from nodegate.lab.rebased.calls import (
    INTERNAL_ERROR,
    Method,
    Params,
    State,
    as_digest,
    as_number,
    is_number,
    items_at,
    optional,
    required,
)
from nodegate.lab.rebased.ledger import GAS_PRICE
from nodegate.lab.rebased.node import METHODS as NODE_METHODS
from nodegate.lab.rebased.node import RebasedNode
from nodegate.lab.rebased.transaction import Document
from nodegate.model import Instant, Seconds

HABIT: Final = "indexer"
DESCRIPTION: Final = "for the kind rebased: is an indexer, a second behind the full nodes"

LAG: Final = Seconds(1.0)
"""The indexer's lag behind the full nodes: the time that it takes to write a checkpoint to its database."""


def _error(text: str) -> Rejected:
    """Build an indexer's error. It uses the code of an internal error for every failure."""
    return rpc_rejection(INTERNAL_ERROR, text)


def _pruned(state: State, text: str) -> Rejected:
    return rpc_rejection(INTERNAL_ERROR, f"Missing data due to pruning: `{text}`", data=_oldest(state))


def _not_found(state: State, what: str, if_pruned: str = "") -> Rejected:
    """Build the error for unknown data. Once it has pruned, an indexer cannot tell that from pruned data."""
    if state.lowest and if_pruned:
        return _pruned(state, if_pruned)
    return _error(f"Invalid argument with error: `{what} not found`")


def _oldest(state: State) -> Document:
    return {"oldestAvailableCheckpoint": str(state.lowest)}


def _as_node(name: str, state: State, params: Params) -> Any:
    return NODE_METHODS[name].run(state, params)


def _as_page(name: str, state: State, params: Params) -> Document:
    """A full node's page, with the indexer's oldest checkpoint. An empty page has no cursor."""
    page: Document = _as_node(name, state, params)
    return page | ({} if page["data"] else {"nextCursor": None}) | _oldest(state)


def _has_transaction(state: State, digest: str) -> bool:
    """True if the indexer has the transaction. One that was submitted through it is available immediately."""
    checkpoint = history.checkpoint_of(state, digest)
    return checkpoint is not None and checkpoint >= state.lowest


def _get_checkpoint(state: State, params: Params) -> Any:
    wanted = required(params, 0, str)
    name = f"SequenceNumber({wanted})" if is_number(wanted) else f"Digest({as_digest(wanted)})"
    try:
        found = _as_node("iota_getCheckpoint", state, params)
    except Rejected:
        found = None
    if found is None or int(found["sequenceNumber"]) < state.lowest:
        is_new = is_number(wanted) and int(wanted) > state.height
        pruned = "" if is_new else f"checkpoint {name} has been pruned and fallback storage is not available"
        raise _not_found(state, f"Checkpoint {name}", pruned)
    return found


def _get_checkpoints(state: State, params: Params) -> Document:
    """iota_getCheckpoints. A page that reaches pruned checkpoints is an error."""
    cursor = None if optional(params, 0, str) is None else as_number(params[0])
    limit = checkpoints.page_limit(params)
    if required(params, 2, bool):
        start = state.height if cursor is None else min(cursor - 1, state.height)
        numbers = range(start, state.lowest - 1, -1)[: limit + 1]
        is_cut = len(numbers) <= limit and state.lowest > 0 and cursor != 0
    else:
        start = 0 if cursor is None else cursor + 1
        numbers = range(start, state.height + 1)[: limit + 1]
        is_cut = start < state.lowest
    if is_cut:
        raise _pruned(state, "requested checkpoint range not available")
    return _page([checkpoints.summary(state, each) for each in numbers], limit, "sequenceNumber") | _oldest(
        state
    )


def _page(items: list[Document], limit: int, key: str) -> Document:
    shown = items[:limit]
    return documents.page(shown, shown[-1][key] if shown else None, has_next=len(items) > limit)


def _get_transaction(state: State, params: Params) -> Any:
    digest = as_digest(required(params, 0, str))
    if not _has_transaction(state, digest):
        raise _not_found(state, f"Transaction {digest}", f"Transaction {digest} not found")
    return _as_node("iota_getTransactionBlock", state, params)


def _get_transactions(state: State, params: Params) -> Any:
    """iota_multiGetTransactionBlocks. Unknown transactions are silently omitted."""
    digests = dict.fromkeys(map(as_digest, items_at(params, 0)))
    known = [each for each in digests if _has_transaction(state, each)]
    return _as_node("iota_multiGetTransactionBlocks", state, [known, *params[1:]])


def _get_events(state: State, params: Params) -> Any:
    if not _has_transaction(state, digest := as_digest(required(params, 0, str))):
        raise _not_found(state, f"Transaction {digest}", "requested events not available")
    return _as_node("iota_getEvents", state, params)


def _check_cursor(state: State, digest: object) -> None:
    checkpoint = history.checkpoint_of(state, as_digest(digest))
    if checkpoint is None or not state.lowest <= checkpoint <= state.height:
        raise _not_found(
            state,
            f"transaction with digest {digest}",
            f"cursor digest {digest} not found, potentially pruned",
        )


def _query_transactions(state: State, params: Params) -> Any:
    wanted = required(params, 0, dict).get("filter")
    if isinstance(wanted, dict) and "Checkpoint" in wanted:
        number = as_number(wanted["Checkpoint"])
        if number < state.lowest:
            raise _pruned(state, f"checkpoint {number} has been pruned (min available: {state.lowest})")
        if number > state.height:
            return _page([], 1, "digest") | _oldest(state)
    if (cursor := optional(params, 1, str)) is not None:
        _check_cursor(state, cursor)
    return _as_page("iotax_queryTransactionBlocks", state, params)


def _query_events(state: State, params: Params) -> Any:
    digest = required(params, 0, dict).get("Transaction")
    if digest is not None and not _has_transaction(state, as_digest(digest)):
        raise _pruned(state, f"data for tx {digest} potentially pruned")
    if (cursor := optional(params, 1, dict)) is not None:
        _check_cursor(state, cursor.get("txDigest"))
    return _as_page("iotax_queryEvents", state, params)


def _execute(state: State, params: Params) -> Any:
    """iota_executeTransactionBlock. A real indexer forwards it to a full node over gRPC, and quotes any error.

    It responds once it has indexed the transaction, whatever the request's type."""
    try:
        return _as_node(
            "iota_executeTransactionBlock", state, [*[*params, None, None, None][:3], "WaitForLocalExecution"]
        )
    except Rejected as rejected:
        raise _error(f"grpc error: `server error (code 3): {rejected.reply.document['message']}`") from None


def _epoch(state: State, number: int) -> Document:
    first = number * state.ledger.epoch_length
    return {
        "epoch": str(number),
        "validators": [],
        "firstCheckpointId": str(first),
        "epochStartTimestamp": state.timestamp(first),
        "referenceGasPrice": str(GAS_PRICE),
    }


def _get_epochs(state: State, params: Params) -> Document:
    cursor = None if optional(params, 0, str) is None else as_number(params[0])
    current = state.ledger.epoch_of(state.height)
    if optional(params, 2, bool):
        numbers = range(current if cursor is None else min(cursor - 1, current), -1, -1)
    else:
        numbers = range(0 if cursor is None else cursor + 1, current + 1)
    limit = checkpoints.page_limit(params)
    return _page([_epoch(state, each) for each in numbers[: limit + 1]], limit, "epoch")


def _total_transactions(state: State, _: Params) -> str:
    return str(state.ledger.total(state.height))


_REPLACED: Final[Mapping[str, Callable[[State, Params], Any]]] = {
    "iota_executeTransactionBlock": _execute,
    "iota_getCheckpoint": _get_checkpoint,
    "iota_getCheckpoints": _get_checkpoints,
    "iota_getEvents": _get_events,
    "iota_getTotalTransactionBlocks": _total_transactions,
    "iota_getTransactionBlock": _get_transaction,
    "iota_multiGetTransactionBlocks": _get_transactions,
    "iotax_queryEvents": _query_events,
    "iotax_queryTransactionBlocks": _query_transactions,
}

METHODS: Final[Mapping[str, Method]] = {
    **NODE_METHODS,
    **{name: NODE_METHODS[name]._replace(run=run) for name, run in _REPLACED.items()},
    "iotax_getCurrentEpoch": Method(lambda state, _: _epoch(state, state.ledger.epoch_of(state.height))),
    "iotax_getEpochs": Method(_get_epochs, "cursor limit descending_order"),
    "iotax_getTotalTransactions": Method(_total_transactions),
}


class RebasedIndexer(RebasedNode):
    """One indexer; the ledger is shared with the full nodes."""

    @property
    def methods(self) -> Mapping[str, Method]:
        return METHODS

    def state(self, now: Instant) -> State:
        state = super().state(now)
        return replace(
            state,
            first_object=state.lowest,
            first_indexed=state.lowest,
            first_owned=0,
            caches_pruned=False,
            pages_by_id=True,
        )
