"""Extracts the values of a kind file's reads from a node's responses."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

from nodegate.base.text.placeholders import dig
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import Malformed
from nodegate.kinds.fields import (
    MAX_INTEGER,
    MAX_STRING_LENGTH,
    describe_value,
    optional_hash,
    optional_quantity,
    quote,
)
from nodegate.model import Instant

MAX_LISTED_FIELDS = 12
MAX_EPOCH_SECONDS = 10**11
"""The largest timestamp that is read as seconds. A larger one is in milliseconds or a smaller unit."""


class ValueType(NamedTuple):
    """The type of a read's value. `expected` describes it for error messages, and `parse` returns None for a value of
    another type."""

    expected: str
    parse: Callable[[Any], Any]


def _number(value: Any) -> int | None:
    number = optional_quantity(value)
    if number is not None and number <= MAX_INTEGER:
        return number
    return None


def _text(value: Any) -> str | None:
    if type(value) is int and _number(value) is not None:
        return str(value)
    if isinstance(value, str) and 0 < len(value) <= MAX_STRING_LENGTH and value.isprintable():
        return value
    return None


def _flag(value: Any) -> bool | None:
    """Parse a sync status. An object counts as true, because many chains report their progress as one while they
    sync."""
    if isinstance(value, dict):
        return True
    if isinstance(value, bool):
        return value
    return None


def _time(value: Any) -> Instant | None:
    if (number := optional_quantity(value)) is not None:
        seconds = float(number)
        while seconds > MAX_EPOCH_SECONDS:
            seconds /= 1000
        return Instant(seconds)
    try:
        parsed = datetime.fromisoformat(value)
        return Instant(parsed.replace(tzinfo=parsed.tzinfo or UTC).timestamp())
    except (TypeError, ValueError, OverflowError):
        return None


TEXT = ValueType("a string or a number", _text)
_NUMBER = ValueType("a number", _number)
_HASH = ValueType("a hash of 8 to 128 letters and digits", optional_hash)

ARGUMENT = ValueType(TEXT.expected, lambda value: None if _text(value) is None else value)
"""The type of a value that one request of a kind file passes to its follow-up request (`then`). It must be a string or
a number, and keeps its JSON type."""

VALUE_TYPES: Mapping[str, ValueType] = {
    "height": _NUMBER,
    "hash": _HASH,
    "time": ValueType("a time", _time),
    "chain": TEXT,
    "syncing": ValueType("true, false or an object", _flag),
    "network_height": _NUMBER,
    "earliest": _NUMBER,
    "peers": _NUMBER,
    "version": TEXT,
    "finalized": _NUMBER,
    "hash_at": _HASH,
}
"""The type of the value for each key of `[probe]`."""


def value_at(result: Any, path: str, value_type: ValueType) -> Any:
    """The parsed value at `path`. Raises Malformed, saying what the result has instead."""
    value = dig(result, path)
    if value is None:
        raise Malformed(_missing(result, path))
    parsed = value_type.parse(value)
    if parsed is None:
        raise Malformed(f"{path or 'the result'} is {_describe(value)}, not {value_type.expected}")
    return parsed


def _missing(result: Any, path: str) -> str:
    """Describe the deepest part of `result` that exists on the way to `path`."""
    if result is None:
        return "the result is null"
    parent, _, name = path.rpartition(".")
    while (found := dig(result, parent)) is None:
        parent, _, name = parent.rpartition(".")
    if isinstance(found, dict) and name in found:
        return f"{parent}{parent and '.'}{name} is null"
    names = [each for each in found if each.isprintable()] if isinstance(found, dict) else []
    return f"{path} is missing; {parent or 'the result'} is {_describe(found)}{did_you_mean(name, names)}"


def _describe(value: Any) -> str:
    if isinstance(value, list):
        return f"a list of length {len(value)}"
    if not isinstance(value, dict) or not value:
        return describe_value(value)
    names = [quote(name, 40) for name in list(value)[:MAX_LISTED_FIELDS]]
    text = f"an object with {', '.join(names)}"
    if len(value) > len(names):
        text += f" and {len(value) - len(names)} more"
    return text
