"""Sends a gRPC call, and repeats it at other nodes while the response lacks items that they may have."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cached_property, partial

from nodegate.chains.rebased_grpc.relay.resumption import height_of
from nodegate.chains.rebased_grpc.relay.upstream import Pairs, Upstream
from nodegate.chains.rebased_grpc.relay.whereabouts import Whereabouts
from nodegate.chains.rebased_grpc.requests import (
    EXECUTE,
    Wanted,
    may_read_before,
    subjects_of,
    wanted_by,
)
from nodegate.chains.rebased_grpc.results import MISSING, Gap, lacks, merged
from nodegate.haproxy.contract.attempts import Advice, Attempt
from nodegate.haproxy.contract.headers import HISTORY_RETRY, PICK
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, framed
from nodegate.model.call_stats import RetryReason
from nodegate.model.inventory import ALL_BLOCKS
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.requests.sending.job import tried_header

MAX_MERGED_BYTES = 2**20
"""The largest total size of two responses that are merged. It is the lowest size limit that a client can set."""

MAX_READ_BYTES = 2**16
"""The largest request whose ids are parsed. Parsing a larger one would block the event loop."""

MAX_NOTED_ITEMS = 50
"""The most items of one gRPC call for which the relay remembers which node has returned them. The limit keeps one large
call from evicting the records of many others."""

WAIT_PAUSES = (0.1, 0.2, 0.2, 0.3, 0.4, 0.8, 1.0)
"""Seconds before each repeat of a lookup that waits for a new transaction. A node knows a transaction up to a second
after it has returned its effects."""

_REFUSED = b"8"
_INTERNAL = b"13"

_SUCCESS = frozenset({None, b"0"})
"""The gRPC statuses of a call that has not failed: 0 (OK), or None if the node has begun to send messages."""

_MISSING_STATUSES = frozenset({_INTERNAL, *(b"%d" % code for code in MISSING)})
"""The gRPC statuses for data that a node lacks. They include INTERNAL, for a checkpoint whose objects are gone."""


@dataclass(frozen=True, kw_only=True)
class Lookup:
    """One client's gRPC call, which is repeated at other nodes if its response lacks requested items.

    - `send`: makes the first attempt.
    - `repeat`: makes a further attempt, free of charge and with extra headers.
    - `read_head`: asks a node for its height, also free of charge and with extra headers."""

    pool: str
    path: str
    message: bytes
    is_stream: bool
    send: Callable[[], Awaitable[Upstream]]
    repeat: Callable[[Pairs], Awaitable[Upstream]]
    read_head: Callable[[Pairs], Awaitable[Upstream]]
    whereabouts: Whereabouts
    _parsed: dict[Upstream, list[Gap]] = field(default_factory=dict, init=False)
    """For each response that has been parsed, how much of each requested item is missing from it."""

    async def run(self) -> Upstream | None:
        """Send the gRPC call, repeat it at other nodes while items are missing, and return the most complete response.

        Return None if a missing item may have been pruned, and no node with more history could confirm that it does not
        exist. The client is then asked to retry."""
        first = await self.send()
        self._note(first)
        if ".TransactionExecutionService/" in self.path or not self._count_missing(first):
            return first
        subjects = self._subjects(first)
        best, is_conclusive = await self._ask_history(first)
        if not self.is_stream:
            best = await self._ask_newer(first, best, subjects)
            best = await self._wait(first, best, subjects, is_conclusive=is_conclusive)
        return best if is_conclusive or not self._may_be_pruned(best, subjects) else None

    @cached_property
    def _wanted(self) -> Wanted | None:
        return wanted_by(self.path, self.message if len(self.message) <= MAX_READ_BYTES else None)

    def _subjects(self, first: Upstream, at_most: int | None = None) -> list[bytes]:
        is_readable = len(self.message) <= MAX_READ_BYTES and first.status != _REFUSED
        return subjects_of(self.path, self.message, at_most) if is_readable else []

    def _note(self, first: Upstream) -> None:
        """Remember which transactions this gRPC call has submitted, and which node has returned its items. Later calls
        that do not find these items use this record."""
        subjects = self._subjects(first, MAX_NOTED_ITEMS)
        absent = self._missing(first, subjects, Gap.FAILED)
        returned = [each for each in subjects if first.status is None and each not in absent]
        self.whereabouts.note_shown(self.pool, first.node, returned)
        if self.path == EXECUTE:
            self.whereabouts.note_sent(self.pool, subjects)
            self.whereabouts.note_executed(self.pool, returned)

    def _may_be_pruned(self, attempt: Upstream, subjects: list[bytes]) -> bool:
        """Whether pruning could explain what a response lacks. It cannot for transactions that were just sent."""
        if attempt.status in _SUCCESS and max(self._items(attempt), default=Gap.NONE) < Gap.UNDATED:
            return False
        return not self.whereabouts.are_just_sent(self.pool, self._missing(attempt, subjects, Gap.UNDATED))

    async def _ask_history(self, first: Upstream) -> tuple[Upstream, bool]:
        """Repeat the call at the nodes with the most history, if the node that sent `first` keeps less. Return the more
        complete response, and whether pruning is ruled out as the reason for missing items."""
        if first.kept_from is None:
            return first, True
        # `kept_from` covers only checkpoints. A node prunes their objects much earlier.
        kept_from = ALL_BLOCKS if first.status == _INTERNAL else first.kept_from
        may_be_old = bool(kept_from) and may_read_before(self.path, self.message, kept_from)
        # Do not ask a node with more history for objects that cannot have been pruned. If that node lags, it could
        # return an object that has since been deleted.
        if not may_be_old and self.path.endswith("/GetObjects"):
            return first, True
        second = await self.repeat([(HISTORY_RETRY.encode(), b"1")])
        has_searched = self._has_searched(second, first)
        has_decided = has_searched and (second.kept_from is None or not self._count_missing(second))
        best = self._better(first, second)
        if may_be_old and not has_decided and self._count_missing(best):
            best, has_decided = await self._ask_remaining(first, [second.node] if has_searched else [], best)
        # If the client gets the response of a node with more history, ask that node for its head, so that monotonic
        # reads learn which height the client has seen. They do not track calls in the lane for old data.
        if best is second and not self.is_stream and (height_of(second) or 0) > (height_of(first) or 0):
            server = self.whereabouts.server_of(self.pool, second.node)
            await self.whereabouts.ask(self.pool, server, self.read_head(self._steering(first, server)))
        return best, has_decided or not may_be_old

    async def _ask_remaining(
        self, first: Upstream, others: list[str], best: Upstream
    ) -> tuple[Upstream, bool]:
        """Repeat the call at a node that keeps more than that of `first` and the `others`: the node with the most
        checkpoints need not have the most objects. Return the most complete response, and whether no node keeps more."""
        asked = [first.node, *others]
        remaining = self.whereabouts.keeping_more(self.pool, asked)
        if server := self.whereabouts.first_responsive(self.pool, remaining or ()):
            third = await self.whereabouts.ask(self.pool, server, self.repeat(self._steering(first, server)))
            if third is not None and self._has_searched(third, first):
                best = self._better(best, third)
                remaining = self.whereabouts.keeping_more(self.pool, [*asked, third.node])
        return best, remaining == []

    def _has_searched(self, repeat: Upstream, first: Upstream) -> bool:
        """Whether the response to a repeat shows what its node has. INTERNAL may also be a fault of that node, so it
        confirms only the same status."""
        if repeat.status == _INTERNAL:
            return first.status == _INTERNAL
        return repeat.status in _SUCCESS | _MISSING_STATUSES and Gap.FAILED not in self._items(repeat)

    async def _wait(
        self, first: Upstream, best: Upstream, subjects: list[bytes], *, is_conclusive: bool
    ) -> Upstream:
        """Repeat the call for a short time while it lacks a transaction that may be too new, and return the most
        complete response. That is one which the validators have just executed, or one without a checkpoint that would
        otherwise be refused as possibly pruned."""
        deadline = asyncio.get_running_loop().time() + sum(WAIT_PAUSES)
        for pause in WAIT_PAUSES if self.path.endswith("/GetTransactions") else ():
            absent = self._missing(best, subjects, Gap.FAILED)
            is_in_doubt = not (is_conclusive or absent or best.status) and self._may_be_pruned(best, subjects)
            is_due = is_in_doubt or self.whereabouts.is_any_coming(self.pool, absent)
            if not is_due or asyncio.get_running_loop().time() > deadline:
                break
            await asyncio.sleep(pause)
            best = await self._ask(self.whereabouts.server_of(self.pool, first.node), first, best)
            best = await self._ask_newer(first, best, subjects)
        return best

    async def _ask_newer(self, first: Upstream, best: Upstream, subjects: list[bytes]) -> Upstream:
        """Look for the items that the response `best` lacks at nodes that may be further ahead, and return the most
        complete response. First ask a node that has recently returned one of the items, then the node with the highest
        head."""
        witness = partial(self.whereabouts.witness, self.pool, self._missing(best, subjects), first.node)
        if self.path.endswith("/GetTransactions") and (server := witness()):
            await self.whereabouts.ask(self.pool, server, self._fill_in(best, server))
        if self._count_missing(best) and (server := witness()):
            best = await self._ask(server, first, best)
        height = height_of(first) or 0
        if self._count_missing(best) and (
            server := await self.whereabouts.highest(self.pool, first.node, height)
        ):
            best = await self._ask(server, first, best)
        return best

    async def _ask(self, server: str, first: Upstream, best: Upstream) -> Upstream:
        other = await self.whereabouts.ask(self.pool, server, self.repeat(self._steering(first, server)))
        return best if other is None else self._better(best, other)

    def _steering(self, first: Upstream, server: str) -> Pairs:
        """Build the headers that make HAProxy send a call to `server`, as a retry after the node that sent `first` has
        lagged."""
        lacking = Attempt(self.whereabouts.server_of(self.pool, first.node), RetryReason.BEHIND)
        headers = tried_header([lacking], Advice(server))
        return [(name.encode(), value.encode()) for name, value in headers.items()]

    async def _fill_in(self, best: Upstream, server: str) -> None:
        """Fetch the transactions that the response `best` lacks from `server`, and merge them into `best`. That server
        may have executed them before they are in a checkpoint.

        The call bypasses monotonic reads, so that it works even if `server` is behind the client. It is therefore safe
        only for immutable data, and a response from a newer checkpoint than that of `best` is discarded."""
        pinned = await self.repeat([(PICK.encode(), named_pick(server).encode())])
        height = height_of(pinned)
        if height is not None and height <= (height_of(best) or 0):
            self._merge(best, pinned, into=best)

    def _better(self, first: Upstream, second: Upstream) -> Upstream:
        """Return the more complete of two responses to a gRPC call. Before they are compared, the items of `first` are
        merged into `second`."""
        if second.status not in _SUCCESS:
            return first
        if first.status not in _SUCCESS:
            return second
        self._merge(first, second, into=second)
        return second if self._count_missing(second) < self._count_missing(first) else first

    def _merge(self, attempt: Upstream, other: Upstream, *, into: Upstream) -> None:
        """Fill the items that the gRPC response `attempt` lacks from the response `other`, and store the combined
        message in `into`. Do nothing if the two are too large or cannot be merged."""
        fits = len(attempt.part) + len(other.part) <= MAX_MERGED_BYTES
        if not (fits and self._wanted and self._items(attempt) and self._items(other)):
            return
        if (both := merged(_message(attempt), _message(other), self._wanted)) is not None:
            into.part = bytearray(framed(both))
            del self._parsed[into]

    def _missing(self, attempt: Upstream, subjects: list[bytes], least: Gap = Gap.PARTIAL) -> list[bytes]:
        pairs = zip(subjects, self._items(attempt), strict=False)
        return [subject for subject, gap in pairs if gap >= least]

    def _count_missing(self, attempt: Upstream) -> int:
        """A measure of how much of the requested items the node lacks; 0 if the call has failed for another reason."""
        if attempt.status not in _SUCCESS:
            return int(attempt.status in _MISSING_STATUSES)
        return sum(self._items(attempt))

    def _items(self, attempt: Upstream) -> list[Gap]:
        """Return how much of each requested item the response's first gRPC message lacks. The list is empty for a call
        without items, and for a message that is compressed or too large to buffer."""
        if attempt not in self._parsed:
            wanted = self._wanted if not attempt.remaining and attempt.part[:1] == b"\0" else None
            self._parsed[attempt] = lacks(_message(attempt), wanted) if wanted else []
        return self._parsed[attempt]


def _message(attempt: Upstream) -> bytes:
    return bytes(attempt.part[GRPC_PREFIX_BYTES:])
