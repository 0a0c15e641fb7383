"""Wherever nodes are lost, a stream's client gets each checkpoint whole, once and in order."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from nodegate.chains.rebased_grpc.cursor import HEIGHT_HEADER, Cursor
from nodegate.chains.rebased_grpc.relay import resumption
from nodegate.chains.rebased_grpc.relay.resumption import ResumedStream
from nodegate.chains.rebased_grpc.relay.upstream import NODE_LOST
from nodegate.kinds.protobuf import field, fields, framed, number
from nodegate.relay.memory.budget import MemoryBudget

OK = ((b"grpc-status", b"0"),)
INVALID = ((b"grpc-status", b"3"),)
DEADLINE = ((b"grpc-status", b"4"),)
INTERNAL = ((b"grpc-status", b"13"),)
MASK = field(3, field(1, b"events"))
FIRST, LAST = 10, 14


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumption, "PAUSES", (0.0,) * len(resumption.PAUSES))


def parts_of(start: int) -> Iterator[tuple[bytes, int]]:
    """Each checkpoint's events come in two pieces."""
    for checkpoint in range(start, LAST + 1):
        events = framed(field(3, bytes([checkpoint]) * 40))
        yield framed(field(1, number(1, checkpoint))), 0
        yield events[:20], len(events) - 20
        yield events[20:], 0
        yield framed(field(5, number(1, checkpoint))), 0


class Node:
    """Reads like an `Upstream` that ends with `trailers` after `count` parts."""

    def __init__(self, request: bytes, count: int | None, trailers: tuple = OK) -> None:
        assert request.endswith(number(2, LAST) + MASK)
        self.headers = [(HEIGHT_HEADER, b"%d" % FIRST)]
        self.trailers = trailers
        self._parts = islice(parts_of(fields(request[5:])[1]), count)
        self.part, self.remaining = next(self._parts, (b"", 0))

    async def advance(self) -> None:
        self.part, self.remaining = next(self._parts, (b"", 0))


async def read(losses: list[tuple[int, tuple]]) -> tuple[list[tuple[bytes, int]], tuple]:
    """The parts and trailers that the client gets if nodes end as in `losses`, and the next one does not."""
    endings = iter(losses)
    request = framed(number(1, FIRST) + number(2, LAST) + MASK)

    async def resume(request: bytes, _: ExitStack) -> Node:
        return Node(request, *next(endings, (None,)))

    budget = MemoryBudget()
    first = await resume(request, ExitStack())
    parts = []
    with ResumedStream(first, ExitStack(), Cursor(request), budget.reserve("a"), resume) as stream:
        await stream.start()
        while stream.part:
            parts.append((stream.part, stream.remaining))
            await stream.advance()
    assert budget.used == 0
    return parts, stream.trailers


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(st.integers(0, 20), st.sampled_from([NODE_LOST, OK])), max_size=8))
async def test_losses_anywhere_leave_the_stream_as_one_node_sends_it(losses: list[tuple[int, tuple]]) -> None:
    assert await read(losses) == (list(parts_of(FIRST)), OK)


@pytest.mark.parametrize(
    ("losses", "trailers"),
    [
        ([(6, INVALID)], INVALID),
        ([(6, DEADLINE)], DEADLINE),
        ([(6, INTERNAL), (1, INTERNAL)], INTERNAL),
        ([(6, OK)] + [(2, OK)] * 20, NODE_LOST),
    ],
    ids=["client's fault", "client's deadline", "node's fault", "stuck"],
)
async def test_a_stream_that_no_node_can_continue_fails_after_a_whole_checkpoint(
    losses: list, trailers: tuple
) -> None:
    assert await read(losses) == (list(parts_of(FIRST))[:4], trailers)


async def test_a_node_s_error_at_a_later_checkpoint_gets_its_own_attempt() -> None:
    assert await read([(6, NODE_LOST), (5, INTERNAL)]) == (list(parts_of(FIRST)), OK)


async def test_a_checkpoint_too_large_to_hold_passes_and_is_never_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resumption, "MAX_HELD_BYTES", 30)
    assert await read([(4, NODE_LOST)]) == (list(parts_of(FIRST)), OK)
    assert await read([(7, OK)]) == (list(parts_of(FIRST))[:7], NODE_LOST)


def test_a_request_without_a_start_continues_where_its_first_node_was() -> None:
    cursor = Cursor(framed(MASK))
    cursor.begin(70)
    cursor.begin(90)
    assert cursor.request() == framed(number(1, 70) + MASK)
    only_one = Cursor(framed(number(2, 5)))
    only_one.begin(70)
    assert only_one.request() == framed(number(1, 5) + number(2, 5))


async def test_a_node_that_fails_after_each_checkpoint_is_not_asked_without_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resumption, "PAUSES", (0.0, 0.0))
    assert await read([(4, NODE_LOST)] * 5) == (list(parts_of(FIRST))[:12], NODE_LOST)
    monkeypatch.setattr(resumption, "STABLE_SECONDS", 0.0)
    assert await read([(4, NODE_LOST)] * 5) == (list(parts_of(FIRST)), OK)
