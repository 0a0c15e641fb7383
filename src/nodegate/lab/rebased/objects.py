"""The methods of a simulated IOTA Rebased node for objects, which are coins and stakes. Pure."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from itertools import pairwise
from typing import Any, Final

from nodegate.lab.outcomes import rpc_rejection
from nodegate.lab.rebased import documents
from nodegate.lab.rebased.calls import (
    INVALID_PARAMS,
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
from nodegate.lab.rebased.ledger import Coin
from nodegate.lab.rebased.transaction import Document

_NOT_AN_ID: Final = "Invalid cursor. Not an ObjectId"
_FOREIGN_CURSOR: Final = "this cursor was not issued by this node and cannot be resumed here; request the page again without a cursor"
_METADATA: Final = {
    "decimals": 9,
    "name": "IOTA",
    "symbol": "IOTA",
    "description": "",
    "iconUrl": None,
    "id": None,
}


def kept_versions(state: State, coin_id: str) -> list[Coin]:
    """The versions of a coin that the node still has, oldest first.

    A version is pruned together with the checkpoint that replaced it."""
    versions = state.ledger.versions(coin_id, state.knows)
    replaced = pairwise(versions)
    kept = [coin for coin, later in replaced if _checkpoint_of(state, later) >= state.first_object]
    return [*kept, *versions[-1:]]


def _checkpoint_of(state: State, coin: Coin) -> int:
    executed = state.ledger.executed.get(coin.transaction)
    return executed.checkpoint if executed else 0


def _is_iota(kind: str | None) -> bool:
    return (kind or documents.COIN).endswith("::iota::IOTA")


def _is_indexed(state: State, coin: Coin) -> bool:
    return _checkpoint_of(state, coin) >= state.first_owned


def _owned(state: State, params: Params) -> list[Coin]:
    """List the objects that the node's owner index has for the address in `params[0]`.

    The objects from genesis are always included, even on a node that was restored from a snapshot without indexes."""
    owner = as_address(required(params, 0, object))
    state.indexed_since()
    objects = state.ledger.objects(owner, state.knows)
    return [each for each in objects if _is_indexed(state, each) or each.transaction == state.ledger.genesis]


def _coins(state: State, params: Params, kind: str | None = None) -> list[Coin]:
    coins = [coin for coin in _owned(state, params) if coin.validator is None and _is_indexed(state, coin)]
    return coins if _is_iota(kind) else []


def _position(state: State, coin: Coin) -> bytes:
    """An object's key in the index of owners. A full node's has the type and the inverted balance before the id."""
    start = b"\1" if coin.validator else b"\0" + (2**64 - 1 - coin.balance).to_bytes(8)
    return (b"" if state.pages_by_id else start) + bytes.fromhex(coin.id[2:])


def _after(state: State, cursor: str) -> bytes:
    """The key that a cursor names. Full nodes and indexers refuse each other's cursors."""
    if cursor and cursor.startswith("0x") != state.pages_by_id:
        raise rpc_rejection(INVALID_PARAMS, _NOT_AN_ID if state.pages_by_id else _FOREIGN_CURSOR)
    if cursor.startswith("0x"):
        return bytes.fromhex(as_address(cursor)[2:])
    try:
        return base64.b64decode(cursor, validate=True)
    except ValueError as error:
        raise invalid("invalid cursor") from error


def _page(state: State, coins: list[Coin], params: Params, show: Callable[[Coin], Any]) -> Document:
    """Build a page of `coins`. `params` begin with the cursor and the limit."""
    cursor = optional(params, 0, str)
    after = _after(state, cursor or "")
    rest = sorted((key, coin) for coin in coins if (key := _position(state, coin)) > after)
    if shown := rest[: page_size(params, 1)]:
        cursor = shown[-1][1].id if state.pages_by_id else base64.b64encode(shown[-1][0]).decode()
    return documents.page([show(coin) for _, coin in shown], cursor, has_next=len(shown) < len(rest))


def _get_coins(state: State, params: Params) -> Document:
    return _page(state, _coins(state, params, optional(params, 1, str)), params[2:], documents.coin_document)


def _get_all_coins(state: State, params: Params) -> Document:
    return _page(state, _coins(state, params), params[1:], documents.coin_document)


def _get_balance(state: State, params: Params) -> Document:
    kind = optional(params, 1, str) or documents.COIN
    found = _coins(state, params, kind)
    total = str(sum(coin.balance for coin in found))
    return {"coinType": kind, "coinObjectCount": len(found), "totalBalance": total}


def _get_all_balances(state: State, params: Params) -> list[Document]:
    balance = _get_balance(state, params[:1])
    return [balance] if balance["coinObjectCount"] else []


def _get_owned_objects(state: State, params: Params) -> Document:
    options = options_at([options_at(params, 1).get("options")], 0)
    return _page(
        state, _owned(state, params), params[2:], lambda coin: documents.object_document(coin, options)
    )


