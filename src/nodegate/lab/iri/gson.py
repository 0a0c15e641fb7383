"""Lenient JSON parser that matches IRI's. Pure.

IRI parses request bodies with Gson 2.8.1, which accepts a lot of invalid JSON. A gateway must cope with that, so
lab nodes accept it too: comments, single quotes, unquoted names and strings, `=` and `=>` for `:`, `;` for `,`,
empty array elements, an anti-XSSI prefix, and a top-level array of pairs instead of an object. A duplicate
top-level key is refused unless its first value was null; in nested objects the last one wins.

Not imitated: the exact text of Gson's messages, and numbers that Java reads and Python does not (`0x1p3`).
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from nodegate.errors import Malformed

MAX_DEPTH: Final = 200
"""Nesting limit for non-standard JSON; a real node's stack overflows somewhat later."""

_TOKEN = re.compile(
    r"""(?P<space>[ \n\r\t]+ | //[^\n\r]* | \#[^\n\r]* | /\*.*?\*/)
    | (?P<mark>[{}\[\],;:] | =>?)
    | (?P<quoted>"(?:[^\\"]|\\.)*+" | '(?:[^\\']|\\.)*+')
    | (?P<bare>(?!["'])[^\\/;\#={}\[\]:,\ \t\f\r\n]+)""",
    re.DOTALL | re.VERBOSE,
)
_MARKS: Final = {";": ",", "=": ":", "=>": ":"}
_LITERAL = re.compile(r"(?i:true|false|null)|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_TO_ESCAPE = re.compile(r'\\.|"', re.DOTALL)
_ESCAPED: Final = {'"': r"\"", r"\'": "'", "\\\n": r"\n"}


def request_map(text: str) -> dict[str, Any] | None:
    """Parse IRI's request map; None for empty input or `null`. Raises Malformed for input that Gson refuses."""
    last: list[tuple[str, Any]] = []

    def kept(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        nonlocal last
        last = pairs  # the outermost object is the last one to be closed
        return dict(pairs)

    try:
        value = json.loads(text, object_pairs_hook=kept)
    except (ValueError, RecursionError):
        try:
            value = json.loads(
                _to_standard_json(text.removeprefix(")]}'\n")), object_pairs_hook=kept, strict=False
            )
        except ValueError as error:
            raise Malformed(str(error)) from error
    if value is None:
        return None
    pairs = last if isinstance(value, dict) else value
    if not isinstance(pairs, list) or any(
        not isinstance(each, list | tuple) or len(each) != 2 for each in pairs
    ):
        raise Malformed(f"expected an object but was {type(value).__name__} at the beginning")
    found: dict[str, Any] = {}
    for name, item in pairs:
        # Like Gson, accept a duplicate key if its first value was null.
        if found.get(str(name)) is not None:
            raise Malformed(f"duplicate key: {name}")
        found[str(name)] = item
    return found


def _to_standard_json(text: str) -> str:
    """Translate lenient JSON to standard JSON; empty input becomes null."""
    parts: list[str] = []
    open_: list[str] = []
    offset = 0
    previous = ""
    while offset < len(text):
        token = _TOKEN.match(text, offset)
        # Refuse invalid tokens, and also comments after the top-level value: Gson is lenient only until that value
        # ends.
        if token is None or (token["space"] and not token["space"].isspace() and parts and not open_):
            raise Malformed(f"unexpected input at character {offset + 1}")
        offset = token.end()
        word = token[0]
        if token["space"]:
            continue
        is_name = open_[-1:] == ["{"] and previous in {"{", ","}
        if token["mark"]:
            word = _MARKS.get(word, word)
            expects_element = open_[-1:] == ["["] and previous in {"[", ","}
            if expects_element and word in {",", "]"} and previous + word != "[]":
                parts.append("null")  # an omitted element
            if word in {"{", "["}:
                open_.append(word)
            elif word in {"}", "]"}:
                del open_[-1:]
            if len(open_) > MAX_DEPTH:
                raise Malformed("nested too deeply")
        else:
            word = _literal(token, is_name=is_name)
        parts.append(word)
        previous = word
    return " ".join(parts) or "null"


def _literal(token: re.Match[str], *, is_name: bool) -> str:
    """A string, number or other literal in standard JSON."""
    if token["quoted"]:
        return f'"{_TO_ESCAPE.sub(lambda found: _ESCAPED.get(found[0], found[0]), token[0][1:-1])}"'
    is_string = is_name or _LITERAL.fullmatch(token[0]) is None
    if is_string:
        return json.dumps(token[0])
    return token[0].lower()
