"""The methods of a simulated IOTA Rebased node for dynamic fields. Pure.

The only dynamic fields are the exchange rates of the validator's staking pool: one from genesis, and one more as each
epoch ends."""

from __future__ import annotations

import base64
from bisect import bisect_right
from collections.abc import Mapping
from typing import Final

from nodegate.lab.rebased import documents
from nodegate.lab.rebased.calls import (
    Method,
    Params,
    State,
    as_address,
    is_number,
    optional,
    page_size,
    required,
)
from nodegate.lab.rebased.transaction import SYSTEM_PACKAGE, Document, digest_of

EXCHANGE_RATES: Final = "0x" + "e8" * 32
"""The object id of the staking pool's table of exchange rates."""

_RATE: Final = "staking_pool::PoolTokenExchangeRate"
_FIELD: Final = f"0x2::dynamic_field::Field<u64, 0x3::{_RATE}>"


def _indexed_later(state: State) -> range:
    """The epochs after epoch 0 whose staking exchange rates are in the node's index. Epoch 0 is always indexed."""
    return range(state.ledger.epoch_of(state.first_owned) + 1, state.ledger.epoch_of(state.height + 1) + 1)


def _is_table(state: State, params: Params) -> bool:
    parent = as_address(required(params, 0, str))
    state.indexed_since()
    return parent == EXCHANGE_RATES


def _id(epoch: int) -> str:
    """The object id of an epoch's exchange rate. Unlike real ids, these sort by epoch, so paging needs no full list."""
    return f"0x{'f1' * 24}{epoch:016x}"


def _reference(epoch: int) -> Document:
    return {"objectId": _id(epoch), "version": epoch + 1, "digest": digest_of("Object", _id(epoch).encode())}


def _entry(epoch: int) -> Document:
    return {
        "name": {"type": "u64", "value": str(epoch)},
        "bcsEncoding": "base64",
        "bcsName": base64.b64encode(epoch.to_bytes(8, "little")).decode(),
        "type": "DynamicField",
        "objectType": f"{SYSTEM_PACKAGE}::{_RATE}",
        **_reference(epoch),
    }


def _get_fields(state: State, params: Params) -> Document:
    cursor = optional(params, 1, str)
    after = "" if cursor is None else as_address(cursor)
    limit = page_size(params, 2)
    epochs = []
    if _is_table(state, params):
        later = _indexed_later(state)
        rest = later[bisect_right(later, after, key=_id) :]
        epochs = [each for each in (0, *rest[: limit + 1]) if _id(each) > after]
    data = [_entry(each) for each in epochs[:limit]]
    return documents.page(data, data[-1]["objectId"] if data else cursor, has_next=len(epochs) > limit)


def _get_field(state: State, params: Params) -> Document:
    name = required(params, 1, dict)
    epoch = int(name["value"]) if name.get("type") == "u64" and is_number(name.get("value")) else -1
    if not _is_table(state, params) or not (epoch == 0 or epoch in _indexed_later(state)):
        return {"error": {"code": "dynamicFieldNotFound", "parent_object_id": as_address(params[0])}}
    rate = {"type": f"0x3::{_RATE}", "fields": {"iota_amount": "0", "pool_token_amount": "0"}}
    fields = {"id": {"id": _id(epoch)}, "name": str(epoch), "value": rate}
    return {
        "data": {
            **_reference(epoch),
            "version": str(epoch + 1),
            "type": _FIELD,
            "owner": {"ObjectOwner": EXCHANGE_RATES},
            "previousTransaction": state.ledger.system_digest(max(epoch * state.ledger.epoch_length - 1, 0)),
            "storageRebate": "0",
            "content": {"dataType": "moveObject", "type": _FIELD, "fields": fields},
        }
    }


METHODS: Final[Mapping[str, Method]] = {
    "iotax_getDynamicFieldObject": Method(_get_field, "parent_object_id name"),
    "iotax_getDynamicFields": Method(_get_fields, "parent_object_id cursor limit"),
}
