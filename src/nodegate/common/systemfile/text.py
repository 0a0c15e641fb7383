"""Operators' text files: detects encoding and line endings, and restores them when a file is edited."""

from __future__ import annotations

import codecs
import os
import re
import sys
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO

from nodegate.common.errors import BadDocument

MAX_FILE_BYTES = 64_000_000
"""The size limit of an operator's file. A list of 100,000 nodes takes a third of it; a log file named by mistake must
not exhaust memory."""

STANDARD_INPUT = Path("-")

_BOMS = ((codecs.BOM_UTF8, "utf-8"), (codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))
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
        errors = "surrogateescape" if self.encoding == "utf-8" else "strict"
        return self.mark + text.replace("\n", self.newline).encode(self.encoding, errors)


def is_missing(path: Path) -> bool:
    """True if the file does not exist. An inaccessible one counts as present, so that reading it reports why."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:
        return False
    return False


def decoded(raw: bytes, *, errors: str = "strict") -> tuple[str, TextFormat]:
    """Decode a file's bytes. Returns the text, and its format, whose method `encoded` converts the text back to `raw`.
    Raises UnusableFile.

    The byte-order mark selects the encoding; the default is UTF-8. If all lines have the same ending, it becomes a line
    feed. `errors` is as in `bytes.decode`: "surrogateescape" lets an edit preserve non-UTF-8 bytes elsewhere in the
    file."""
    mark, encoding = next((known for known in _BOMS if raw.startswith(known[0])), (b"", "utf-8"))
    if encoding == "utf-8" and b"\0" in raw:
        raise UnusableFile("contains NUL bytes: it is binary, or UTF-16 without a BOM; save it as UTF-8")
    try:
        text = raw[len(mark) :].decode(encoding, errors if encoding == "utf-8" else "strict")
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(encoding, "replace").count("\n") + 1
        problem = "not UTF-8" if encoding == "utf-8" else "not UTF-16, as its byte-order mark says"
        raise UnusableFile(f"{problem}; save the file as UTF-8", line) from error
    ends = text.count("\n")
    if ends and text.count("\r\n") == ends:
        newline = "\r\n"
    elif not ends and "\r" in text:
        newline = "\r"
    else:
        newline = "\n"
    return text.replace(newline, "\n"), TextFormat(mark=mark, encoding=encoding, newline=newline)


def read_text(path: Path, *, errors: str = "strict") -> str:
    """Read an operator's file with line feeds as line endings; `-` is standard input, and `~` is expanded.
    Pass `errors="replace"` if non-ASCII characters occur only in comments. Raises UnusableFile."""
    return text_of(read_bytes(path), errors=errors)


def text_of(raw: bytes, *, errors: str = "strict") -> str:
    """Decode bytes as `read_text` does. Raises UnusableFile."""
    text, _ = decoded(raw, errors=errors)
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
