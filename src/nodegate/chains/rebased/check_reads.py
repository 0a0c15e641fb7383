"""Requests and parsers that two checks of IOTA Rebased nodes share: that of object state, and that of the index of
objects by owner."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from nodegate.chains.rebased.calls import error_of
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_hash, optional_quantity
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.model import Answer
from nodegate.model.node_errors import ErrorClass

MAX_PAGE: Final = 50
"""The most items that a node returns in one page, or accepts in one call."""

WINDOW_CHECKPOINTS: Final = 32
"""The number of checkpoints that one request searches for users' transactions."""

INDEX_MARGIN: Final = 200
"""The uncertainty, in checkpoints, of where a node's indexes begin. A node executes several checkpoints at once, so any
that are this close to the first indexed one may or may not be indexed."""

ZERO_ADDRESS: Final = f"0x{0:064x}"
"""The sender of system transactions. Nobody has its key, so what it receives never changes again."""

_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{1,64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectVersion:
    """One version of an object. Versions only grow, and the id and version together determine the content.
    `owner` is an address, and `amount` a coin's value; None if the response has none."""

    id: str
    version: int
    digest: str
    owner: str | None = None
    amount: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """The first page of an owner's objects or coins, by id. `is_complete` is True if no further page follows."""

    objects: Mapping[str, ObjectVersion]
    is_complete: bool

    def has(self, wanted: ObjectVersion) -> bool:
        """True if the page lists the `wanted` object at that version or a later one."""
        return wanted.id in self.objects and self.objects[wanted.id].version >= wanted.version

    def omits(self, object_id: str) -> bool:
        return self.is_complete and object_id not in self.objects


class Age(NamedTuple):
    """One node's response to the question of when a transaction was executed. `checkpoint` is set if the node has the
    transaction, and `is_gone` if it no longer does. Neither is set if the response was inconclusive."""

    checkpoint: int | None = None
    is_gone: bool = False


def call(method: str, *params: object) -> Call:
    return Call(method=method, params=params)


def results(*calls: Call) -> Conversation[list[Any]]:
    """The results of concurrent calls; None for each that fails."""
    responses = yield tuple(map(single, calls))
    return list(map(_result, calls, responses))


def _result(asked: Call, response: Answer) -> Any:
    # A truncated list would look like missing objects.
    return None if response.partial else parse_single(asked, response).result


def items(value: Any, *names: str) -> list[Any]:
    """The list at this path of field names; empty if there is none."""
    found = dig(value, *names)
    return found if isinstance(found, list) else []


def address_of(value: Any) -> str | None:
    """An address or object id, padded to its full length; None if `value` is neither."""
    if not isinstance(value, str) or _ADDRESS.fullmatch(value) is None:
        return None
    return f"0x{int(value, 16):064x}"


def object_of(entry: Any) -> ObjectVersion | None:
    """Parse an object's response, an entry of a transaction's effects, or one of a page of coins."""
    data = dig(entry, "data") or dig(entry, "reference") or entry
    object_id = address_of(dig(data, "objectId") or dig(data, "coinObjectId"))
    version = optional_quantity(dig(data, "version"))
    digest = optional_hash(dig(data, "digest"))
    if object_id is None or not version or digest is None:  # a system transaction's gas has the version 0
        return None
    return ObjectVersion(
        id=object_id,
        version=version,
        digest=digest,
        owner=address_of(dig(dig(entry, "owner") or dig(data, "owner"), "AddressOwner")),
        amount=optional_quantity(dig(dig(data, "content", "fields") or data, "balance")),
    )


def objects_of(entries: Iterable[Any]) -> dict[str, ObjectVersion]:
    return {each.id: each for each in map(object_of, entries) if each is not None}


def listing_of(page: Any) -> Listing | None:
    if not isinstance(entries := dig(page, "data"), list):
        return None
    objects = objects_of(entries[:MAX_PAGE])
    return Listing(
        objects=objects, is_complete=dig(page, "hasNextPage") is False and len(objects) == len(entries)
    )


def owned_objects(owner: str) -> Call:
    """Build the call that lists the first page of an owner's objects. It requests no details, so that the node takes
    the versions from its owner index, which is what the checks test."""
    return call("iotax_getOwnedObjects", owner, None, None, MAX_PAGE)


def effects_until(height: int) -> Conversation[list[tuple[int, Any]]]:
    """Fetch some transactions from the `WINDOW_CHECKPOINTS` checkpoints up to `height`. Return a (checkpoint number,
    effects) pair for each, newest first."""
    (page,) = yield from results(call("iota_getCheckpoints", str(height + 1), WINDOW_CHECKPOINTS, True))
    listed = [items(each, "transactions") for each in items(page, "data")]
    # Each checkpoint's first transaction only updates the chain's clock. Keep the newest of those, and skip the rest.
    chosen = (optional_hash(each) for index, digests in enumerate(listed) for each in digests[bool(index) :])
    if not (wanted := list(dict.fromkeys(filter(None, chosen)))[:MAX_PAGE]):
        return []
    (found,) = yield from results(call("iota_multiGetTransactionBlocks", wanted, {"showEffects": True}))
    # Match the transactions by digest, because an indexer may not return them in the requested order.
    by_digest = {optional_hash(dig(each, "digest")): each for each in items(found)}
    return [
        (checkpoint, dig(each, "effects"))
        for each in map(by_digest.get, wanted)
        if (checkpoint := optional_quantity(dig(each, "checkpoint"))) is not None and checkpoint <= height
    ]


def first_indexed() -> Conversation[str | None]:
    """The digest of the oldest transaction in the node's indexes."""
    (page,) = yield from results(call("iotax_queryTransactionBlocks", {}, None, 1, False))
    return next((optional_hash(dig(each, "digest")) for each in items(page, "data")), None)


def ages(*digests: str) -> Conversation[list[Age]]:
    calls = [call("iota_getTransactionBlock", digest) for digest in digests]
    responses = yield tuple(map(single, calls))
    return list(map(_age, calls, responses))


def _age(asked: Call, response: Answer) -> Age:
    if (result := _result(asked, response)) is not None:
        return Age(optional_quantity(dig(result, "checkpoint")))
    return Age(is_gone=error_of(asked, response) in {ErrorClass.NOT_FOUND, ErrorClass.PRUNED})
