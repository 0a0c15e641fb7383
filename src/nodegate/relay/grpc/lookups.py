"""Sends a gRPC call, and repeats it at other nodes while the response lacks items that they may have."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice, Attempt
from nodegate.haproxy.contract.headers import HISTORY_RETRY, PICK
from nodegate.nodes.kinds.protobuf import GRPC_PREFIX_BYTES, framed
from nodegate.nodes.kinds.rebased_grpc.requests import EXECUTE, may_read_before, subjects_of
from nodegate.nodes.kinds.rebased_grpc.results import MISSING, lacks, merged
from nodegate.relay.grpc.resumption import height_of
from nodegate.relay.grpc.upstream import Pairs, Upstream
from nodegate.relay.grpc.whereabouts import Whereabouts
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.requests.sending.job import tried_header

MAX_MERGED_BYTES = 2**20
"""The largest total size of two responses that are merged. It is the lowest size limit that a client can set."""

MAX_READ_BYTES = 2**16
"""The largest request whose ids are parsed. Parsing a larger one would block the event loop."""

MAX_NOTED_ITEMS = 50
"""The most items of one gRPC call for which the relay remembers which node has returned them. The limit keeps one large
call from evicting the records of many others."""

_REFUSED = b"8"

_SUCCESS = frozenset({None, b"0"})
"""The gRPC statuses of a call that has not failed: 0 (OK), or None if the node has begun to send messages."""

_MISSING_STATUSES = frozenset(b"%d" % code for code in MISSING)


@dataclass(frozen=True, slots=True, kw_only=True)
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
    _parsed: dict[Upstream, list[bool]] = field(default_factory=dict, init=False)
    """For each response that has been parsed, whether each requested item is missing from it."""

    async def run(self) -> Upstream | None:
        """Send the gRPC call, repeat it at other nodes while items are missing, and return the most complete response.

        Return None if a missing item may have been pruned, and no node with more history could confirm that it does not
        exist. The client is then asked to retry."""
        first = await self.send()
        if ".TransactionExecutionService/" in self.path or not self._count_missing(first):
            self._note(first)
            return first
        subjects = self._subjects(first)
        best, is_conclusive = await self._ask_history(first)
        if not self.is_stream:
            best = await self._ask_newer(first, best, subjects)
        if is_conclusive or not self._count_missing(best):
            return best
        return best if self.whereabouts.are_just_sent(self.pool, self._missing(best, subjects)) else None

    def _subjects(self, first: Upstream, at_most: int | None = None) -> list[bytes]:
        is_readable = len(self.message) <= MAX_READ_BYTES and first.status != _REFUSED
        return subjects_of(self.path, self.message, at_most) if is_readable else []

    def _note(self, first: Upstream) -> None:
        """Remember which transactions this gRPC call has submitted, and which node has returned its items. Later calls
        that do not find these items use this record."""
        subjects = self._subjects(first, MAX_NOTED_ITEMS)
        if self.path == EXECUTE:
            self.whereabouts.note_sent(self.pool, subjects)
        if first.status is None:
            self.whereabouts.note_shown(self.pool, first.node, subjects)

    async def _ask_history(self, first: Upstream) -> tuple[Upstream, bool]:
        """Repeat the call at the nodes with the most history, if the node that sent `first` keeps less. Return the more
        complete response, and whether pruning is ruled out as the reason for missing items."""
        if first.kept_from is None:
            return first, True
        may_be_old = bool(first.kept_from) and may_read_before(self.path, self.message, first.kept_from)
        # Do not ask a node with more history for objects that cannot have been pruned. If that node lags, it could
        # return an object that has since been deleted.
        if not may_be_old and self.path.endswith("/GetObjects"):
            return first, True
        second = await self.repeat([(HISTORY_RETRY.encode(), b"1")])
        has_decided = second.kept_from is None if self._count_missing(second) else second.status in _SUCCESS
        best = self._better(first, second)
        # If the client gets the response of a node with more history, ask that node for its head, so that monotonic
        # reads learn which height the client has seen. They do not track calls in the lane for old data.
        if best is second and not self.is_stream and (height_of(second) or 0) > (height_of(first) or 0):
            server = self.whereabouts.server_of(self.pool, second.node)
            await self.whereabouts.ask(self.pool, server, self.read_head(self._steering(first, server)))
        return best, has_decided or not may_be_old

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
        self._merge(first, second, into=second)
        return second if self._count_missing(second) < self._count_missing(first) else first

    def _merge(self, attempt: Upstream, other: Upstream, *, into: Upstream) -> None:
        """Fill the items that the gRPC response `attempt` lacks from the response `other`, and store the combined
        message in `into`. Do nothing if the two are too large or cannot be merged."""
        fits = len(attempt.part) + len(other.part) <= MAX_MERGED_BYTES
        if not (fits and self._items(attempt) and self._items(other)):
            return
        if (both := merged(_message(attempt), _message(other))) is not None:
            into.part = bytearray(framed(both))
            del self._parsed[into]

    def _missing(self, attempt: Upstream, subjects: list[bytes]) -> list[bytes]:
        pairs = zip(subjects, self._items(attempt), strict=False)
        return [subject for subject, is_lacking in pairs if is_lacking]

    def _count_missing(self, attempt: Upstream) -> int:
        """The number of requested items that the node lacks; 0 if the call has failed for another reason."""
        if attempt.status not in _SUCCESS:
            return int(attempt.status in _MISSING_STATUSES)
        return sum(self._items(attempt))

    def _items(self, attempt: Upstream) -> list[bool]:
        """Return, for each requested item, whether the response's first gRPC message reports it as missing. The list is
        empty for a stream, and for a message that is compressed or too large to buffer."""
        if attempt not in self._parsed:
            is_readable = not (self.is_stream or attempt.remaining) and attempt.part[:1] == b"\0"
            self._parsed[attempt] = lacks(_message(attempt)) if is_readable else []
        return self._parsed[attempt]


def _message(attempt: Upstream) -> bytes:
    return bytes(attempt.part[GRPC_PREFIX_BYTES:])
