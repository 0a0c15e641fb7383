"""Reading the access log: requests by their id or trace id, the newest lines, all lines in order, and new lines.

HAProxy appends to `access.log`; a full one is copied to `access.log.1` and so on, then truncated. So files are read
with `pread`, never mapped: truncating a mapped file kills its reader."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from nodegate.errors import Malformed, NotFound, Unavailable
from nodegate.model.access_line import AccessLine, parse_line, trace_id_of
from nodegate.views.attempts import superseded

NAME = "access.log"
MAX_ROTATED_FILES = 9
"""Maximum number of rotated files to look for."""
CHUNK_BYTES = 1_048_576
"""Bytes read at once. Searching 300 MB backwards takes about a tenth of a second from the page cache."""
MAX_SEARCH_BYTES = 64 * CHUNK_BYTES
"""Bytes at the end of the log that are searched for a client's requests."""
_SUCCESS = re.compile(rb'"verdict": ?"served".*?"status": ?[123]')
"""Matches the line of a successful request. Client input has its quotes escaped, so it cannot imitate these fields."""
_HAS_TRIED = re.compile(rb'"tried": ?"[^"]*=')
_ID = re.compile(rb'"id": ?"([^"]*)"')
MAX_LINE_BYTES = 262_144
"""Maximum line length; the gateway writes no longer ones."""
FIRST_LINES = 3
"""The number of lines at the start of a log file that are searched for its first valid line."""
MAX_TRACE_LINES = 1000
"""Lines that are read for one trace. All calls of a WebSocket belong to the trace of its handshake."""


def log_files(directory: Path) -> tuple[Path, ...]:
    """The access log's files, newest first; only those that exist."""
    names = [NAME, *(f"{NAME}.{number}" for number in range(1, MAX_ROTATED_FILES + 1))]
    return tuple(path for path in (directory / name for name in names) if path.is_file())


def find_lines(directory: Path, wanted: str) -> tuple[AccessLine, ...]:
    """The lines of the request with the id `wanted`, newest first; a split batch has several. If there are none, the
    newest lines of the trace with that id. Request ids take precedence, because clients choose trace ids.

    Raises NotFound, saying how far back the log goes; Unavailable if the log is missing or unreadable."""
    files = _existing(directory)
    for lines in _lines_with(files, wanted):
        if found := tuple(line for line in lines if line.id == wanted):
            # Stop at the first chunk with a match, because the lines of one request are close together in the log.
            return found
    if trace := trace_id_of(wanted):
        traced = (line for lines in _lines_with(files, trace) for line in lines if line.trace == trace)
        if found := tuple(islice(traced, MAX_TRACE_LINES)):
            return found
    first = oldest_line(directory)
    reach = "nowhere: it is empty" if first is None else first.time
    raise NotFound(f"the access log does not know request {wanted!r}; it goes back to {reach}")


def _lines_with(files: tuple[Path, ...], value: str) -> Iterator[Iterator[AccessLine]]:
    """The lines in which a field has this value, newest first, a chunk at a time."""
    needle = json.dumps(value, ensure_ascii=False).encode("utf-8", "replace")
    for path in files:
        for chunk in _chunks_with(path, needle):
            yield filter(None, map(_line_or_none, chunk))


def newest(
    directory: Path,
    text: str = '"time"',
    *,
    size: int = CHUNK_BYTES,
    errors_only: bool = False,
    all_attempts: bool = False,
) -> Iterator[AccessLine]:
    """Yield the access log's lines that contain `text`, newest first. Only the last `size` bytes are searched.

    `errors_only` selects the requests that were refused, failed, or got a status of 400 or above. `all_attempts`
    includes failed attempts that were retried. Raises Unavailable.
    """
    needle = text.encode("utf-8", "replace")
    chunks = max(1, size // CHUNK_BYTES)
    for path in _existing(directory):
        for chunk in _chunks_with(path, needle):
            for raw in chunk if all_attempts else without_repeated_failures(chunk):
                if not (errors_only and _SUCCESS.search(raw)) and (line := _line_or_none(raw)) is not None:
                    yield line
            chunks -= 1
            if chunks == 0:
                return


def without_repeated_failures(lines: Sequence[bytes]) -> Sequence[bytes]:
    """Drop the access log lines of failed attempts whose retry is also in `lines`, because no client saw those
    failures. Parsing is slow, so only the lines of retried requests are parsed."""
    retried = {index for index, raw in enumerate(lines) if _HAS_TRIED.search(raw)}
    if not retried:
        return lines
    failed = {index for index, raw in enumerate(lines) if not _SUCCESS.search(raw)}
    ids = {index: match[1] for index in retried | failed if (match := _ID.search(lines[index]))}
    shared = set(map(ids.get, retried)) & set(map(ids.get, failed))
    parsed = [
        (index, line) for index in ids if ids[index] in shared and (line := _line_or_none(lines[index]))
    ]
    dropped = {parsed[position][0] for position in superseded([line for _, line in parsed])}
    return [raw for index, raw in enumerate(lines) if index not in dropped]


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


def oldest_line(directory: Path) -> AccessLine | None:
    """The log's oldest line, None if it has none. It reads only the start of a file, and skips one whose start is
    damaged."""
    for path in reversed(log_files(directory)):
        with suppress(OSError), path.open("rb") as file:
            for _ in range(FIRST_LINES):
                if (line := _line_or_none(file.readline(MAX_LINE_BYTES))) is not None:
                    return line
    return None


def raw_lines(path: Path) -> Iterator[bytes]:
    """Yield a file's lines without their line endings. A line longer than MAX_LINE_BYTES is truncated, so the caller
    will fail to parse it. Raises Unavailable."""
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


class LogFollower:
    """Reads every line of the access log once, from its oldest file on, and across rotations."""

    MAX_CHUNKS = 16
    """The chunks that one call of `read` returns at most: about 35,000 requests."""

    _HEAD_BYTES = 80
    """The number of leading bytes that identify a log file; they hold a request's time and id. Names change at
    rotation, and inodes are reused."""

    def __init__(self) -> None:
        self._offsets: dict[bytes, int] = {}

    def read(self, directory: Path) -> Iterator[bytes]:
        """Read the part of the access log that earlier calls have not returned, in chunks of whole lines. This blocks.
        A file that is being renamed by log rotation is left for the next call."""
        chunks = (chunk for path in reversed(log_files(directory)) for chunk in self._unread(path))
        return islice(chunks, self.MAX_CHUNKS)

    def _unread(self, path: Path) -> Iterator[bytes]:
        with suppress(OSError), path.open("rb", buffering=0) as file:
            head = file.read(self._HEAD_BYTES)
            if len(head) < self._HEAD_BYTES:
                return
            self._offsets.setdefault(head, 0)
            if len(self._offsets) > 2 * MAX_ROTATED_FILES:
                del self._offsets[next(iter(self._offsets))]
            while True:
                data = os.pread(file.fileno(), CHUNK_BYTES, self._offsets[head])
                is_last = len(data) < CHUNK_BYTES
                length = data.rfind(b"\n") + 1
                if not length and not is_last:
                    length = CHUNK_BYTES  # skip a chunk without a line break: no valid line is that long
                if length:
                    self._offsets[head] += length
                    yield data[:length]
                if is_last:
                    return
