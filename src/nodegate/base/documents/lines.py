"""Source positions, which the standard parsers do not expose: lines of TOML keys, offsets of JSON values. Pure."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import NamedTuple

KeyPath = tuple[str | int, ...]

_TOKEN = re.compile(
    r'''(?P<skip>[ \t]+|\#[^\n]*)
      | (?P<string>"""(?:\\.|[^\\])*?"{3,5} | \'{3}.*?\'{3,5} | "(?:\\.|[^"\\\n])*" | \'[^\'\n]*\')
      | (?P<mark>[\n\[\]{},=.])
      | (?P<bare>[^\s\[\]{},=.\#"\']+)
      | .''',
    re.VERBOSE | re.DOTALL,
)


class KeyLines(Mapping[KeyPath, int]):
    """The 1-based line of each table, key and array element. `text` must be valid TOML.

    It is scanned at the first lookup, because only error messages need lines."""

    def __init__(self, text: str) -> None:
        self._text = text

    @cached_property
    def _lines(self) -> dict[KeyPath, int]:
        return _Lines(self._text).walk()

    def __getitem__(self, key: KeyPath) -> int:
        return self._lines[key]

    def __iter__(self) -> Iterator[KeyPath]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)


class _Token(NamedTuple):
    """A TOML token: a string, a bare word or a punctuation mark. `line` is where it begins."""

    text: str
    line: int


class _Lines:
    """Scans valid TOML and records the line on which each table, key and array element begins."""

    def __init__(self, text: str) -> None:
        self.lines: dict[KeyPath, int] = {}
        self._left = _tokens(text)[::-1]
        self._elements: dict[KeyPath, int] = {}  # how many tables each array of tables has so far

    def walk(self) -> dict[KeyPath, int]:
        table: KeyPath = ()
        while self._left:
            if self._next() == "\n":
                self._left.pop()
            elif self._next() == "[":
                table = self._header()
            else:
                self._pair(table)
        return self.lines

    def _next(self) -> str:
        if self._left:
            return self._left[-1].text
        return "\n"

    def _header(self) -> KeyPath:
        line = self._left.pop().line
        if array := self._next() == "[":
            self._left.pop()
        parts = self._key(end="]")
        if array:
            self._left.pop()
        path: KeyPath = ()
        for position, part in enumerate(parts, start=1):
            path = (*path, part)
            self.lines.setdefault(path, line)
            if array and position == len(parts):
                self._elements[path] = self._elements.get(path, 0) + 1
            if path in self._elements:
                path = (*path, self._elements[path] - 1)
                self.lines.setdefault(path, line)
        if not array:
            # Overwrite the line: an earlier header [a.b] may have recorded its own line for the table [a].
            self.lines[path] = line
        return path

    def _pair(self, table: KeyPath) -> None:
        line = self._left[-1].line
        path = table
        for part in self._key(end="="):
            path = (*path, part)
            self.lines.setdefault(path, line)
        self._value(path)

    def _key(self, *, end: str) -> list[str]:
        """Consume a dotted key and its terminator `end`; return the key's parts."""
        parts = []
        while (text := self._left.pop().text) != end:
            if text != ".":
                if text[0] in "\"'":
                    parts.append(tomllib.loads(f"text = {text}")["text"])
                else:
                    parts.append(text)
        return parts

    def _value(self, path: KeyPath) -> None:
        opening = self._next()
        if opening not in {"[", "{"}:
            while self._next() not in {"\n", ",", "]", "}"}:
                self._left.pop()
            return
        self._left.pop()
        count = 0
        while (text := self._next()) not in {"]", "}"}:
            if text in {"\n", ","}:
                self._left.pop()
            elif opening == "{":
                self._pair(path)
            else:
                self.lines[(*path, count)] = self._left[-1].line
                self._value((*path, count))
                count += 1
        self._left.pop()


def _tokens(text: str) -> list[_Token]:
    tokens = []
    line = 1
    for match in _TOKEN.finditer(text):
        if match.lastgroup != "skip":
            tokens.append(_Token(match.group(), line))
        line += match.group().count("\n")
    return tokens


Span = tuple[int, int]
_SEPARATORS = re.compile(r"[\s:,]*")


def explain_json_error(error: json.JSONDecodeError) -> str:
    """Explain a JSON syntax error, with specific advice for comments, trailing commas and single quotes."""
    rest = error.doc[error.pos :].lstrip()
    before = error.doc[: error.pos].rstrip()
    if rest.startswith(("//", "/*", "#")):
        return "JSON has no comments: remove this one"
    # Detect a trailing comma. Python 3.13 and later report the error at the comma, and older versions at the closing
    # bracket.
    is_at_comma = re.match(r",\s*[\]}]", rest)
    if is_at_comma or (rest.startswith(("]", "}")) and before.endswith(",")):
        return "there is a comma after the last element: remove it"
    if rest.startswith("'"):
        return "write double quotes, not single ones"
    return error.msg


def spans(text: str, begin: int) -> list[Span]:
    """The start and end offsets of the items in the JSON array or object at offset `begin` of `text`. For an object,
    keys and values alternate. The JSON must be valid."""
    scan = json.JSONDecoder().raw_decode
    found = []
    at = skip_separators(text, begin + 1)
    while text[at] not in "]}":
        _, end = scan(text, at)
        found.append((at, end))
        at = skip_separators(text, end)
    return found


def field_spans(text: str, begin: int) -> dict[str, Span]:
    """The span of each field's value in the object that starts at `begin`."""
    found = spans(text, begin)
    names = (json.loads(text[slice(*span)]) for span in found[::2])
    return dict(zip(names, found[1::2], strict=True))


def skip_separators(text: str, offset: int) -> int:
    """The next offset that is not whitespace, a colon or a comma."""
    found = _SEPARATORS.match(text, offset)
    assert found is not None  # the pattern also matches the empty string
    return found.end()
