"""Each API key's recent requests, in memory: counts and latencies over time, and its latest refused, failed and slow
requests. The daemon feeds it every line of the access log, so it does not depend on how much of that log is kept.

Every key has a record of a fixed size in each pool, so a noisy key overwrites only its own entries. A record takes
4 kB, and about 1 kB for each full list of requests.
"""

from __future__ import annotations

import re
import zlib
from array import array
from bisect import bisect_right
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from nodegate.base.text.formats import iso
from nodegate.errors import Malformed
from nodegate.keys.views.activity import (
    LATENCY_BOUNDS_MS,
    ActivityStep,
    KeyActivityDocument,
    Period,
    RequestCounts,
    percentile,
)
from nodegate.model import Instant
from nodegate.model.access_line import AccessLine, parse_instant, parse_line
from nodegate.monitoring.telemetry.access_log import without_repeated_failures
from nodegate.views.requests import RequestRow, request_row
from nodegate.views.why import SLOW_MS, UPGRADED

MAX_REQUESTS = 20
"""The number of recent requests that are kept for each API key and pool, in each of three lists: refused, failed and
slow."""
MAX_RECORDS = 10_000
"""The maximum number of pairs of API key and pool whose recent activity is kept."""
MIN_IDLE_SECONDS = 3600
"""Once `MAX_RECORDS` pairs of API key and pool are tracked, a new pair can replace only a pair that has had no request
for this many seconds."""

STEPS: dict[Period, tuple[int, int]] = {"hour": (120, 30), "day": (3600, 24)}
"""By period: the seconds of a step, and the number of steps."""

# Indexes into the array of request counters that each time step has. The buckets of the latency histogram start at
# `_HISTOGRAM`. A served request counts in one of those buckets, or in `_STREAMS` if it was a stream.
_REFUSED = 0
_FAILED = 1
_STREAMS = 2
_HISTOGRAM = 3
_COLUMNS = _HISTOGRAM + len(LATENCY_BOUNDS_MS)

_SLOW = _COLUMNS
"""The id of an API key's list of recent slow requests. Its lists of refused and failed requests have the ids `_REFUSED`
and `_FAILED`."""

_MAX_COUNT = 2**32 - 1


def _field(name: str, value: str) -> str:
    """A regex that skips to the JSON field `name` and matches its `value`. Client input has its quotes escaped, so it
    cannot pass for a field."""
    return f'(?:[^,]*+,)+? ?"{name}": ?{value}'


_LINE = re.compile(
    "".join(
        (
            r'\{"time": ?"(.{16})',  # the timestamp, up to the minute
            _field("pool", '"([^"]*)"'),
            _field("key", '"([^"]*)"'),
            _field("verdict", '"([^"]*)"'),
            _field("status", r"(-?\d{1,3})"),
            _field("total_ms", r"(-?\d{1,18})"),
            _field("termination", '".(.)'),
        )
    ).encode()
)
"""Matches the counted fields of a log line, in the log's order. Parsing every line as JSON would take several times as
long."""

_HAS_KEY = re.compile(rb'"key": ?"(?!-")')


@dataclass(slots=True)
class Digest:
    """A summary of the requests with API keys in a part of the access log.

    `counts` has request counts by (API key, pool, minute, counter index). `requests` has the latest log lines by (API
    key, pool, list id), for the lists of refused, failed and slow requests.
    """

    counts: Counter[tuple[bytes, bytes, bytes, int]] = field(default_factory=Counter)
    requests: defaultdict[tuple[bytes, bytes, int], deque[bytes]] = field(
        default_factory=lambda: defaultdict(partial(deque, maxlen=MAX_REQUESTS))
    )


def digest(chunks: Iterable[bytes]) -> Digest:
    """Summarise the requests that used an API key. `chunks` are parts of the access log that consist of whole lines.
    This function uses no shared state, so it may run in a thread."""
    found = Digest()
    for chunk in filter(_HAS_KEY.search, chunks):
        for line in without_repeated_failures(chunk.split(b"\n")):
            if b'"key":"-"' not in line and (match := _LINE.match(line)):
                _add_line(found, line, *match.groups())
    return found


def _add_line(found: Digest, line: bytes, *fields: bytes) -> None:
    minute, pool, key, verdict, status_text, ms_text, last_stage = fields
    if key == b"-":
        return
    status = int(status_text)
    total_ms = int(ms_text)
    if verdict == b"refused":
        column = _REFUSED
        found.requests[key, pool, _REFUSED].append(line)
    elif verdict == b"failed" or status >= 500:
        column = _FAILED
        found.requests[key, pool, _FAILED].append(line)
    elif status == UPGRADED or last_stage == b"D":  # a stream, which lasted until one side closed it
        column = _STREAMS
    else:
        column = min(_HISTOGRAM + bisect_right(LATENCY_BOUNDS_MS, total_ms), _COLUMNS - 1)
        if total_ms >= SLOW_MS:
            found.requests[key, pool, _SLOW].append(line)
    found.counts[key, pool, minute, column] += 1


