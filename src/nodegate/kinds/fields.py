"""Strict parsing of JSON responses: a missing, null or ill-typed field raises Malformed, naming the field.

Strings from nodes end up in terminals, logs and web pages, so control characters and unbounded lengths are rejected."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, NoReturn

from nodegate.errors import Malformed
from nodegate.model import Answer

# The maximum of Java's and Go's signed 64-bit integers. The heights, counts and times of all kinds fit.
MAX_INTEGER = 2**63 - 1
# Maximum characters of a string field; the longest legitimate one is a coordinator address of 81 trytes.
MAX_STRING_LENGTH = 256
# The most entries accepted in a list in a node's response. Real lists are short: an IRI node lists six features.
MAX_ITEMS = 64
QUOTE_LENGTH = 120

MAX_QUANTITY = 2**64 - 1
_WORD = re.compile(r"0x[0-9a-fA-F]{1,64}")
"""Matches a hexadecimal number of up to 256 bits, such as a balance. Heights, times, counts and chain ids have at most
64."""

_HEXADECIMAL = re.compile(r"0[xX]0*([0-9a-fA-F]{1,16})")
_HASH = re.compile(r"[0-9A-Za-z]{8,128}")
_DECIMAL = re.compile(r"[0-9]{1,20}")


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_DECODER = json.JSONDecoder(parse_constant=_no_constant)


def parse(body: bytes) -> Any:
    """`body` as a JSON value. Raises Malformed for anything but one UTF-8 JSON text without NaN."""
    try:
        return _DECODER.decode(body.decode("utf-8"))
    except (ValueError, RecursionError) as error:
        found = f"it begins {quote(body, 60)}" if body else "it is empty"
        raise Malformed(f"the response is not JSON: {found}") from error


def parse_truncated(body: bytes) -> Any:
    """Parse truncated JSON, dropping the incomplete tail. Raises Malformed for invalid JSON."""
    from pydantic_core import from_json

    try:
        # A trailing number may be truncated.
        return from_json(body.rstrip(b"0123456789+-.eE"), allow_inf_nan=False, allow_partial=True)
    except ValueError as error:
        raise Malformed(f"the response is not JSON: it begins {quote(body, 60)}") from error


def parse_object(body: bytes) -> Mapping[str, Any]:
    value = parse(body)
    if not isinstance(value, dict):
        raise Malformed(f"the response is {describe_value(value)}, not a JSON object")
    return value


def integer(fields: Mapping[str, Any], name: str) -> int:
    """The field as an integer from 0 to 2^63-1; true and 1.0 are rejected."""
    value = fields.get(name)
    if type(value) is not int:
        _raise_type_error(fields, name, "a whole number")
    if not 0 <= value <= MAX_INTEGER:
        raise Malformed(f"{name} is {_number(value)}, not between 0 and 2^63-1")
    return value


def text(fields: Mapping[str, Any], name: str) -> str:
    """The field as a printable, non-empty string of at most 256 characters."""
    value = fields.get(name)
    if not isinstance(value, str):
        _raise_type_error(fields, name, "a string")
    return _clean(value, name)


def optional_integer(fields: Mapping[str, Any], name: str) -> int | None:
    """Return the field as an integer from 0 to 2^63-1, or None if it is absent or null. Raises Malformed otherwise."""
    if fields.get(name) is None:
        return None
    return integer(fields, name)


def optional_string(fields: Mapping[str, Any], name: str) -> str | None:
    """Return the field as a printable, non-empty string, or None if it is absent or null. Raises Malformed
    otherwise."""
    if fields.get(name) is None:
        return None
    return text(fields, name)


def optional_strings(fields: Mapping[str, Any], name: str) -> tuple[str, ...] | None:
    """The field as a list of strings, or None when it is absent or null."""
    value = fields.get(name)
    if value is None:
        return None
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        _raise_type_error(fields, name, "a list of strings")
    if len(value) > MAX_ITEMS:
        raise Malformed(f"{name} has {len(value)} entries, more than {MAX_ITEMS}")
    return tuple(_clean(item, name) for item in value)


def part(fields: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    value = fields.get(name)
    if not isinstance(value, dict):
        _raise_type_error(fields, name, "an object")
    return value


def quantity(value: Any, name: str) -> int:
    """A number from 0 to 2^64-1 as Ethereum's nodes write it. Raises Malformed naming `name`."""
    number = optional_quantity(value)
    if number is None:
        found = "missing or null" if value is None else describe_value(value)
        raise Malformed(f"{name} is {found}, not a quantity such as 0x1a")
    return number


