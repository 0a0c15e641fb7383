"""Checks that log subscriptions and filters deliver every log, once and in order. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from consistency.checks import Limits
from consistency.evm.chain import SYSTEM_CONTRACT, Block, Chain, Json, matches
from consistency.evm.transport import Exchange
from consistency.history import Guarantee, Violation
from consistency.truth import Truth


@dataclass(slots=True)
class Stream:
    """A log subscription or filter, from its acknowledgement to its first error."""

    client: str
    query: Json
    opened: float = 0.0
    last_open: float = 0.0
    """The last time at which the client knew that the stream had not ended."""
    deliveries: list[Exchange] = field(default_factory=list)
    """Notifications, or polls."""


def logs_in(delivery: Exchange) -> list[Json]:
    """The logs of a result, without system logs, which nodes may show or hide."""
    logs = delivery.result if isinstance(delivery.result, list) else [delivery.result]
    return [log for log in logs if log["address"] != SYSTEM_CONTRACT]


def check_stream(stream: Stream, chain: Chain, truth: Truth, limits: Limits) -> Iterator[Violation]:
    """Replay the stream as its client does. The logs that are not removed must always be consecutive on one branch."""
    current: list[Json] = []
    for delivery in stream.deliveries:
        for log in logs_in(delivery):
            if log["removed"]:
                current = [each for each in current if each != {**log, "removed": False}]
                continue
            if log["blockHash"] not in chain.by_hash:
                continue  # the check of the operation reports it
            if problem := _check_next(log, current, stream, chain, truth):
                rule, text = problem
                yield _violation(rule, stream, f"{delivery.completed:7.3f} s  it gets {_label(log)}, {text}")
            current.append(log)
    yield from _check_end(current, stream, chain, truth, limits)


def _check_next(
    log: Json, current: list[Json], stream: Stream, chain: Chain, truth: Truth
) -> tuple[str, str] | None:
    """The rule that a log breaks by following the current ones, and how."""
    if log in current:
        return "stream repeats a log", "which it already has"
    block = chain.by_hash[log["blockHash"]]
    previous = _last_log(block, stream.query, before=int(log["logIndex"], 16))
    if current and current[-1] == previous:
        return None
    if current and not _precedes(current[-1], log, chain):
        return "stream keeps an orphaned or later log", f"but still has {_label(current[-1])}"
    if previous is not None and (current or _is_due(previous, stream, truth)):
        return "stream skips a log", f"but never got {_label(previous)}"
    return None


def _check_end(
    current: list[Json], stream: Stream, chain: Chain, truth: Truth, limits: Limits
) -> Iterator[Violation]:
    """A stream must not fall silent: it has the logs that all nodes have had for `limits.stream_delay`."""
    version = truth.oldest_version(stream.last_open - limits.stream_delay)
    last = _last_log(chain.views[version].head, stream.query)
    if last is None or last in current or not _is_due(last, stream, truth):
        return
    # A client with a backlog has `last_open` behind its deliveries, which may have removed the log since.
    end = max([stream.last_open, *(delivery.completed for delivery in stream.deliveries)])
    if truth.is_canonical(last["blockHash"], version, truth.newest_version(end)):
        line = f"{stream.last_open:7.3f} s  it is still open, and has not got {_label(last)}"
        yield _violation("stream is silent", stream, line)


def _last_log(block: Block | None, query: Json, before: int | None = None) -> Json | None:
    """The last matching log on a block's branch. In that block, only the logs `before` this index count."""
    while block is not None:
        for log in reversed(block.logs[:before]):
            if matches(log, query):
                return log
        block = block.parent
        before = None
    return None


def _precedes(earlier: Json, later: Json, chain: Chain) -> bool:
    if earlier["blockHash"] == later["blockHash"]:
        return int(earlier["logIndex"], 16) < int(later["logIndex"], 16)
    block = chain.by_hash[later["blockHash"]].parent
    while block is not None and block.number > int(earlier["blockNumber"], 16):
        block = block.parent
    return block is not None and block.hash == earlier["blockHash"]


def _is_due(log: Json, stream: Stream, truth: Truth) -> bool:
    """True if the log's block was made after the stream had been acknowledged."""
    return truth.first_as_canonical(log["blockHash"], 0) > truth.newest_version(stream.opened)


def _label(log: Json) -> str:
    return f"log {int(log['logIndex'], 16)} of block {int(log['blockNumber'], 16)} ({log['blockHash'][:10]})"


def _violation(rule: str, stream: Stream, line: str) -> Violation:
    return Violation(
        Guarantee.COMPLETE, rule, (f"{stream.opened:7.3f} s  {stream.client} opens a log stream", line)
    )
