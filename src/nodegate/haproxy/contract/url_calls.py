"""Calls in a URL, such as `GET /block?height=5`, and their translation to JSON-RPC. Pure.

Nodes get only the translation, which the guard validates like any other call. So it does not matter how a node would
have read the URL. Values are spelled as CometBFT defines it: strings and bytes in double quotes or as `0x` and hex
digits."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from enum import StrEnum, auto
from typing import Any
from urllib.parse import unquote, unquote_plus

from nodegate.errors import Malformed
from nodegate.haproxy.contract.decision import Refusal
from nodegate.model.refusals import INVALID_PARAMS

CALL_ID = -1
"""The JSON-RPC id of a call that was translated from a URL, and so of its response."""

_DECIMAL = re.compile(r'-?[0-9]+|"-?[0-9]+"')
_HEX = re.compile(r"0[xX]([0-9a-fA-F]{2})*")
_BAD_ESCAPE = re.compile(r"%(?![0-9a-fA-F]{2})")


class Encoding(StrEnum):
    """How an argument from a URL is encoded in the JSON-RPC call that it is translated to."""

    JSON = auto()
    """The JSON value from the URL, unchanged."""
    DECIMAL = auto()
    """A decimal number in a JSON string."""
    TEXT = auto()
    BASE64 = auto()
    """Bytes as a base64 string."""
    HEX = auto()
    """Bytes as a string of hex digits, without `0x`."""


def method_of(target: str) -> str:
    """Return the name of the method that a URL calls, such as `block` for `/block?height=5`."""
    return unquote(target.partition("?")[0]).rpartition("/")[2]


def to_json_rpc(target: str, arguments: Mapping[str, str]) -> bytes:
    """Translate a URL's path and query into the body of a JSON-RPC call. `arguments` has the `Encoding` of each of the
    method's arguments. Unknown and empty query parameters are ignored, as nodes ignore them. Raises Malformed, with a
    message that quotes nothing from the query."""
    params = {}
    for name, text in _given(target.partition("?")[2], arguments).items():
        if text in {"", "null"}:
            continue
        convert, expected = _CONVERSIONS[Encoding(arguments[name])]
        try:
            params[name] = convert(text)
        except (ValueError, RecursionError) as error:
            raise Malformed(f"the argument {name} must be {expected}") from error
    call = {"jsonrpc": "2.0", "id": CALL_ID, "method": method_of(target), "params": params}
    return json.dumps(call, separators=(",", ":")).encode()


def refusal_for(error: Malformed) -> Refusal:
    """Build the refusal for a call in a URL that could not be translated to JSON-RPC because of `error`."""
    return Refusal(rule="query", status=400, code=INVALID_PARAMS, reason=str(error))


def _given(query: str, arguments: Mapping[str, str]) -> dict[str, str]:
    """Return the percent-decoded values of the method's `arguments` in a query string. Raises Malformed for an
    ambiguous query: one with a semicolon, an invalid escape or a repeated argument."""
    if ";" in query or _BAD_ESCAPE.search(query):
        raise Malformed("the query string is not percent-encoded correctly")
    given: dict[str, str] = {}
    for pair in query.split("&"):
        encoded_name, _, value = pair.partition("=")
        name = unquote_plus(encoded_name)
        if name in given:
            raise Malformed(f"the argument {name} is given more than once")
        if name in arguments:
            given[name] = unquote_plus(value, errors="surrogateescape")
    return given


def _json(text: str) -> Any:
    return json.loads(text.encode())  # encoding fails unless the URL had valid UTF-8


def _decimal(text: str) -> str:
    if _DECIMAL.fullmatch(text) is None:
        raise ValueError(text)
    return text.strip('"')


def _bytes(text: str) -> bytes:
    if _HEX.fullmatch(text):
        return bytes.fromhex(text[2:])
    value = _json(text)
    if not isinstance(value, str):
        raise ValueError(text)
    return value.encode()


_QUOTED_OR_HEX = "in double quotes, or 0x and pairs of hex digits"

_CONVERSIONS: Mapping[Encoding, tuple[Callable[[str], Any], str]] = {
    Encoding.JSON: (_json, "a JSON value"),
    Encoding.DECIMAL: (_decimal, "a decimal number"),
    Encoding.TEXT: (lambda text: _bytes(text).decode(), f"UTF-8 {_QUOTED_OR_HEX}"),
    Encoding.BASE64: (lambda text: base64.b64encode(_bytes(text)).decode(), _QUOTED_OR_HEX),
    Encoding.HEX: (lambda text: _bytes(text).hex().upper(), _QUOTED_OR_HEX),
}
"""By encoding: the function that converts a value from a URL, and a description of valid input for error messages."""
