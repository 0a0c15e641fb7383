"""The methods of a simulated IOTA Rebased node for checkpoints and the network. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from typing import Final

from nodegate.lab.chain import RETAINED_BLOCKS
from nodegate.lab.outcomes import rpc_rejection
from nodegate.lab.rebased import documents
from nodegate.lab.rebased.calls import (
    INVALID_PARAMS,
    INVALID_REQUEST,
    NO_CHECKPOINT,
    Method,
    Params,
    State,
    as_digest,
    as_number,
    invalid,
    is_number,
    optional,
    required,
)
from nodegate.lab.rebased.fields import EXCHANGE_RATES
from nodegate.lab.rebased.ledger import GAS_PRICE
from nodegate.lab.rebased.transaction import Document

MAX_CHECKPOINTS: Final = 100
VALIDATOR: Final = "0x" + "7a" * 32
APY: Final = 0.1
_NO_SIGNATURE: Final = "A" * 64  # lab checkpoints are not signed


def summary(state: State, number: int) -> Document:
    ledger = state.ledger
    end_of_epoch = {"nextEpochCommittee": [], "nextEpochProtocolVersion": "1", "epochCommitments": []}
    return {
        "epoch": str(state.ledger.epoch_of(number)),
        "sequenceNumber": str(number),
        "digest": state.digest_of(number),
        "networkTotalTransactions": str(ledger.total(number)),
        **({"previousDigest": state.digest_of(number - 1)} if number else {}),
        "epochRollingGasCostSummary": documents.gas(),
        "timestampMs": state.timestamp(number),
        **({} if (number + 1) % state.ledger.epoch_length else {"endOfEpochData": end_of_epoch}),
        "transactions": [ledger.system_digest(number), *ledger.included(number)],
        "checkpointCommitments": [],
        "validatorSignature": _NO_SIGNATURE,
    }


def _get_checkpoint(state: State, params: Params) -> Document:
    wanted = required(params, 0, object)
    if not isinstance(wanted, str):
        raise invalid("data did not match any variant of untagged enum CheckpointId")
    number = int(wanted) if is_number(wanted) else _number_of(state, as_digest(wanted))
    if not state.has(number):
        raise rpc_rejection(INVALID_REQUEST, f"{NO_CHECKPOINT} sequence number: {number}")
    return summary(state, number)


def _number_of(state: State, digest: str) -> int:
    recent = range(state.height, max(state.lowest, state.height - RETAINED_BLOCKS) - 1, -1)
    for number in chain((0,), recent):
        if state.digest_of(number) == digest:
            return number
    raise rpc_rejection(INVALID_REQUEST, f"{NO_CHECKPOINT} digest: {digest}")


def page_limit(params: Params) -> int:
    limit = optional(params, 1, int)
    limit = MAX_CHECKPOINTS if limit is None else limit
    if limit > MAX_CHECKPOINTS:
        raise rpc_rejection(INVALID_PARAMS, f"Page size limit {limit} exceeds max limit {MAX_CHECKPOINTS}")
    if limit < 1:
        raise rpc_rejection(INVALID_PARAMS, "Page size limit cannot be smaller than 1")
    return limit


def _get_checkpoints(state: State, params: Params) -> Document:
    """iota_getCheckpoints: a page of checkpoints. Pruned ones are left out, which can make it look like the last page."""
    cursor = optional(params, 0, str)
    limit = page_limit(params)
    if required(params, 2, bool):
        start = state.height if cursor is None else min(max(as_number(cursor) - 1, 0), state.height)
        numbers = range(start, -1, -1)[: limit + 1]
    else:
        start = 0 if cursor is None else min(as_number(cursor) + 1, state.height)
        numbers = range(start, state.height + 1)[: limit + 1]
    kept = list(filter(state.has, numbers))
    has_next = len(kept) > limit
    data = [summary(state, number) for number in kept[:limit]]
    return documents.page(data, str(kept[limit - 1]) if has_next else None, has_next=has_next)


def _total_transactions(state: State, _: Params) -> str:
    """iota_getTotalTransactionBlocks. A node that was restored without indexes counts only from its snapshot on."""
    state.indexed_since()
    first = state.first_owned
    return str(state.ledger.total(state.height) - (state.ledger.total(first - 1) if first else 0))


def _system_state(state: State, _: Params) -> Document:
    epoch = state.ledger.epoch_of(state.height)
    return {
        "epoch": str(epoch),
        "referenceGasPrice": str(GAS_PRICE),
        "epochStartTimestampMs": state.timestamp(epoch * state.ledger.epoch_length),
        "epochDurationMs": str(int(1000 * state.ledger.epoch_seconds)),
        "activeValidators": [
            {
                "iotaAddress": VALIDATOR,
                "name": "lab",
                "votingPower": "10000",
                "stakingPoolActivationEpoch": "0",
                "exchangeRatesId": EXCHANGE_RATES,
            }
        ],
    }


def _validators_apy(state: State, _: Params) -> Document:
    """iotax_getValidatorsApy. A node restored without indexes reports 0, as it lacks old exchange rates."""
    state.indexed_since()
    apy = 0.0 if state.first_owned else APY
    return {"apys": [{"address": VALIDATOR, "apy": apy}], "epoch": str(state.ledger.epoch_of(state.height))}


METHODS: Final[Mapping[str, Method]] = {
    "iota_getChainIdentifier": Method(lambda state, _: state.network),
    "iota_getCheckpoint": Method(_get_checkpoint, "id"),
    "iota_getCheckpoints": Method(_get_checkpoints, "cursor limit descending_order"),
    "iota_getLatestCheckpointSequenceNumber": Method(lambda state, _: str(state.height)),
    "iota_getTotalTransactionBlocks": Method(_total_transactions),
    "iotax_getLatestIotaSystemState": Method(_system_state),
    "iotax_getReferenceGasPrice": Method(lambda *_: str(GAS_PRICE)),
    "iotax_getValidatorsApy": Method(_validators_apy),
}
