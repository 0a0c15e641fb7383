"""The registrations that a validator client leaves in a beacon node's memory, and their request bodies. Pure."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, NamedTuple

import msgspec

from nodegate.chains.beacon import SLOTS_PER_EPOCH
from nodegate.errors import Malformed

SSZ = "application/octet-stream"

BATCH_SIZE = 2000
"""The most registrations in one request that replays them to a node. They stay under 1 MiB, some nodes' body limit."""

HOUR = 3600.0

MAX_SLOT = 2**62
"""The highest slot number that is stored. Higher ones are clamped to it, because SQLite's integers are signed."""


def _hex(size: int) -> msgspec.Meta:
    return msgspec.Meta(pattern=rf"^0x[0-9a-fA-F]{{{2 * size}}}\Z")


# An integer in the beacon API. The specification requires a decimal string, but JSON numbers are accepted too, because
# some nodes accept them and clients may rely on that.
_Uint64 = Annotated[str, msgspec.Meta(pattern=r"^[0-9]{1,20}\Z")] | Annotated[int, msgspec.Meta(ge=0)]
_Address = Annotated[str, _hex(20)]
_Root = Annotated[str, _hex(32)]
_PublicKey = Annotated[str, _hex(48)]
_Signature = Annotated[str, _hex(96)]


class _FeeRecipient(msgspec.Struct):
    validator_index: _Uint64
    fee_recipient: _Address


class _BuilderMessage(msgspec.Struct):
    fee_recipient: _Address
    gas_limit: _Uint64
    timestamp: _Uint64
    pubkey: _PublicKey


class _BuilderRegistration(msgspec.Struct):
    message: _BuilderMessage
    signature: _Signature


class _PreferencesMessage(msgspec.Struct):
    dependent_root: _Root
    proposal_slot: _Uint64
    validator_index: _Uint64
    fee_recipient: _Address
    target_gas_limit: _Uint64


class _ProposerPreferences(msgspec.Struct):
    message: _PreferencesMessage
    signature: _Signature


class _CommitteeSubscription(msgspec.Struct):
    validator_index: _Uint64
    committee_index: _Uint64
    committees_at_slot: _Uint64
    slot: _Uint64
    is_aggregator: bool


class _SyncSubscription(msgspec.Struct):
    validator_index: _Uint64
    sync_committee_indices: Annotated[list[_Uint64], msgspec.Meta(max_length=512)]
    until_epoch: _Uint64


class Registration(NamedTuple):
    """One item of a validator client's request, such as one validator's fee recipient."""

    key: str
    """The item's identity. A new item replaces an earlier one with the same key."""
    item: str
    """The registration as canonical JSON."""
    last_slot: int | None
    """The slot after which the registration is useless; None if it is not tied to a slot."""
    received: float
    """The Unix time at which a client last sent the registration."""


class SignedLayout(NamedTuple):
    """The SSZ encoding of a signed message of fixed size: the message's `fields`, and then the signature."""

    fields: tuple[str, ...]
    packing: struct.Struct


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Topic:
    """One type of validator registration, with its endpoint of the beacon API."""

    name: str
    """The type's identifier. It is part of the stored formats, and so must not change."""
    label: str
    """The name of this type of registration in error messages, such as "fee recipients"."""
    path: str
    schema: type[msgspec.Struct]
    key: Callable[[Any], str]
    last_slot: Callable[[Any], int] | None = None
    ssz: SignedLayout | None = None
    lifetime: float = HOUR
    """Seconds for which a registration is kept after a client last sent it."""
    capacity: int = 100_000
    """The most registrations of this type that are stored per pool."""
    gossiped: bool = False
    """True if nodes pass these registrations on to each other, so that a node may reject one as a duplicate."""
    repeated: bool = False
    """True if the daemon periodically sends the stored registrations of this type to the nodes again. It is set for
    types where a repeat is cheap and harmless."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The request headers that are needed to replay the registrations to a node."""


