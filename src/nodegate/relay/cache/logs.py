"""Caches logs so that a block range can be served from overlapping earlier ones (`cache.combine_log_ranges`). Pure.

The logs that match one filter are stored in segments of consecutive blocks. Keys sort by filter and then by block, so
the segments that overlap a range are found by one scan."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw

from nodegate.relay.block_ids import parse_block
from nodegate.relay.cache.calls import CacheableCall, Item, canonical, key_of
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.known_calls import LOGS

SEGMENT_BLOCKS = 500
"""The most blocks whose logs are stored in one cache entry. Longer ranges are split at multiples of this number. That
bounds how many keys a read must scan, and how many logs outside its own range it loads."""

_FIELDS = {"fromBlock", "toBlock", "address", "topics"}

_LOGS = msgspec.json.Decoder(list[Item])
_RAW_LOGS = msgspec.json.Decoder(list[Raw])

_SEGMENT_KEY = re.compile(r"(?P<first>[0-9a-f]{14})(?P<last>[0-9a-f]{14})$")


class Span(NamedTuple):
    """The blocks from `first` to `last`, inclusive."""

    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """An `eth_getLogs` call, split into its filter and its block range."""

    series: str
    """The hash of the filter's addresses and topics, with which the cache keys of all its logs begin."""
    span: Span

    def key(self, segment: Span) -> str:
        return f"{self.series}{segment.first:014x}{segment.last:014x}"

    @property
    def key_range(self) -> tuple[str, str]:
        """The lower and upper bounds of the cache keys of all log segments that may overlap this query's block
        range."""
        first, last = self.span
        return self.key(Span(first - first % SEGMENT_BLOCKS, 0)), self.key(Span(last + 1, 0))


class Step(NamedTuple):
    """A part of a requested block range whose logs come from one place: either one cache entry, or a node."""

    span: Span
    segment: Span | None
    """The block range of the cached segment that has these logs; None if they must be fetched from a node."""


def is_range(call: CacheableCall) -> bool:
    return call.method == LOGS and isinstance(call.block, int)


def parse_query(call: CacheableCall) -> LogQuery | None:
    """Parse an `eth_getLogs` call. Return None unless it has a range of finalized blocks and a standard filter."""
    if call.method != LOGS or not isinstance(call.block, int):
        return None
    if not isinstance(call.params, list) or len(call.params) != 1:
        return None
    criteria = call.params[0]
    if not isinstance(criteria, dict):
        return None
    criteria = {name: value for name, value in criteria.items() if value is not None}
    first = parse_block(criteria.get("fromBlock"))
    last = parse_block(criteria.get("toBlock"))
    topics = criteria.get("topics", [])
    if not isinstance(first, int) or last != call.block or first > call.block or criteria.keys() - _FIELDS:
        return None
    if not isinstance(topics, list):
        return None
    # A trailing `null` topic stays in the cache key, because it changes the result: `[A, null]` only matches logs with
    # at least two topics, unlike `[A]`.
    parts = (_alternatives(each) for each in (criteria.get("address"), *topics))
    return LogQuery(series=key_of(LOGS, *parts), span=Span(first, call.block))


def _alternatives(value: Any) -> str:
    values = value if isinstance(value, list) else [value]
    return ",".join(sorted({canonical(each) for each in values}))


def plan(query: LogQuery, keys: Iterable[str]) -> list[Step]:
    """Split the query's block range into the fewest cached segments, given their keys, and the gaps between them."""
    # Keys that do not match the pattern are damaged, and are skipped.
    matches = filter(None, map(_SEGMENT_KEY.search, keys))
    segments = sorted((Span(int(each["first"], 16), int(each["last"], 16)) for each in matches), reverse=True)
    steps = []
    (position, last) = query.span
    while position <= last:
        begun = []
        while segments and segments[-1].first <= position:
            begun.append(segments.pop())
        best = max(
            (each for each in begun if each.last >= position), key=lambda each: each.last, default=None
        )
        if best:
            end = min(last, best.last)
        elif segments:
            # No cached segment covers this block, so a gap extends to the start of the next segment.
            end = min(last, segments[-1].first - 1)
        else:
            end = last
        steps.append(Step(Span(position, end), best))
        position = end + 1
    return steps


def heights_of(result: Buffer) -> list[int] | None:
    """Return the block number of each log in a result. Return None if the result is malformed, or if any log lacks a
    block number or is marked as `removed`."""
    try:
        items = _LOGS.decode(result)
    except (ValueError, RecursionError):
        return None
    heights = [height for item in items if (height := item.height) is not None and not item.removed]
    if len(heights) < len(items):
        return None
    return heights


def logs_of(result: Buffer) -> list[Raw]:
    """Split a result into the raw JSON of each log. The caller must have validated the result as a list of logs."""
    return _RAW_LOGS.decode(result)


def is_within(heights: Sequence[int], span: Span) -> bool:
    """Whether these blocks are all in `span`, and in order."""
    bounded = [span.first, *heights, span.last]
    return bounded == sorted(bounded)


def segments_of(result: Buffer, span: Span) -> list[tuple[Span, bytes]] | None:
    """Split a node's logs for the block range `span` into cache entries, and return each entry's block range and value.
    Return None if a log is invalid, outside `span` or out of order."""
    heights = heights_of(result)
    if heights is None or not is_within(heights, span):
        return None
    logs = logs_of(result)
    return [(part, _encode(heights, logs, part)) for part in _aligned(span)]


def _aligned(span: Span) -> Iterator[Span]:
    for start in range(span.first - span.first % SEGMENT_BLOCKS, span.last + 1, SEGMENT_BLOCKS):
        yield Span(max(start, span.first), min(start + SEGMENT_BLOCKS - 1, span.last))


def _encode(heights: list[int], logs: list[Raw], span: Span) -> bytes:
    """Encode the logs within a block range as the value of one cache entry.

    The first line is an index, `[[HEIGHT, …], [OFFSET, …]]`, of where each block's logs begin. The logs' JSON follows,
    with a comma after each log."""
    start = bisect_left(heights, span.first)
    end = bisect_right(heights, span.last)
    offsets: dict[int, int] = {}
    text = bytearray()
    for height, log in zip(heights[start:end], logs[start:end], strict=True):
        offsets.setdefault(height, len(text))
        text += memoryview(log)
        text += b","
    return msgspec.json.encode([list(offsets), list(offsets.values())]) + b"\n" + text


def logs_in(segment: memoryview, span: Span) -> memoryview:
    """The comma-separated logs of a stored segment that are in `span`."""
    index, _, _ = bytes(segment[: 32 * SEGMENT_BLOCKS]).partition(b"\n")
    heights, offsets = msgspec.json.decode(index)
    text = segment[len(index) + 1 :]
    offsets.append(len(text))
    return text[offsets[bisect_left(heights, span.first)] : offsets[bisect_right(heights, span.last)]][:-1]
