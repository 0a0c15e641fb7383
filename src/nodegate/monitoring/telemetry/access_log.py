"""Reading the access log: one request by its id, newest first, and all lines in order.

HAProxy appends to `access.log`; a full one is copied to `access.log.1` and so on, then truncated. So files are read with
`pread`, never mapped: truncating a mapped file kills its reader."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

from nodegate.common.errors import Malformed, NotFound, Unavailable
from nodegate.core.access_line import AccessLine, parse_line

NAME = "access.log"
MAX_ROTATED_FILES = 9
"""Maximum number of rotated files to look for."""
CHUNK_BYTES = 1_048_576
"""Bytes read at once. 300 MB backwards take about a tenth of a second from the page cache."""
MAX_SEARCH_BYTES = 64 * CHUNK_BYTES
"""Bytes at the end of the log that are searched for a client's requests."""
_SUCCESS = re.compile(rb'"verdict": ?"served".*?"status": ?[123]')
"""Matches the line of a successful request. Client input has its quotes escaped, so it cannot match."""
MAX_LINE_BYTES = 262_144
"""Maximum line length; the gateway writes no longer ones."""


def log_files(directory: Path) -> tuple[Path, ...]:
    """The access log's files, newest first; only those that exist."""
    names = [NAME, *(f"{NAME}.{number}" for number in range(1, MAX_ROTATED_FILES + 1))]
    return tuple(path for path in (directory / name for name in names) if path.is_file())


def find_lines(directory: Path, request_id: str) -> tuple[AccessLine, ...]:
    """The lines of that request, newest first: several for a split batch.

    Raises NotFound, saying how far back the log goes; Unavailable if the log is missing or unreadable."""
    files = _existing(directory)
    needle = json.dumps(request_id, ensure_ascii=False).encode("utf-8", "replace")
    for path in files:
        for chunk in _chunks_with(path, needle):
            if found := tuple(line for line in map(_line_or_none, chunk) if line and line.id == request_id):
                return found  # a batch's lines are close together
    raise NotFound(
        f"the access log does not know request {request_id!r}; it goes back to {oldest(files) or 'nowhere: it is empty'}"
    )


def newest(
    directory: Path, text: str = '"time"', *, size: int = CHUNK_BYTES, errors_only: bool = False
) -> Iterator[AccessLine]:
    """The lines with `text` in the last `size` bytes of the log, newest first; with `errors_only`, only requests that
    were refused, failed, or got a status of 400 or above. Raises Unavailable."""
    needle = text.encode("utf-8", "replace")
    chunks = max(1, size // CHUNK_BYTES)
    for path in _existing(directory):
        for chunk in _chunks_with(path, needle):
            for raw in chunk:
                if not (errors_only and _SUCCESS.search(raw)) and (line := _line_or_none(raw)) is not None:
                    yield line
            chunks -= 1
            if chunks == 0:
                return


def _existing(directory: Path) -> tuple[Path, ...]:
    files = log_files(directory)
    if not files:
        raise Unavailable(
            f"there is no {NAME} in {directory}; a gateway with a policy writes it, "
            "and --state DIR names its state directory"
        )
    return files


def _line_or_none(raw: bytes) -> AccessLine | None:
    try:
        return parse_line(raw)
    except Malformed:
        return None


def oldest(files: tuple[Path, ...]) -> str | None:
    """The time of the oldest line in `files` (newest first); None if no line has one."""
    for path in reversed(files):
        for raw in raw_lines(path):
            if (line := _line_or_none(raw)) is not None:
                return line.time
    return None


def raw_lines(path: Path) -> Iterator[bytes]:
    """A file's lines without endings. Overlong ones are truncated, and counted as unparsable. Raises Unavailable."""
    try:
        with path.open("rb") as file:
            while line := file.readline(MAX_LINE_BYTES):
                if not line.endswith(b"\n"):
                    while (rest := file.readline(MAX_LINE_BYTES)) and not rest.endswith(b"\n"):
                        pass
                yield line.rstrip(b"\n")
    except OSError as error:
        raise Unavailable(f"{path} cannot be read: {error.strerror}") from error


def _chunks_with(path: Path, needle: bytes) -> Iterator[tuple[bytes, ...]]:
    """Every line of the file that holds `needle`, last first, a chunk of the file at a time."""
    try:
        file = path.open("rb", buffering=0)
    except OSError as error:
        raise Unavailable(f"{path} cannot be read: {error.strerror}") from error
    with file:
        end = os.fstat(file.fileno()).st_size
        tail = b""  # the end of a line that starts in the preceding chunk
        while end > 0:
            start = max(0, end - CHUNK_BYTES)
            data = os.pread(file.fileno(), end - start, start) + tail
            first = data.find(b"\n") + 1 if start > 0 else 0
            whole = start == 0 or first > 0
            if whole:
                yield tuple(_backwards(data, needle, first))
            tail = data[:first] if whole else data
            tail = tail if len(tail) <= MAX_LINE_BYTES + CHUNK_BYTES else b""
            end = start


def _backwards(data: bytes, needle: bytes, first: int) -> Iterator[bytes]:
    """The lines with `needle` in data[first:], last first, each once."""
    end = len(data)
    while (found := data.rfind(needle, first, end)) >= 0:
        begin = data.rfind(b"\n", first, found) + 1 or first
        stop = data.find(b"\n", found)
        yield data[begin : stop if stop >= 0 else len(data)]
        end = begin