FEE_RECIPIENTS = Topic(
    name="fee-recipients",
    label="fee recipients",
    path="/eth/v1/validator/prepare_beacon_proposer",
    schema=_FeeRecipient,
    key=lambda item: item["validator_index"],
)
PROPOSER_PREFERENCES = Topic(
    name="proposer-preferences",
    label="proposer preferences",
    path="/eth/v1/validator/proposer_preferences",
    schema=_ProposerPreferences,
    key=lambda item: "{proposal_slot}/{validator_index}/{dependent_root}".format_map(item["message"]),
    last_slot=lambda item: int(item["message"]["proposal_slot"]),
    ssz=SignedLayout(_PreferencesMessage.__struct_fields__, struct.Struct("<32sQQ20sQ96s")),
    capacity=2000,
    gossiped=True,
    headers={"eth-consensus-version": "gloas"},
)
SYNC_SUBSCRIPTIONS = Topic(
    name="sync-subscriptions",
    label="sync committee subscriptions",
    path="/eth/v1/validator/sync_committee_subscriptions",
    schema=_SyncSubscription,
    key="{until_epoch}/{validator_index}".format_map,
    last_slot=lambda item: int(item["until_epoch"]) * SLOTS_PER_EPOCH - 1,
    # Keep a subscription for two sync committee periods (about 27 hours each), because a validator client may send it
    # only once, a whole period in advance.
    lifetime=56 * HOUR,
    capacity=10_000,
    repeated=True,
)
COMMITTEE_SUBSCRIPTIONS = Topic(
    name="committee-subscriptions",
    label="committee subscriptions",
    path="/eth/v1/validator/beacon_committee_subscriptions",
    schema=_CommitteeSubscription,
    key="{slot}/{committee_index}/{validator_index}".format_map,
    last_slot=lambda item: int(item["slot"]),
    # This is enough for 100,000 validators with one committee subscription in each of three epochs.
    capacity=300_000,
    repeated=True,
)
BUILDER_REGISTRATIONS = Topic(
    name="builder-registrations",
    label="builder registrations",
    path="/eth/v1/validator/register_validator",
    schema=_BuilderRegistration,
    key=lambda item: item["message"]["pubkey"],
    ssz=SignedLayout(_BuilderMessage.__struct_fields__, struct.Struct("<20sQQ48s96s")),
)

TOPICS = (
    FEE_RECIPIENTS,
    PROPOSER_PREFERENCES,
    SYNC_SUBSCRIPTIONS,
    COMMITTEE_SUBSCRIPTIONS,
    BUILDER_REGISTRATIONS,
)
"""All types of registration, the most important first."""


class TooMany(Malformed):
    """A request has more registrations than a pool can store."""


def parse(topic: Topic, body: bytes, content_type: str, now: float) -> list[Registration]:
    """Parse the registrations in a request body. Of two with the same key, the later one is kept. Raises Malformed and
    TooMany."""
    if topic.ssz is not None and content_type == SSZ:
        body = _ssz_as_json(body, topic.ssz, topic.capacity)
    try:
        items = msgspec.json.decode(body, type=list[topic.schema])  # type: ignore[name-defined]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed(str(error)) from None
    if len(items) > topic.capacity:
        raise TooMany
    registrations = (_registration(topic, _canonical(msgspec.to_builtins(item)), now) for item in items)
    return list({each.key: each for each in registrations}.values())


def batches(registrations: Iterable[Registration]) -> Iterator[bytes]:
    """Group registrations into JSON request bodies, ordered by the slot at which they expire.

    All items of a body expire at the same slot, because a node rejects a whole request if one item has just expired."""
    by_slot: dict[int, list[str]] = {}
    for each in registrations:
        by_slot.setdefault(each.last_slot or 0, []).append(each.item)
    for _, items in sorted(by_slot.items()):
        for start in range(0, len(items), BATCH_SIZE):
            yield json_body(items[start : start + BATCH_SIZE])


def json_body(items: Iterable[str]) -> bytes:
    return f"[{','.join(items)}]".encode()


def error_message(status: int, body: bytes | bytearray) -> str:
    """Summarise a beacon node's error response as "status 400: MESSAGE", with the message shortened and sanitised."""
    try:
        message = str(msgspec.json.decode(body)["message"])
    except (ValueError, KeyError, TypeError, RecursionError):
        return f"status {status}"
    printable = "".join(filter(str.isprintable, message[:200]))
    return f"status {status}: {printable}"


def _registration(topic: Topic, item: dict[str, Any], now: float) -> Registration:
    last_slot = None if topic.last_slot is None else min(topic.last_slot(item), MAX_SLOT)
    return Registration(topic.key(item), msgspec.json.encode(item).decode(), last_slot, now)


def _canonical(value: Any) -> Any:
    """Normalise a JSON value: hex in lower case, and numbers as decimal strings. Raises Malformed."""
    if isinstance(value, dict):
        return {name: _canonical(each) for name, each in value.items()}
    if isinstance(value, list):
        return [_canonical(each) for each in value]
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and value.startswith("0x"):
        return value.lower()
    if int(value) >= 2**64:
        raise Malformed("a number has more than 64 bits")
    return str(int(value))


def _ssz_as_json(body: bytes, layout: SignedLayout, capacity: int) -> bytes:
    if len(body) > capacity * layout.packing.size:
        raise TooMany
    if len(body) % layout.packing.size:
        raise Malformed(f"the length of the SSZ list is no multiple of {layout.packing.size} bytes")
    items = []
    for values in layout.packing.iter_unpack(body):
        *message, signature = (f"0x{each.hex()}" if isinstance(each, bytes) else str(each) for each in values)
        items.append({"message": dict(zip(layout.fields, message, strict=True)), "signature": signature})
    return msgspec.json.encode(items)
