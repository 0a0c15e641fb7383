"""Checks that log subscriptions and filters deliver every log, once and in order. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from consistency.checks import Limits
from consistency.evm.chain import SYSTEM_CONTRACT, Block, Chain, Json, matches
from consistency.evm.transport import Exchange
from consistency.history import Guarantee, Violation
from consistency.truth import FOREVER, Truth


@dataclass(slots=True)
class Stream:
    """A subscription or filter, from its acknowledgement to its first error."""

    client: str
    query: Json | None
    """None for blocks instead of logs."""
    opened: float = 0.0
    last_open: float = 0.0
    """The last time at which the client knew that the stream had not ended."""
    deliveries: list[Exchange] = field(default_factory=list)
    """Notifications, or polls."""

    def is_due(self, block: str, truth: Truth) -> bool:
        """True if the network made the block after the stream had been acknowledged."""
        return truth.newest_version(self.opened) < truth.first_as_canonical(block, 0) < FOREVER

    def is_overdue(self, block: str, version: int, truth: Truth) -> bool:
        """True if the block is due, and has been canonical from this version to the end of the stream."""
        # A client with a backlog has `last_open` behind its deliveries, which may have removed the block since.
        end = max([self.last_open, *(delivery.completed for delivery in self.deliveries)])
        return self.is_due(block, truth) and truth.is_canonical(block, version, truth.newest_version(end))

    def violation(self, rule: str, line: str) -> Violation:
        subject = "head" if self.query is None else "log"
        opening = f"{self.opened:7.3f} s  {self.client} opens a {subject} stream"
        return Violation(Guarantee.COMPLETE, rule, (opening, line))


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
                original = {**log, "removed": False}
                current = [each for each in current if each != original]
                continue
            if log["blockHash"] not in chain.by_hash:
                continue  # the check of the operation reports it
            if problem := _check_next(log, current, stream, chain, truth):
                rule, text = problem
                yield stream.violation(rule, f"{delivery.completed:7.3f} s  it gets {_label(log)}, {text}")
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
    if previous is not None and (current or stream.is_due(previous["blockHash"], truth)):
        return "stream skips a log", f"but never got {_label(previous)}"
    return None


def _check_end(
    current: list[Json], stream: Stream, chain: Chain, truth: Truth, limits: Limits
) -> Iterator[Violation]:
    """A stream must not fall silent: it has the logs that all nodes have had for `limits.stream_delay`."""
    version = truth.oldest_version(stream.last_open - limits.stream_delay)
    last = _last_log(chain.views[version].head, stream.query)
    if last is not None and last not in current and stream.is_overdue(last["blockHash"], version, truth):
        line = f"{stream.last_open:7.3f} s  it is still open, and has not got {_label(last)}"
        yield stream.violation("stream is silent", line)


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


def _label(log: Json) -> str:
    return f"log {int(log['logIndex'], 16)} of block {int(log['blockNumber'], 16)} ({log['blockHash'][:10]})"
