"""Operators' text files: decodes them, and restores their encoding and line endings when they are edited."""

from __future__ import annotations

import os
import re
import sys
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO

from nodegate.errors import BadDocument

MAX_FILE_BYTES = 64_000_000
"""The size limit of an operator's file. A list of 100,000 nodes takes a third of it; a log file named by mistake must
not exhaust memory."""

STANDARD_INPUT = Path("-")

_ENCODINGS = ("utf-8", "windows-1252", "latin-1")
"""Tried in this order. The last one accepts the five bytes that Windows-1252 lacks, so the library never guesses."""
_LINE_END = re.compile(r"\r*\n\ufeff*")
"""A line ending, with any byte-order marks that follow it in concatenated files."""


class UnusableFile(ValueError):
    """A file cannot be used. `line` counts from 1; None for the whole file."""

    def __init__(self, message: str, line: int | None = None) -> None:
        if line is None:
            super().__init__(message)
        else:
            super().__init__(f"line {line}: {message}")
        self.message = message
        self.line = line

    def of(self, file: Path | str, key: str = "") -> BadDocument:
        return BadDocument.at(str(file), self.message, line=self.line, key=key)


@dataclass(frozen=True, slots=True, kw_only=True)
class TextFormat:
    mark: bytes = b""
    encoding: str = "utf-8"
    newline: str = "\n"

    def encoded(self, text: str) -> bytes:
        """Raises UnusableFile if the encoding lacks one of the characters."""
        try:
            return self.mark + text.replace("\n", self.newline).encode(self.encoding)
        except UnicodeEncodeError as error:
            character = error.object[error.start]
            raise UnusableFile(
                f"its encoding, {self.encoding}, has no {character!r}; save it as UTF-8"
            ) from error


def is_missing(path: Path) -> bool:
    """True if the file does not exist. An inaccessible one counts as present, so that reading it reports why."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:
        return False
    return False


def decoded(raw: bytes, *, any_bytes: bool = False) -> tuple[str, TextFormat]:
    """Decode a file's bytes. Returns the text, and its format, whose method `encoded` converts the text back to `raw`.
    Raises UnusableFile.

    The encoding is the one that a byte-order mark names, else UTF-8, else Windows-1252. If all lines have the same
    ending, it becomes a line feed. `any_bytes` is for callers that use only the ASCII parts and keep or skip the rest:
    it also accepts a file that has the mark of UTF-8, but other bytes."""
    import logging

    from bs4 import UnicodeDammit  # late, because it is slow to import

    logging.getLogger("bs4.dammit").disabled = True  # it warns of an empty file
    found = UnicodeDammit(raw, user_encodings=list(_ENCODINGS))
    text = found.unicode_markup or ""
    encoding = found.original_encoding or "utf-8"
    marked = found.detector.sniffed_encoding
    if marked and encoding != marked and not (any_bytes and marked == "utf-8"):
        valid, *_ = found.markup.decode(marked, "replace").partition("\N{REPLACEMENT CHARACTER}")
        problem = f"not {marked.upper()}, as its byte-order mark says; save the file as UTF-8"
        raise UnusableFile(problem, valid.count("\n") + 1)
    if "\0" in text or (not marked and b"\0" in raw):
        raise UnusableFile("contains NUL bytes: it is binary, or UTF-16 without a BOM; save it as UTF-8")
    ends = text.count("\n")
    if ends and text.count("\r\n") == ends:
        newline = "\r\n"
    elif not ends and "\r" in text:
        newline = "\r"
    else:
        newline = "\n"
    mark = raw[: len(raw) - len(found.markup)]
    return text.replace(newline, "\n"), TextFormat(mark=mark, encoding=encoding, newline=newline)


def read_text(path: Path) -> str:
    """Read an operator's file with line feeds as line endings; `-` is standard input, and `~` is expanded. Raises
    UnusableFile."""
    return text_of(read_bytes(path))


def text_of(raw: bytes) -> str:
    """Decode bytes as `read_text` does. Raises UnusableFile."""
    text, _ = decoded(raw)
    return _LINE_END.sub("\n", text.lstrip("\ufeff"))


def read_bytes(path: Path) -> bytes:
    """Read an operator's file as bytes; `-` is standard input, and `~` is expanded. Raises UnusableFile, whose cause is
    the OSError if there was one."""
    try:
        if path == STANDARD_INPUT:
            raw = _read_stdin(sys.stdin.buffer)
        else:
            with open(os.path.expanduser(path), "rb") as file:
                raw = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise UnusableFile(f"cannot be read: {error.strerror}") from error
    if len(raw) > MAX_FILE_BYTES:
        raise UnusableFile(f"is larger than {MAX_FILE_BYTES // 1_000_000} MB; is it the right file?")
    return raw


@lru_cache(maxsize=1)
def _read_stdin(stream: BinaryIO) -> bytes:
    """Read standard input. The result is cached, because the stream can be read only once, but a document is read for
    its values and again for its lines."""
    return stream.read(MAX_FILE_BYTES + 1)
