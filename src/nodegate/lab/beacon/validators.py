"""The validator API of a simulated beacon node: registrations, duties, block production and publishing. Pure."""

from __future__ import annotations

import json
import random
import re
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Rejected, Reply

SLOTS_PER_EPOCH: Final = 32
FORK: Final = "electra"
SSZ: Final = "application/octet-stream"
ZERO_ADDRESS: Final = f"0x{0:040x}"

VALIDATORS: Final = 1_000_000
"""The size of the validator set."""
PROPOSERS: Final = 64
"""Only the validators with an index below this number propose blocks, so that a small validator client can be the
proposer of every slot."""
MAX_PUBLISHED: Final = 10_000

_UINT: Final = re.compile(r"[0-9]{1,20}")
_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{40}")
_PUBKEY: Final = re.compile(r"0x[0-9a-fA-F]{96}")
_SIGNATURE: Final = re.compile(r"0x[0-9a-fA-F]{192}")

# Each schema maps a field to a pattern, a type, a nested schema, or a list with the schema of its items.
_PREPARATION: Final = {"validator_index": _UINT, "fee_recipient": _ADDRESS}
_REGISTRATION: Final = {
    "message": {"fee_recipient": _ADDRESS, "gas_limit": _UINT, "timestamp": _UINT, "pubkey": _PUBKEY},
    "signature": _SIGNATURE,
}
_COMMITTEE_SUBSCRIPTION: Final = {
    "validator_index": _UINT,
    "committee_index": _UINT,
    "committees_at_slot": _UINT,
    "slot": _UINT,
    "is_aggregator": bool,
}
_SYNC_SUBSCRIPTION: Final = {
    "validator_index": _UINT,
    "sync_committee_indices": [_UINT],
    "until_epoch": _UINT,
}


def error(status: int, message: str) -> Reply:
    """An error response in the specification's format."""
    return Reply(status=status, document={"code": status, "message": message})


def pubkey_of(index: int) -> str:
    return f"0xa{index:095x}"


def proposer_of(seed: str, slot: int) -> int:
    return random.Random(f"{seed}/proposer/{slot}").randrange(PROPOSERS)


@dataclass(slots=True)
class Registrations:
    """The registrations and subscriptions that a beacon node keeps in memory for validator clients.

    For an invalid request, each method raises Rejected and stores nothing."""

    fee_recipients: dict[int, str] = field(default_factory=dict)
    """Fee recipient addresses, by validator index."""
    builder: dict[str, dict[str, Any]] = field(default_factory=dict)
    """Signed builder registrations, by public key."""
    committees: dict[tuple[int, int], dict[str, Any]] = field(default_factory=dict)
    """Beacon committee subscriptions, by validator index and slot."""
    sync_committees: dict[int, dict[str, Any]] = field(default_factory=dict)
    """Sync committee subscriptions, by validator index."""

    def prepare_proposers(self, request: Request) -> Reply:
        for item in _parse_items(request, _PREPARATION):
            self.fee_recipients[int(item["validator_index"])] = item["fee_recipient"].lower()
        return Reply()

    def register_with_builder(self, request: Request) -> Reply:
        for item in _parse_items(request, _REGISTRATION):
            self.builder[item["message"]["pubkey"].lower()] = item
        return Reply()

    def subscribe_to_committees(self, request: Request) -> Reply:
        for item in _parse_subscriptions(request, _COMMITTEE_SUBSCRIPTION):
            self.committees[int(item["validator_index"]), int(item["slot"])] = item
        return Reply()

    def subscribe_to_sync_committees(self, request: Request, epoch: int) -> Reply:
        """Like Prysm, reject the whole request if one subscription has expired by `epoch`."""
        items = _parse_subscriptions(request, _SYNC_SUBSCRIPTION)
        for position, item in enumerate(items):
            if int(item["until_epoch"]) <= epoch:
                raise Rejected(error(400, f"Subscription {position} has expired"))
        for item in items:
            self.sync_committees[int(item["validator_index"])] = item
        return Reply()


@dataclass(frozen=True, slots=True)
class Published:
    """A signed message that a node accepted for gossip."""

    path: str
    body: bytes


class Gossip(deque[Published]):
    """The latest messages that a node accepted. Signatures are not verified."""

    def __init__(self) -> None:
        super().__init__(maxlen=MAX_PUBLISHED)

    def publish(self, request: Request) -> Reply:
        """Accept and store the signed message in `request`.

        Raises Rejected if the body is neither JSON nor SSZ, or if a v2 request lacks the header Eth-Consensus-Version.
        """
        path = request.target.partition("?")[0]
        if path.startswith("/eth/v2/") and "eth-consensus-version" not in request.headers:
            raise Rejected(error(400, "The Eth-Consensus-Version header is required"))
        if request.headers.get("content-type") != SSZ:
            _parse_json(request)
        self.append(Published(path, request.body))
        return Reply()


def performance(request: Request) -> Reply:
    """Prysm's summary of the previous epoch, in which every requested validator voted correctly."""
    document = _parse_json(request)
    _validate(document, {"public_keys": [str]}, "body")
    keys = document["public_keys"]
    votes = {f"correctly_voted_{part}": [True] * len(keys) for part in ("source", "target", "head")}
    return Reply(document={"public_keys": keys, **votes})


def _parse_subscriptions(request: Request, schema: Mapping[str, Any]) -> list[dict[str, Any]]:
    items = _parse_items(request, schema)
    if not items:
        raise Rejected(error(400, "No data submitted"))
    for item in items:
        if int(item["validator_index"]) >= VALIDATORS:
            raise Rejected(error(400, f"Unknown validator {item['validator_index']}"))
    return items


def _parse_items(request: Request, schema: Mapping[str, Any]) -> list[dict[str, Any]]:
    if request.headers.get("content-type") == SSZ:
        raise Rejected(error(415, "Unsupported media type"))
    items: list[dict[str, Any]] = _parse_json(request)
    _validate(items, [schema], "body")
    return items


def _parse_json(request: Request) -> Any:
    try:
        return json.loads(request.body)
    except (ValueError, RecursionError) as cause:
        raise Rejected(error(400, "The request body is not JSON")) from cause


def _validate(value: Any, schema: Any, where: str) -> None:
    if isinstance(schema, Mapping) and isinstance(value, dict):
        for name, nested in schema.items():
            _validate(value.get(name), nested, f"{where}.{name}")
    elif isinstance(schema, list) and isinstance(value, list):
        for position, item in enumerate(value):
            _validate(item, schema[0], f"{where}[{position}]")
    elif not _matches(value, schema):
        raise Rejected(error(400, f"{where} is invalid"))


def _matches(value: Any, schema: Any) -> bool:
    if isinstance(schema, re.Pattern):
        return isinstance(value, str) and schema.fullmatch(value) is not None
    return type(value) is schema
