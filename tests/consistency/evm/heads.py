"""Checks that `newHeads` subscriptions and block filters deliver every block, once and after its parent. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from consistency.checks import Limits
from consistency.evm.chain import Block, Chain
from consistency.evm.streams import Stream
from consistency.history import Violation
from consistency.truth import Truth


def check_heads(stream: Stream, chain: Chain, truth: Truth, limits: Limits) -> Iterator[Violation]:
    """A stream may begin at any block that existed when it was opened, and may leave out a branch that has lost."""
    delivered: set[Block] = set()
    previous: Block | None = None
    for at, block in _blocks(stream, chain):
        event = f"{at:7.3f} s  it gets {truth.label(block.hash)}"
        parent = block.parent
        if block in delivered and block.hash in _branch(previous, block.number):
            yield stream.violation("stream repeats a head", f"{event}, which it already has")
        elif parent is not None and parent not in delivered:
            has_passed_height = any(each.number <= parent.number for each in delivered)
            if has_passed_height or stream.is_due(parent.hash, truth):
                yield stream.violation(
                    "stream skips a head", f"{event}, but never got {truth.label(parent.hash)}"
                )
        delivered.add(block)
        previous = block

    version = truth.oldest_version(stream.last_open - limits.stream_delay)
    last = chain.views[version].head
    if last not in delivered and stream.is_overdue(last.hash, version, truth):
        line = f"{stream.last_open:7.3f} s  it is still open, and has not got {truth.label(last.hash)}"
        yield stream.violation("stream is silent", line)


def _blocks(stream: Stream, chain: Chain) -> Iterator[tuple[float, Block]]:
    """Without unknown blocks, which the check of the operation reports."""
    for delivery in stream.deliveries:
        names = delivery.result if isinstance(delivery.result, list) else [delivery.result["hash"]]
        yield from ((delivery.completed, chain.by_hash[name]) for name in names if name in chain.by_hash)


def _branch(block: Block | None, lowest: int) -> Iterator[str]:
    """The hashes of a block and its ancestors, down to this height."""
    while block is not None and block.number >= lowest:
        yield block.hash
        block = block.parent