def _get_stakes(state: State, params: Params) -> list[Document]:
    by_validator: dict[str, list[Document]] = {}
    for stake in _owned(state, params):
        if stake.validator is not None:
            requested = state.ledger.epoch_of(_checkpoint_of(state, stake))
            by_validator.setdefault(stake.validator, []).append(
                {
                    "stakedIotaId": stake.id,
                    "stakeRequestEpoch": str(requested),
                    "stakeActiveEpoch": str(requested + 1),
                    "principal": str(stake.balance),
                    "status": "Active" if state.ledger.epoch_of(state.height) > requested else "Pending",
                }
            )
    return [
        {"validatorAddress": name, "stakingPool": name, "stakes": each} for name, each in by_validator.items()
    ]


def _get_smart_accounts(state: State, params: Params) -> Document:
    """iotax_getSmartAccounts. A lab has no such accounts, so every key's page is empty."""
    as_digest(required(params, 0, str))
    state.indexed_since()
    return documents.page([], None, has_next=False)


def _object(state: State, name: Any, options: Mapping[str, Any]) -> Document:
    id_ = as_address(name)
    coin = state.ledger.coin(id_, state.knows)
    if coin is None:
        return {"error": {"code": "notExists", "object_id": id_}}
    if coin.owner is None:
        return {
            "error": {"code": "deleted", "object_id": id_, "version": coin.version, "digest": coin.ref.digest}
        }
    return documents.object_document(coin, options)


def _past_object(state: State, name: Any, version: int, options: Mapping[str, Any]) -> Document:
    id_ = as_address(name)
    versions = kept_versions(state, id_)
    if not versions:
        return {"status": "ObjectNotExists", "details": id_}
    if version > (latest := versions[-1].version):
        details = {"object_id": id_, "asked_version": version, "latest_version": latest}
        return {"status": "VersionTooHigh", "details": details}
    coin = next((each for each in versions if each.version == version), None)
    if coin is None:
        return {"status": "VersionNotFound", "details": [id_, version]}
    if coin.owner is None:
        return {"status": "ObjectDeleted", "details": coin.ref.document()}
    return {"status": "VersionFound", "details": documents.object_document(coin, options)["data"]}


def _get_past_object(state: State, params: Params) -> Document:
    return _past_object(state, required(params, 0, str), required(params, 1, int), options_at(params, 2))


def _get_object_before(state: State, params: Params) -> Document:
    """iota_tryGetObjectBeforeVersion: returns an object's newest version that does not exceed the requested one.

    If there is no such version, or the object was deleted in it, the response is for version 0, as on a real node."""
    id_ = as_address(required(params, 0, str))
    limit = required(params, 1, int)
    earlier = [each for each in kept_versions(state, id_) if each.version <= limit]
    version = earlier[-1].version if earlier and earlier[-1].owner is not None else 0
    shown = ("showBcs", "showType", "showOwner", "showPreviousTransaction", "showStorageRebate")
    return _past_object(state, id_, version, dict.fromkeys(shown, True))


def _get_past_objects(state: State, params: Params) -> list[Document]:
    wanted = items_at(params, 0)
    if not all(isinstance(each, dict) for each in wanted):
        raise invalid("invalid type, expected struct GetPastObjectRequest")
    options = options_at(params, 1)
    return [
        _past_object(state, each.get("objectId"), as_number(each.get("version")), options) for each in wanted
    ]


METHODS: Final[Mapping[str, Method]] = {
    "iota_getObject": Method(
        lambda state, params: _object(state, required(params, 0, str), options_at(params, 1)),
        "object_id options",
    ),
    "iota_multiGetObjects": Method(
        lambda state, params: [_object(state, each, options_at(params, 1)) for each in items_at(params, 0)],
        "object_ids options",
    ),
    "iota_tryGetObjectBeforeVersion": Method(_get_object_before, "object_id version"),
    "iota_tryGetPastObject": Method(_get_past_object, "object_id version options"),
    "iota_tryMultiGetPastObjects": Method(_get_past_objects, "past_objects options"),
    "iotax_getAllBalances": Method(_get_all_balances, "owner"),
    "iotax_getAllCoins": Method(_get_all_coins, "owner cursor limit"),
    "iotax_getBalance": Method(_get_balance, "owner coin_type"),
    "iotax_getCoinMetadata": Method(
        lambda _, params: _METADATA if _is_iota(required(params, 0, str)) else None, "coin_type"
    ),
    "iotax_getCoins": Method(_get_coins, "owner coin_type cursor limit"),
    "iotax_getOwnedObjects": Method(_get_owned_objects, "address query cursor limit"),
    "iotax_getSmartAccounts": Method(_get_smart_accounts, "key_id cursor limit"),
    "iotax_getStakes": Method(_get_stakes, "owner"),
}
