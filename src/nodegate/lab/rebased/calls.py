"""Shared parts of a simulated IOTA Rebased node's methods: a view of its state, and parameter parsing. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from nodegate.base.text.base58 import base58
from nodegate.lab.outcomes import Rejected, rpc_rejection
from nodegate.lab.rebased.ledger import Executed, Ledger, Sent
from nodegate.lab.rebased.transaction import Document, from_base58

MAX_PAGE: Final = 50

INVALID_REQUEST: Final = -32600
INVALID_PARAMS: Final = -32602
INTERNAL_ERROR: Final = -32603

INPUT_ERROR: Final = "Error checking transaction input objects: "
NO_CHECKPOINT: Final = "Verified checkpoint not found for"
NO_INDEX_STORE: Final = "Index store not available on this Fullnode."
NO_INDEXING: Final = 'Use of disabled feature: "extended object indexing is not enabled on this server"'

_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{1,64}")
_NUMBER: Final = re.compile(r"[0-9]{1,18}")

Value = TypeVar("Value")
Params = list[Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The data that the simulated node `name` has of the shared ledger at the time `now`.

    The node has the checkpoints from `lowest` to `height`. It has transactions' input
    objects from checkpoint `first_object` on, and index entries from checkpoint `first_indexed` on (None: no indexes).
    """

    ledger: Ledger
    name: str
    now: float
    network: str
    height: int
    next_checkpoint: int
    """The network's next checkpoint, which will include a new transaction."""
    lowest: int
    first_object: int
    first_indexed: int | None
    first_owned: int
    """The first checkpoint whose objects appear in the node's indexes of owners, coins and dynamic fields."""
    caches_pruned: bool
    """True if pruned transactions are still served from the node's cache, without their checkpoint numbers."""
    pages_by_id: bool = False
    """True for an indexer, which lists an owner's objects by id. A full node lists the largest coins first."""
    digest_of: Callable[[int], str]
    time_of: Callable[[int], int]

    def has(self, checkpoint: int) -> bool:
        return self.lowest <= checkpoint <= self.height

    def knows(self, done: Executed | Sent) -> bool:
        """True if this node has executed the transaction itself, or has reached the checkpoint that includes it."""
        return done.checkpoint <= self.height or (done.node == self.name and done.local_at <= self.now)

    def indexed_since(self, message: str = NO_INDEX_STORE) -> int:
        """The first indexed checkpoint. Raises Rejected with `message` if the node has no indexes."""
        if self.first_indexed is None:
            raise rpc_rejection(INVALID_PARAMS, message)
        return self.first_indexed

    def timestamp(self, checkpoint: int) -> str:
        return str(self.time_of(checkpoint) * 1000)


class Method(NamedTuple):
    """A JSON-RPC method. `run` returns the result or raises Rejected; `names` lists the parameters, space-separated."""

    run: Callable[[State, Params], Any]
    names: str = ""

    def positional(self, params: Any) -> Params:
        """Convert named parameters to positional ones. Like the real node, accept both snake case and camel case."""
        if not isinstance(params, Mapping):
            return params if isinstance(params, list) else []
        camel = {name: re.sub("_(.)", lambda found: found[1].upper(), name) for name in self.names.split()}
        return [params.get(name, params.get(other)) for name, other in camel.items()]


def invalid(reason: str) -> Rejected:
    return rpc_rejection(INVALID_PARAMS, "Invalid params", data=reason)


def optional(params: Params, index: int, kind: type[Value]) -> Value | None:
    """The parameter at `index`, or None if it is absent. Raises Rejected if it has the wrong type."""
    value = params[index] if index < len(params) else None
    if value is not None and (not isinstance(value, kind) or (kind is int and isinstance(value, bool))):
        raise invalid(f"invalid type of parameter {index}")
    return value


def required(params: Params, index: int, kind: type[Value]) -> Value:
    if (value := optional(params, index, kind)) is None:
        raise invalid("No more params")
    return value


def options_at(params: Params, index: int) -> Document:
    return optional(params, index, dict) or {}


def items_at(params: Params, index: int) -> list[Any]:
    if len(items := required(params, index, list)) > MAX_PAGE:
        raise rpc_rejection(INVALID_PARAMS, f"Input exceeds limit of {MAX_PAGE}")
    return items


def page_size(params: Params, index: int) -> int:
    return min(max(optional(params, index, int) or MAX_PAGE, 1), MAX_PAGE)


def is_number(text: object) -> bool:
    return isinstance(text, str) and _NUMBER.fullmatch(text) is not None


def as_number(text: object) -> int:
    if not is_number(text):
        raise invalid("invalid digit found in string")
    return int(str(text))


def as_address(text: object) -> str:
    """Normalise an address or object id to 64 lower-case hex digits. Raises Rejected if it is invalid."""
    if not isinstance(text, str) or _ADDRESS.fullmatch(text) is None:
        raise invalid("byte deserialization failed, cause by: AccountAddressParseError")
    return "0x" + text[2:].lower().zfill(64)


def as_digest(text: object) -> str:
    if isinstance(text, str) and len(text) <= len(base58(b"\xff" * 32)):
        with suppress(ValueError, OverflowError):
            if base58(from_base58(text)) == text:
                return text
    raise invalid("byte deserialization failed, cause by: Invalid value was given to the function")
