"""CometBFT's events: their order, which of them a query matches, and how a node derives them from a block. Pure."""

from __future__ import annotations

import operator
import re
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from hashlib import sha256
from typing import Any, NamedTuple

import msgspec

from nodegate.errors import Malformed
from nodegate.relay.jsonrpc import json_field

BLOCK_TYPES = ("NewBlock", "NewBlockHeader", "NewBlockEvents")
TX = "Tx"
ORDERED_TYPES = (*BLOCK_TYPES, TX)
"""The types of events that follow from a block and its results, in the order in which a node sends them."""

_OTHER_TYPES = (
    *("NewEvidence", "ValidatorSetUpdates", "NewConsensusParams", "CompleteProposal", "Lock", "NewRound"),
    *("NewRoundStep", "Polka", "Relock", "TimeoutPropose", "TimeoutWait", "Unlock", "ValidBlock", "Vote"),
    *("PendingTx", "ProposalBlockPart"),
)

_DISCARDED = b"node is not persisting"

_TYPE_TAG = "tm.event"
_TYPE_PREFIX = "tendermint/event/"

_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_CONDITION = re.compile(
    rf"\s*([^\s<>=']+)\s*(?:(EXISTS)|(=|CONTAINS)\s*'([^']*)'|(=|<=?|>=?)\s*({_NUMBER}))\s*(?:AND\s|\Z)"
)
_LEADING_NUMBER = re.compile(_NUMBER)
_COMPARISONS = {"=": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}

Tags = Mapping[str, Sequence[str]]
"""An event's attributes, each as `TYPE.KEY` with all its values."""


class NotDerivable(Malformed):
    """A node's responses will never yield a block's events, so waiting does not help."""


class Position(NamedTuple):
    """An event's place in the chain. All nodes send events in this order."""

    height: int
    rank: int
    """The index of the event's type in `ORDERED_TYPES`."""
    transaction: int = 0


def end_of(height: int) -> Position:
    """The position after all events of a block."""
    return Position(height, len(ORDERED_TYPES))


class Event(NamedTuple):
    position: Position
    value: Any
    tags: Tags

    def encode(self, query: str) -> bytes:
        """The event as a node sends it to the subscribers of a query."""
        data = {"type": _TYPE_PREFIX + ORDERED_TYPES[self.position.rank], "value": self.value}
        return msgspec.json.encode({"query": query, "data": data, "events": self.tags})


class _Located(msgspec.Struct):
    """A JSON object inside a CometBFT event. It has the event's block height either itself, or in a nested block or
    header."""

    height: int = 0
    index: int = 0
    block: _Located | None = None
    header: _Located | None = None
    transaction: _Located | None = msgspec.field(default=None, name="TxResult")


class _Data(msgspec.Struct):
    type: str
    value: _Located


class _Result(msgspec.Struct):
    data: _Data


# Nodes write heights as strings.
_RESULT = msgspec.json.Decoder(_Result, strict=False)


def position_of(event: bytes | memoryview) -> Position | None:
    """The position of an event from a node; None if its type has none, as for a vote."""
    try:
        data = _RESULT.decode(event).data
        rank = ORDERED_TYPES.index(data.type.removeprefix(_TYPE_PREFIX))
    except (ValueError, RecursionError):
        return None
    value = data.value.block or data.value
    value = value.header or value.transaction or value
    return Position(value.height, rank, value.index) if value.height else None


class _Condition(NamedTuple):
    tag: str
    accepts: Callable[[str], bool]

    def matches(self, tags: Tags) -> bool:
        if self.tag in tags:
            return any(map(self.accepts, tags[self.tag]))
        # A query's condition may name only the `TYPE` of a `TYPE.KEY` attribute. It then matches any attribute of that
        # type, whose value counts as empty.
        return self.accepts("") and any(tag.rpartition(".")[0] == self.tag for tag in tags)


