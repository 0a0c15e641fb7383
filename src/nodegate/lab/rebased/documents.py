"""JSON-RPC representations of the lab's IOTA Rebased coins and transactions. Pure."""

from __future__ import annotations

import base64
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from nodegate.lab.rebased.ledger import Coin, Effects, Executed
from nodegate.lab.rebased.transaction import (
    SYSTEM_PACKAGE,
    Document,
    Transaction,
    digest_of,
    length_prefixed,
)

COIN: Final = "0x2::iota::IOTA"
OBJECT: Final = f"0x2::coin::Coin<{COIN}>"
STAKE: Final = "0x3::staking_pool::StakedIota"
STAKING_EVENT: Final = "0x3::validator::StakingRequestEvent"
CLOCK: Final = f"0x{6:064x}"
NOBODY: Final = f"0x{0:064x}"
_REBATE: Final = "980400"


def page(data: list[Any], cursor: object, *, has_next: bool) -> Document:
    return {"data": data, "nextCursor": cursor, "hasNextPage": has_next}


def type_of(coin: Coin) -> str:
    return STAKE if coin.validator else OBJECT


def coin_document(coin: Coin) -> Document:
    return {
        "coinType": COIN,
        "coinObjectId": coin.id,
        "version": str(coin.version),
        "digest": coin.ref.digest,
        "balance": str(coin.balance),
        "previousTransaction": coin.transaction,
    }


def object_document(coin: Coin, options: Mapping[str, Any]) -> Document:
    shown: Mapping[str, Any] = {
        "showType": {"type": type_of(coin)},
        "showOwner": {"owner": {"AddressOwner": coin.owner}},
        "showPreviousTransaction": {"previousTransaction": coin.transaction},
        "showStorageRebate": {"storageRebate": _REBATE},
        "showContent": {
            "content": {
                "dataType": "moveObject",
                "type": type_of(coin),
                "fields": {
                    "principal" if coin.validator else "balance": str(coin.balance),
                    "id": {"id": coin.id},
                },
            }
        },
        "showDisplay": {"display": {"data": None, "error": None}},
    }
    document = {"objectId": coin.id, "version": str(coin.version), "digest": coin.ref.digest}
    return {"data": document | _requested(shown, options)}


def transaction_document(executed: Executed, options: Mapping[str, Any], epoch: int) -> Document:
    transaction = executed.transaction
    outcome = executed.outcome
    document: Document = {"digest": transaction.digest}
    if options.get("showInput") is True:
        document["transaction"] = {"data": transaction.document(), "txSignatures": list(executed.signatures)}
    if options.get("showRawInput") is True:
        document["rawTransaction"] = _signed(executed)
    if options.get("showEffects") is True:
        document["effects"] = effects(transaction, outcome, epoch)
    if options.get("showEvents") is True:
        document["events"] = events(transaction, outcome, epoch)
    if options.get("showObjectChanges") is True:
        document["objectChanges"] = object_changes(transaction, outcome)
    if options.get("showBalanceChanges") is True:
        document["balanceChanges"] = balance_changes(outcome)
    return document


def system_transaction_document(
    digest: str, checkpoint: int, options: Mapping[str, Any], epoch: int
) -> Document:
    """The system transaction with which each checkpoint begins. It sets the clock, and costs no gas."""
    clock = clock_reference(checkpoint + 1)
    shared = {"Shared": {"initial_shared_version": 1}}
    kind = {"kind": "ConsensusCommitPrologueV1" if checkpoint else "Genesis"}
    change = {"type": "mutated", "sender": NOBODY, "owner": shared, "objectType": "0x2::clock::Clock"}
    shown: Mapping[str, Document] = {
        "showInput": {
            "transaction": {"data": {"messageVersion": "v1", "transaction": kind, "sender": NOBODY}}
        },
        "showEffects": {
            "effects": {
                "messageVersion": "v1",
                "status": {"status": "success"},
                "executedEpoch": str(epoch),
                "gasUsed": gas(),
                "transactionDigest": digest,
                "mutated": [{"owner": shared, "reference": clock}],
            }
        },
        "showEvents": {"events": []},
        "showObjectChanges": {"objectChanges": [change | clock | {"version": str(checkpoint + 1)}]},
        "showBalanceChanges": {"balanceChanges": []},
    }
    return {"digest": digest} | _requested(shown, options)


def _requested(shown: Mapping[str, Document], options: Mapping[str, Any]) -> Document:
    """The fields that a request's `options` turn on. `shown` has each option's fields."""
    chosen = (fields for option, fields in shown.items() if options.get(option) is True)
    return {name: value for fields in chosen for name, value in fields.items()}


