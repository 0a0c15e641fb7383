"""Calls in a URL, as CometBFT's `http_uri_handler.go` reads them. Pure."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any
from urllib.parse import parse_qs, unquote

CALL_ID = -1


class Encoding(Enum):
    """The form of an argument in a JSON-RPC call."""

    JSON = auto()
    DECIMAL = auto()
    TEXT = auto()
    BASE64 = auto()
    HEX = auto()


def method_of(target: str) -> str:
    return unquote(target.partition("?")[0]).rpartition("/")[2]


def params_in(target: str, arguments: Mapping[str, Encoding]) -> dict[str, Any]:
    """The parameters of the JSON-RPC call that does the same. Of a repeated one, the first counts. Raises ValueError."""
    given = parse_qs(target.partition("?")[2])
    return {name: _converted(given[name][0], each) for name, each in arguments.items() if name in given}


def _converted(text: str, encoding: Encoding) -> Any:
    if encoding is Encoding.DECIMAL and re.fullmatch("-?[0-9]+", text):
        return text
    if encoding in {Encoding.DECIMAL, Encoding.JSON} or text == "null":
        return json.loads(text)
    if text.lower().startswith("0x"):
        value = bytes.fromhex(text[2:])
    elif isinstance(quoted := json.loads(text), str):
        value = quoted.encode()
    else:
        raise ValueError(f"cannot unmarshal {text} into a string")
    if encoding is Encoding.TEXT:
        return value.decode(errors="replace")
    return b64encode(value).decode() if encoding is Encoding.BASE64 else value.hex()