class Query:
    """A CometBFT event query that a node has accepted. Queries with a date or time are not parsed, and count as
    matching every event type."""

    def __init__(self, text: str) -> None:
        self._conditions = _parse(text)
        on_type = [each for each in self._conditions or () if each.tag == _TYPE_TAG]
        self.ordered_types = [name for name in ORDERED_TYPES if all(each.accepts(name) for each in on_type)]
        """The subset of `ORDERED_TYPES` that the query may match."""
        # Whether the query may match events that cannot be derived from blocks, such as votes. Such events have no
        # attribute besides their type, so testing the type is enough.
        self.has_other_types = not self.ordered_types or any(
            self.matches({_TYPE_TAG: [name]}) for name in _OTHER_TYPES
        )
        self.matches_every_block = any(self.matches({_TYPE_TAG: [name]}) for name in BLOCK_TYPES)

    @property
    def is_fetchable(self) -> bool:
        """True if the query's events can be derived from blocks."""
        return self._conditions is not None and not self.has_other_types

    def matches(self, tags: Tags) -> bool:
        return self._conditions is not None and all(each.matches(tags) for each in self._conditions)


def _parse(text: str) -> list[_Condition] | None:
    conditions = []
    offset = 0
    while offset < len(text):
        if (match := _CONDITION.match(text, offset)) is None:
            return None
        conditions.append(_Condition(match[1], _test_of(match)))
        offset = match.end()
    return conditions


def _test_of(condition: re.Match[str]) -> Callable[[str], bool]:
    _, exists, on_string, string, on_number, number = condition.groups()
    if exists:
        return lambda _: True
    if on_string:
        return (lambda value: value == string) if on_string == "=" else (lambda value: string in value)

    def compare(value: str) -> bool:
        # A unit after the number is ignored, as in "8atom".
        found = re.fullmatch(r"[+-][0-9]+", value) or _LEADING_NUMBER.match(value)
        return found is not None and _COMPARISONS[on_number](Decimal(found[0]), Decimal(number))

    return compare


def events_of(height: int, block: bytes, results: bytes) -> list[Event]:
    """Derive a block's events from the responses to `block` and `block_results`. Raises Malformed. That is NotDerivable
    for nodes that discard their results, and for those before CometBFT 0.38, whose events have another form."""
    try:
        outcome = json_field(results, "result")
        if outcome is None and _DISCARDED in results:
            raise NotDerivable("the node discards the results of blocks")
        if "begin_block_events" in outcome:
            raise NotDerivable("the node is older than CometBFT 0.38")
        return list(_events(height, json_field(block, "result"), outcome))
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise Malformed(f"the events of block {height} cannot be derived: {error!r}") from error


def _events(height: int, block: dict[str, Any], results: dict[str, Any]) -> Iterator[Event]:
    header = block["block"]["header"]
    if int(header["height"]) != height or int(results["height"]) != height:
        raise ValueError("another block")
    transactions = block["block"]["data"]["txs"] or []
    outcomes = results["txs_results"] or []
    attributes = results.get("finalize_block_events")
    finalized = {
        **_without_defaults({"events": attributes, "tx_results": outcomes}),
        "validator_updates": results.get("validator_updates") or [],
        **_without_defaults({key: results.get(key) for key in ("consensus_param_updates", "app_hash")}),
    }
    whole = {"block": block["block"], "block_id": block["block_id"], "result_finalize_block": finalized}
    summary = {"height": str(height), "events": attributes, "num_txs": str(len(transactions))}
    for rank, (value, own) in enumerate(
        ((whole, attributes), ({"header": header}, None), (summary, attributes))
    ):
        yield Event(Position(height, rank), value, _tags(own, {_TYPE_TAG: BLOCK_TYPES[rank]}))
    for index, (transaction, outcome) in enumerate(zip(transactions, outcomes, strict=True)):
        digest = sha256(b64decode(transaction)).hexdigest().upper()
        tags = _tags(outcome.get("events"), {_TYPE_TAG: TX, "tx.hash": digest, "tx.height": str(height)})
        fields = _without_defaults({"height": str(height), "index": index, "tx": transaction})
        # Omit gas values of "0", as a node does.
        used = {key: each for key, each in outcome.items() if not key.startswith("gas_") or each != "0"}
        value = {"TxResult": {**fields, "result": _without_defaults(used)}}
        yield Event(Position(height, ORDERED_TYPES.index(TX), index), value, tags)


def _without_defaults(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if value}


def _tags(events: Sequence[Mapping[str, Any]] | None, predefined: Mapping[str, str]) -> Tags:
    tags: dict[str, list[str]] = {}
    for event in events or ():
        for attribute in event.get("attributes") or ():
            if event.get("type") and attribute.get("key"):
                tags.setdefault(f"{event['type']}.{attribute['key']}", []).append(
                    attribute.get("value") or ""
                )
    for tag, value in predefined.items():
        tags.setdefault(tag, []).append(value)
    return tags