def optional_quantity(value: Any) -> int | None:
    """Parse a number from 0 to 2^64-1 in an Ethereum node's response; None if it is invalid.

    The specification requires hexadecimal strings without leading zeros. Leading zeros, plain numbers and decimal
    strings are accepted too, because nodes and providers send them and they are unambiguous.
    """
    number = _parse_integer(value)
    if number is not None and 0 <= number <= MAX_QUANTITY:
        return number
    return None


def parse_balance(result: Any) -> int | None:
    """An amount of up to 256 bits, or None if invalid. 64 bits hold only 18 ether."""
    if isinstance(result, str) and _WORD.fullmatch(result):
        result = int(result, 16)
    if type(result) is int and result.bit_length() <= 256:
        return result
    return optional_quantity(result)


def optional_hash(value: Any) -> str | None:
    """A hash in any encoding, with hex digits in lower case; None for any other value."""
    if not isinstance(value, str) or _HASH.fullmatch(value) is None:
        return None
    if value[:2].lower() == "0x":
        return value.lower()
    return value


def _parse_integer(value: Any) -> int | None:
    if isinstance(value, str):
        if (match := _HEXADECIMAL.fullmatch(value)) is not None:
            return int(match.group(1), 16)
        if _DECIMAL.fullmatch(value) is None:
            return None
        return int(value)
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53:
        return int(value)  # JSON has no integer type: some servers write 1.9e7
    if type(value) is int:
        return value
    return None


def quote(raw: bytes | str, length: int = QUOTE_LENGTH) -> str:
    """Sanitise a node's output for a one-line message: printable, quoted, truncated to `length` characters."""
    # Truncate first, which keeps this cheap for a large body. A character has at most four bytes.
    if isinstance(raw, bytes):
        shown = raw[: 4 * length + 4].decode("utf-8", "replace")
    else:
        shown = raw[: length + 1]
    collapsed = " ".join(shown.split())
    clean = "".join("?" if char == "\ufffd" or not char.isprintable() else char for char in collapsed)
    if len(clean) > length or len(raw) > 4 * length:
        clean = clean[:length] + "…"
    return f'"{clean}"'


def explain(response: Answer) -> str:
    """Describe an error response: the status, and the node's error message or the start of the body."""
    try:
        fields = parse_object(response.body)
    except Malformed:
        fields = {}
    for name in ("error", "exception"):
        message = fields.get(name)
        if isinstance(message, dict):
            message = message.get("message")
        if isinstance(message, str):
            return f"status {response.status}, {name} {quote(message)}"
    if response.body:
        return f"status {response.status}, body {quote(response.body)}"
    return f"status {response.status}"


def _clean(value: str, name: str) -> str:
    if not value or len(value) > MAX_STRING_LENGTH or not value.isprintable():
        raise Malformed(f"{name} is {quote(value, 40)}, not 1 to {MAX_STRING_LENGTH} printable characters")
    return value


def _raise_type_error(fields: Mapping[str, Any], name: str, expected: str) -> NoReturn:
    found = describe_value(fields[name]) if name in fields else "missing"
    raise Malformed(f"{name} is {found}, not {expected}")


def describe_value(value: Any) -> str:
    """Describe a JSON value briefly, without recursing."""
    if value is None:
        return "null"
    if isinstance(value, bool):
        return json.dumps(value)
    if isinstance(value, (int, float)):
        return f"the number {_number(value)}"
    if isinstance(value, str):
        return f"the string {quote(value, 40)}"
    if isinstance(value, list):
        return "a list"
    return "an object"


def _number(value: float) -> str:
    # Python may refuse to format a huge integer, and its digits would not help the reader.
    if isinstance(value, int) and abs(value) > MAX_INTEGER:
        return "beyond 64 bits"
    return str(value)
