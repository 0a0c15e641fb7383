"""The streaming JSON scanner: finds the JSON-RPC objects in a body and their ids, chunk by chunk and in linear time.
JSON libraries cannot do that without parsing the contents. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

MAX_ID_BYTES = 8192
"""The longest JSON-RPC id that the scanner recognises. The guard limits a request's id to 1,024 bytes, but a node may
echo each byte as a six-byte Unicode escape."""

_IN_STRING = rb'[^"\\]*+(?:\\.[^"\\]*+)*'
_STRING = rb'"%b"' % _IN_STRING
_FLAT_OBJECT = rb'\{(?:[^"{}]++|%b)*\}' % _STRING

# Each of the following patterns matches text that the scanner can skip. The match may be empty.
_WHITESPACE = re.compile(rb"\s*")
_TO_QUOTE = re.compile(_IN_STRING, re.DOTALL)
_TO_OBJECT = re.compile(rb'(?:[^"{]++|%b)*' % _STRING, re.DOTALL)
_TO_BRACE = re.compile(rb'(?:[^"{}]++|%b|%b)*' % (_STRING, _FLAT_OBJECT), re.DOTALL)
_TO_BRACE_OR_ID = re.compile(rb'(?:[^"{}]++|(?!"id")%b|%b)*' % (_STRING, _FLAT_OBJECT), re.DOTALL)

_ID = re.compile(rb'"id"\s*:\s*(%b|-?\d[\d.eE+-]*+|null)(?=\s*[,}])' % _STRING, re.DOTALL)

_RESPONSE_START = re.compile(rb'[\[,]\s*(?=\{\s*"(?:jsonrpc|id|result|error)")')


class Piece(NamedTuple):
    """The part of one top-level JSON object that lies within one chunk of the body."""

    data: bytes
    id: str | None
    """The object's JSON-RPC id as JSON text; None until the scanner has seen it."""
    is_last: bool
    """Whether the object ends with this piece."""


class Scanner:
    """Scans one body: an object, or an array of objects. Anything between the objects is dropped."""

    def __init__(self) -> None:
        self._depth = 0
        """The number of JSON objects that are open at the current position. Arrays are not counted, so 1 is the top
        level of a call or response, even within a batch."""
        self._in_string = False
        self._id: str | None = None
        self._undecided = b""
        """The end of the previous chunk that could not be scanned yet: half an escape, or the start of an id."""

    @property
    def is_between_objects(self) -> bool:
        return not self._depth and not self._in_string

    def feed(self, chunk: bytes) -> list[Piece]:
        """Scan the body's next chunk, and return the fragments of top-level JSON objects that lie in it. An empty chunk
        marks the end of the body."""
        text = self._undecided + chunk
        pieces = []
        start = offset = 0
        while (offset := self._skip(text, offset)) < len(text) and text[offset] != ord("\\"):
            if text[offset] == ord("{"):
                if not self._depth:
                    start = offset
                    self._id = None
                self._depth += 1
            elif text[offset] == ord("}"):
                self._depth -= 1
                if not self._depth:
                    pieces.append(Piece(text[start : offset + 1], self._id, is_last=True))
            elif self._in_string or not self._expects_id:
                self._in_string = not self._in_string
            elif match := _ID.match(text, offset, offset + MAX_ID_BYTES):
                self._id = match[1].decode(errors="replace")
                offset = match.end() - 1
            elif chunk and len(text) - offset < MAX_ID_BYTES:
                break
            else:
                self._in_string = True
            offset += 1
        self._undecided = text[offset:]
        if self._depth and offset > start:
            pieces.append(Piece(text[start:offset], self._id, is_last=False))
        return pieces

    @property
    def _expects_id(self) -> bool:
        return self._depth == 1 and self._id is None

    def _skip(self, text: bytes, offset: int) -> int:
        if self._in_string:
            pattern = _TO_QUOTE
        elif not self._depth:
            pattern = _TO_OBJECT
        elif self._expects_id:
            pattern = _TO_BRACE_OR_ID
        else:
            pattern = _TO_BRACE
        return _end_of(pattern, text, offset)


def _end_of(pattern: re.Pattern[bytes], text: bytes | bytearray, start: int) -> int:
    skipped = pattern.match(text, start)
    assert skipped is not None
    return skipped.end()


def response_spans(text: bytes, *, is_last: bool) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of what look like single responses, in any excerpt of a batch's response.

    It only searches for `[` or `,` followed by an object that starts with a JSON-RPC field. An object nested in a
    result can match too, so the caller must parse each span. `is_last` means that the excerpt includes the body's
    end."""
    start = None
    for match in _RESPONSE_START.finditer(text):
        if start is not None:
            yield start, match.start()
        start = match.end()
    if start is not None and is_last:
        yield start, text.rfind(b"]")


def is_array(text: bytes | bytearray) -> bool:
    return text.startswith(b"[", _end_of(_WHITESPACE, text, 0))