class _Steps:
    """A ring buffer with the counters of a period's steps. Steps are numbered from the epoch."""

    __slots__ = ("_counts", "_numbers", "_seconds")

    def __init__(self, seconds: int, size: int) -> None:
        self._seconds = seconds
        self._numbers = array("I", [0]) * size
        self._counts = array("I", [0]) * (size * _COLUMNS)

    def add(self, at: Instant, column: int, count: int, now: Instant) -> None:
        number = int(at // self._seconds)
        size = len(self._numbers)
        if not 0 <= now // self._seconds - number < size:
            return
        start = number % size * _COLUMNS
        if self._numbers[number % size] != number:
            self._numbers[number % size] = number
            self._counts[start : start + _COLUMNS] = array("I", [0]) * _COLUMNS
        self._counts[start + column] = min(self._counts[start + column] + count, _MAX_COUNT)

    def counts(self, number: int) -> Sequence[int]:
        index = number % len(self._numbers)
        if self._numbers[index] != number:
            return [0] * _COLUMNS
        return self._counts[index * _COLUMNS : (index + 1) * _COLUMNS]


class _Record:
    """One key's activity in one pool. `lists` holds log lines, compressed because they are nearly identical."""

    __slots__ = ("lists", "steps", "used_at")

    def __init__(self, now: Instant) -> None:
        self.steps = {period: _Steps(*shape) for period, shape in STEPS.items()}
        self.lists: dict[int, bytes] = {}
        self.used_at = now

    def lines(self, name: int) -> list[bytes]:
        if name not in self.lists:
            return []
        return zlib.decompress(self.lists[name]).split(b"\n")

    def append(self, name: int, lines: Iterable[bytes]) -> None:
        kept = [*self.lines(name), *map(_without_body, lines)][-MAX_REQUESTS:]
        self.lists[name] = zlib.compress(b"\n".join(kept), 1)


def _without_body(line: bytes) -> bytes:
    """Drop the request's body, which is the last field if the log has it."""
    start, label, _ = line.partition(b',"body":')
    return start + b"}" if label else line


class KeyActivity:
    """The records of all keys. Only the event loop may use it."""

    def __init__(self) -> None:
        self._records: OrderedDict[tuple[str, str], _Record] = OrderedDict()  # least recently used first

    def add(self, found: Digest, now: Instant) -> None:
        for (key, pool, minute, column), count in found.counts.items():
            if record := self._record(key, pool, now):
                with suppress(Malformed):
                    at = parse_instant(minute.decode(errors="replace") + "Z")
                    for steps in record.steps.values():
                        steps.add(at, column, count, now)
        for (key, pool, name), lines in found.requests.items():
            if record := self._record(key, pool, now):
                record.append(name, lines)

    def _record(self, key: bytes, pool: bytes, now: Instant) -> _Record | None:
        """Find or create a record, and mark it as used. None if the capacity is exhausted."""
        name = (key.decode(errors="replace"), pool.decode(errors="replace"))
        if name not in self._records:
            if len(self._records) >= MAX_RECORDS:
                if now - next(iter(self._records.values())).used_at < MIN_IDLE_SECONDS:
                    return None
                self._records.popitem(last=False)
            self._records[name] = _Record(now)
        self._records.move_to_end(name)
        self._records[name].used_at = now
        return self._records[name]

    def document(self, key: str, *, pool: str | None, period: Period, now: Instant) -> KeyActivityDocument:
        """A key's activity in one pool, or in all for None."""
        by_pool = {name[1]: record for name, record in self._records.items() if name[0] == key}
        records = [record for name, record in by_pool.items() if pool in {None, name}]
        seconds, size = STEPS[period]
        last = int(now // seconds)
        rows = {
            number: _sums(record.steps[period].counts(number) for record in records)
            for number in range(last - size + 1, last + 1)
        }
        return KeyActivityDocument(
            key=key,
            pool=pool,
            pools=tuple(sorted(by_pool)),
            period=period,
            step_seconds=seconds,
            total=_request_counts(_sums(rows.values())),
            steps=tuple(
                ActivityStep(at=iso(Instant(number * seconds)) or "", **dict(_request_counts(counts)))
                for number, counts in rows.items()
            ),
            refused=_latest(records, _REFUSED),
            failed=_latest(records, _FAILED),
            slow=_latest(records, _SLOW),
        )

    def lines_with(self, text: str) -> Iterator[AccessLine]:
        """The recorded requests whose log line contains `text`. The iterator is slow, and may be used in a thread."""
        lists = [packed for record in self._records.values() for packed in record.lists.values()]
        needle = text.encode("utf-8", "replace")
        lines = (line for packed in lists for line in zlib.decompress(packed).split(b"\n"))
        return _parsed(line for line in lines if needle in line)


def _sums(rows: Iterable[Sequence[int]]) -> list[int]:
    return [sum(column) for column in zip([0] * _COLUMNS, *rows, strict=True)]


def _request_counts(counts: Sequence[int]) -> RequestCounts:
    histogram = counts[_HISTOGRAM:]
    return RequestCounts(
        requests=sum(counts),
        refused=counts[_REFUSED],
        failed=counts[_FAILED],
        p50_ms=percentile(histogram, 50),
        p90_ms=percentile(histogram, 90),
        p99_ms=percentile(histogram, 99),
    )


def _latest(records: Iterable[_Record], name: int) -> tuple[RequestRow, ...]:
    lines = _parsed(line for record in records for line in reversed(record.lines(name)))
    newest_first = sorted(lines, key=lambda line: -line.at)
    return tuple(map(request_row, newest_first[:MAX_REQUESTS]))


def _parsed(lines: Iterable[bytes]) -> Iterator[AccessLine]:
    for line in lines:
        with suppress(Malformed):
            yield parse_line(line)
