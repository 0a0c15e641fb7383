"""The methods of a simulated IOTA Rebased node that execute or dry-run a transaction. Pure."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping
from functools import partial
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from nodegate.errors import Malformed, Refused
from nodegate.lab.outcomes import rpc_rejection
from nodegate.lab.rebased import documents
from nodegate.lab.rebased.calls import (
    INPUT_ERROR,
    INVALID_PARAMS,
    Method,
    Params,
    State,
    invalid,
    optional,
    options_at,
    required,
)
from nodegate.lab.rebased.ledger import (
    LOCAL_DELAY,
    SPENT_OBJECT,
    UNKNOWN_OBJECT,
    Coin,
    Executed,
    execute,
    validate_inputs,
)
from nodegate.lab.rebased.transaction import Document, ObjectRef, Transaction, decode

REFUSED: Final = "Transaction execution failed due to issues with transaction inputs, please review the errors and try again:"
_TRANSACTION_REFUSED: Final = -32002
_ED25519_BYTES: Final = 97
"""The length of a serialised Ed25519 signature: the scheme flag (0), the signature and the public key."""

_INTENT: Final = bytes(3)


def _execute(state: State, params: Params) -> Document:
    raw = _bytes(required(params, 0, str))
    signatures = tuple(required(params, 1, list))
    transaction = _decoded(raw)
    for signature in signatures:
        _verify(_bytes(signature), raw, transaction)
    options = options_at(params, 2)
    waits = optional(params, 3, str) == "WaitForLocalExecution"
    executed = state.ledger.executed.get(transaction.digest)
    # If another node has sent it, the validators may return no objects, from which this one could derive the changes.
    if executed is not None and not state.knows(executed):
        options = options | {"showBalanceChanges": False, "showObjectChanges": False}
    if executed is None:
        try:
            if not transaction.payment:
                raise Refused("No gas payment")
            outcome = execute(transaction, validate_inputs(transaction, state.ledger))
        except Refused as error:
            raise rpc_rejection(_TRANSACTION_REFUSED, f"{REFUSED}\n- {error}") from error
        executed = Executed(
            transaction=transaction,
            raw=raw,
            signatures=signatures,
            outcome=outcome,
            node=state.name,
            checkpoint=state.next_checkpoint,
            local_at=0.0 if waits else state.now + LOCAL_DELAY,
        )
        state.ledger.add(executed)
    document = documents.transaction_document(executed, options, state.ledger.epoch_of(executed.checkpoint))
    return document | {"confirmedLocalExecution": waits}


def _verify(signature: bytes, raw: bytes, transaction: Transaction) -> None:
    """Verify an Ed25519 signature. Any other signature is accepted, so that a test script needs no key."""
    if len(signature) != _ED25519_BYTES or signature[0]:
        return
    public_key = signature[-32:]
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature[1:-32], _hash(_INTENT + raw))
    except InvalidSignature:
        message = "Invalid user signature: Signature is not valid: Fail to verify user sig"
        raise rpc_rejection(_TRANSACTION_REFUSED, message) from None
    if "0x" + _hash(public_key).hex() not in (transaction.sender, transaction.payer):
        message = f"Invalid user signature: Required Signature from {transaction.sender} is absent"
        raise rpc_rejection(_TRANSACTION_REFUSED, message)


def _dry_run(state: State, params: Params) -> Document:
    """iota_dryRunTransactionBlock. The inputs must be the newest versions that this node knows."""
    transaction = _decoded(_bytes(required(params, 0, str)))
    try:
        outcome = execute(transaction, validate_inputs(transaction, state.ledger, partial(_version, state)))
    except Refused as error:
        raise rpc_rejection(INVALID_PARAMS, f"{INPUT_ERROR}{error}") from error
    epoch = state.ledger.epoch_of(state.height)
    return {
        "effects": documents.effects(transaction, outcome, epoch),
        "events": documents.events(transaction, outcome, epoch),
        "objectChanges": documents.object_changes(transaction, outcome),
        "balanceChanges": documents.balance_changes(outcome),
        "input": transaction.document(),
    }


def _version(state: State, ref: ObjectRef) -> Coin:
    coin = state.ledger.coin(ref.id, state.knows)
    if coin is not None and coin.ref == ref:
        return coin
    if coin is not None and ref.version < coin.version:
        raise Refused(SPENT_OBJECT.format(ref=ref, current=coin.version))
    raise Refused(UNKNOWN_OBJECT.format(ref=ref))


def _hash(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32).digest()


def _bytes(text: object) -> bytes:
    try:
        return base64.b64decode(text if isinstance(text, str) else "-", validate=True)
    except ValueError as error:
        raise invalid("Invalid value was given to the function") from error


def _decoded(raw: bytes) -> Transaction:
    try:
        return decode(raw)
    except Malformed as error:
        raise rpc_rejection(INVALID_PARAMS, f"Deserialization error: {error}") from error


METHODS: Final[Mapping[str, Method]] = {
    "iota_dryRunTransactionBlock": Method(_dry_run, "tx_bytes"),
    "iota_executeTransactionBlock": Method(_execute, "tx_bytes signatures options request_type"),
}