def clock_reference(version: int) -> Document:
    return {
        "objectId": CLOCK,
        "version": version,
        "digest": digest_of("Object", f"{CLOCK}/{version}".encode()),
    }


def events(transaction: Transaction, outcome: Effects, epoch: int) -> list[Document]:
    """A transaction's events. In the lab, only staking emits any."""
    stakes = (coin for coin in _changed(outcome)[0] if coin.validator)
    return [
        {
            "id": {"txDigest": transaction.digest, "eventSeq": str(index)},
            "packageId": SYSTEM_PACKAGE,
            "transactionModule": "iota_system",
            "sender": transaction.sender,
            "type": STAKING_EVENT,
            "parsedJson": {
                "amount": str(stake.balance),
                "epoch": str(epoch),
                "pool_id": stake.validator,
                "staker_address": transaction.sender,
                "validator_address": stake.validator,
            },
            "bcs": "",
        }
        for index, stake in enumerate(stakes)
    ]


def effects(transaction: Transaction, outcome: Effects, epoch: int) -> Document:
    created, mutated, deleted = _changed(outcome)
    if outcome.error is None:
        status = {"status": "success"}
    else:
        status = {"status": "failure", "error": outcome.error}
    return {
        "messageVersion": "v1",
        "status": status,
        "executedEpoch": str(epoch),
        "gasUsed": gas(outcome.computation, outcome.storage, outcome.rebate),
        "modifiedAtVersions": [
            {"objectId": coin.id, "sequenceNumber": str(coin.version)} for coin in outcome.before.values()
        ],
        "transactionDigest": transaction.digest,
        "created": [_owned(coin) for coin in created],
        "mutated": [_owned(coin) for coin in mutated],
        "deleted": [coin.ref.document() for coin in deleted],
        "gasObject": _owned(outcome.after[outcome.gas_coin]),
        "dependencies": sorted({coin.transaction for coin in outcome.before.values()}),
    }


def gas(computation: int = 0, storage: int = 0, rebate: int = 0) -> Document:
    """A gas cost summary, in nanos."""
    return {
        "computationCost": str(computation),
        "computationCostBurned": str(computation),
        "storageCost": str(storage),
        "storageRebate": str(rebate),
        "nonRefundableStorageFee": "0",
    }


def object_changes(transaction: Transaction, outcome: Effects) -> list[Document]:
    created, mutated, deleted = _changed(outcome)

    def change(kind: str, coin: Coin, **more: Any) -> Document:
        about = {"objectType": type_of(coin), "objectId": coin.id, "version": str(coin.version)}
        return {"type": kind, "sender": transaction.sender, **about, **more}

    def ownership(coin: Coin) -> Document:
        return {"owner": {"AddressOwner": coin.owner}, "digest": coin.ref.digest}

    return [
        *(
            change("mutated", coin, previousVersion=str(outcome.before[coin.id].version), **ownership(coin))
            for coin in mutated
        ),
        *(change("created", coin, **ownership(coin)) for coin in created),
        *(change("deleted", coin) for coin in deleted),
    ]


def balance_changes(outcome: Effects) -> list[Document]:
    changes: Counter[str | None] = Counter()
    for coins, sign in ((outcome.after, 1), (outcome.before, -1)):
        for coin in coins.values():
            changes[coin.owner] += 0 if coin.validator else sign * coin.balance
    return [
        {"owner": {"AddressOwner": owner}, "coinType": COIN, "amount": str(amount)}
        for owner, amount in changes.items()
        if owner is not None and amount
    ]


def _changed(outcome: Effects) -> tuple[list[Coin], list[Coin], list[Coin]]:
    left = [coin for coin in outcome.after.values() if coin.owner is not None]
    return (
        [coin for coin in left if coin.id not in outcome.before],
        [coin for coin in left if coin.id in outcome.before],
        [coin for coin in outcome.after.values() if coin.owner is None and coin.id in outcome.before],
    )


def _owned(coin: Coin) -> Document:
    return {"owner": {"AddressOwner": coin.owner}, "reference": coin.ref.document()}


def _signed(executed: Executed) -> str:
    """Encode a transaction and its signatures as base64 BCS, in the real node's layout.

    That is a list of one element, which has three intent bytes (all zero), the transaction and the signatures."""
    signatures = b"".join(length_prefixed(base64.b64decode(each)) for each in executed.signatures)
    raw = bytes((1, 0, 0, 0)) + executed.raw + bytes((len(executed.signatures),)) + signatures
    return base64.b64encode(raw).decode()
