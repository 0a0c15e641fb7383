"""Proxies server-sent events, and moves a client's stream to another node if that loses no event.

Each client gets its own stream from the node that HAProxy would choose for that client's other requests. So a third
party's events reach only that node's clients. If the node is drained, the stream moves to another node
(`nodegate.relay.subscriptions.handover`). If events may be lost, as when the node fails, the stream ends, so that its
client knows to catch up. Only a stream of heads continues, because each one supersedes the last."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import pairwise
from urllib.parse import parse_qs

from nodegate.base.net.addresses import table_key_of
from nodegate.haproxy.contract.attempts import Attempt, format_attempts, parse_responder
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import (
    ANSWERED,
    CLIENT,
    CLIENT_NETWORK,
    CONNECTION,
    LOGGED,
    POLICY_VERSION,
    POOL,
    RULE,
    TRIED,
    WORKER,
)
from nodegate.model.call_stats import RetryReason
from nodegate.relay.http.client import Client, Reply
from nodegate.relay.http.server import Request
from nodegate.relay.members import Members
from nodegate.relay.memory.budget import MemoryBudget, Reservation
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, REQUEST_BYTES
from nodegate.relay.requests.sending.job import decision_header
from nodegate.relay.requests.sending.sender import call_headers, policy_of
from nodegate.relay.requests.sending.validation import attached_decision
from nodegate.relay.subscriptions.admission import is_same_kind
from nodegate.relay.subscriptions.handover import Cause, Handover, Link, Spares
from nodegate.relay.subscriptions.splice import Splice
from nodegate.relay.tasks import cancel_all

MAX_EVENT_BYTES = 4 * 2**20
"""The size limit for one server-sent event. If a node exceeds it, the relay drops that node's stream and opens
another."""

ATTEMPT_INTERVAL, ROUND_INTERVAL = 0.25, 2.0
"""Minimum seconds between two attempts to open a node's event stream. The first value applies before trying the next
node, and the second before starting over when all nodes have failed."""

STABLE_SECONDS = 5.0
"""Seconds that a node's event stream must last to count as stable. If it ends sooner, the next attempt avoids the
node."""

SEARCH_SECONDS = 30.0
"""Seconds without a stable event stream from any node, after which the relay disconnects the client, so that the client
can turn to its own fallback."""

MAX_OVERLAP_SECONDS = 15.0
"""The most seconds for which the relay reads events from both a drained node and its replacement. After that, it
switches to the replacement even if it has not seen the two send the same event."""

MAX_TOPICS = 32

_ORDERED_TOPICS = frozenset({b"head", b"block", b"finalized_checkpoint"})
"""The topics whose events all nodes send in the same order. Other events reach each node by gossip, in any order."""

_TOPIC = re.compile(rb"(?:^|[\r\n])event: ?(\w{1,64})")
_EVENT_END = re.compile(rb"\n\n|\r\r\n?|\n\r\n?")
_LF_EVENT_END = re.compile(rb"\n\n")

_FRAMING_HEADERS = ("connection", "content-length", "keep-alive", "transfer-encoding")

_Reopen = Callable[[list[Attempt]], Awaitable[Reply | None]]
"""A function that requests a new event stream, avoiding the nodes of the given failed attempts. It returns None on
failure."""


def complete_length(text: bytes | bytearray, start: int = 0) -> int:
    """Return the length of the complete server-sent events at the beginning of `text`; 0 if none ends after the offset
    `start`. An empty line ends an event, and a line ends with CR, LF or both."""
    found = max(text.rfind(pair, max(0, start - 1)) for pair in (b"\n\n", b"\r\r", b"\n\r"))
    if found < 0:
        # No event is complete yet, but the first line can be forwarded anyway if it is a keep-alive comment, or just
        # the LF of a CRLF that was split between two reads.
        return text.find(b"\n") + 1 if text.startswith((b"\n", b":")) else 0
    return found + (3 if text.startswith(b"\r\n", found + 1) else 2)


class EventStream:
    """One client's stream of server-sent events, which can outlast its node.

    Create it in the task that serves it, because `drop` disconnects the client by cancelling that task.
    `current_policy` returns the name of a pool's policy. The public attributes describe the client's request, which the
    relay repeats to check that HAProxy would still allow it (see `admission.Admitted`)."""

    def __init__(
        self, request: Request, name: str, gateway: Client, current_policy: Callable[[str], str]
    ) -> None:
        headers = call_headers(request.headers)
        del headers["content-type"]
        self.headers: Mapping[str, str] = {**headers, CONNECTION: name}
        self.target = request.raw_path
        self.client_id = request.headers[CLIENT_NETWORK]
        self.network = table_key_of(request.headers[CLIENT])
        self.pool = request.headers[POOL]
        self.policy = policy_of(request)
        self.policy_version = request.headers[POLICY_VERSION]
        self.worker = request.headers[WORKER]
        self.dropped = False
        self._request = request
        self._gateway = gateway
        self._current_policy = current_policy
        self._task = asyncio.current_task()

    def drop(self, reason: str, code: int = 0) -> None:
        """Disconnect the client. The reason and code are ignored, because server-sent events cannot carry them."""
        self.dropped = True
        if self._task is not None:
            self._task.cancel()

    async def serve(self, budget: MemoryBudget, members_of: Callable[[str], Members]) -> None:
        """Open a node's event stream, and forward it to the client. Raises OSError.

        If this returns without responding, as when memory is short, HAProxy sends the request to a node itself."""
        decision = attached_decision(self._request)
        with budget.reserve(self.client_id) as reservation:
            if decision is None or not reservation.try_spare(REQUEST_BYTES):
                return
            decision = decision.admitted(rates_counted=True).as_already_counted()
            with await self._open(decision, []) as reply:
                self._start_response(reply)
                if _is_event_stream(reply):
                    reopen = partial(self._reopen, decision.without_cost())
                    members = partial(members_of, self.pool)
                    reserve = partial(budget.reserve, self.client_id)
                    may_lose = _has_only_heads(self.target)
                    events = _Events(self._request.write, reopen, members, reserve, may_lose=may_lose)
                    await (self._follow(reply, events, reopen) if may_lose else events.copy(reply))
                    return
                while chunk := await reply.content.read(CHUNK_BYTES):
                    await self._request.write(chunk)
                await self._request.end()

    def _start_response(self, reply: Reply) -> None:
        headers = reply.headers.copy()
        for name in _FRAMING_HEADERS:
            headers.popall(name, None)
        headers[LOGGED] = "1"
        length = None if _is_event_stream(reply) else reply.headers.get("content-length")
        self._request.start(reply.status, headers, int(length) if length else None)

    async def _follow(self, reply: Reply | None, events: _Events, reopen: _Reopen) -> None:
        """Forward the events of `reply` to the client, and fail over to another node whenever a stream ends. Give up
        and return if no node has kept a stream open for some time (`SEARCH_SECONDS`)."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + SEARCH_SECONDS
        attempts: list[Attempt] = []
        while True:
            started = clock()
            if reply is not None:
                # Forward events until the node's stream ends, and then record that node as failed, so that the next
                # attempt avoids it. If the client leaves, this task is cancelled instead.
                attempts = _attempts_after(attempts, await events.copy(reply))
            if clock() - started >= STABLE_SECONDS:
                deadline = clock() + SEARCH_SECONDS
                attempts = []
            if clock() > deadline:
                return
            interval = ATTEMPT_INTERVAL if attempts else ROUND_INTERVAL
            await asyncio.sleep(started + interval - clock())
            reply = await reopen(attempts)

    async def _reopen(self, decision: Decision, attempts: list[Attempt]) -> Reply | None:
        # The stream is reopened only if its pool still exists with the same kind of node. If the pool was removed and
        # just one other is left, HAProxy might send the request to that other pool.
        if is_same_kind(self._current_policy(self.pool), self.policy):
            with suppress(OSError):
                return await self._open(decision, attempts)
        return None

    async def _open(self, decision: Decision, attempts: list[Attempt]) -> Reply:
        """Request an event stream through HAProxy, avoiding the nodes of earlier attempts. There is no timeout, because
        a node may send its headers only with the first event."""
        headers = {**self.headers, CONNECTION: "", **decision_header(decision)}
        if attempts:
            headers[TRIED] = format_attempts(attempts)
        return await self._gateway.request("GET", self.target, headers.items(), b"", reuse=False)


class _Link(Link):
    """One node's event stream."""

    def __init__(self, members: Callable[[], Members]) -> None:
        self.reply: Reply | None = None
        """The node's HTTP response, whose body is the event stream; None until its headers have arrived."""
        self._members = members

    @property
    def server(self) -> str:
        return "" if self.reply is None else parse_responder(self.reply.headers.get(ANSWERED, "")).server

    def is_leaving(self) -> bool:
        return self._members().is_out(self.server)

    async def close(self) -> None:
        try:
            await cancel_all([self.reading])
        finally:
            if self.reply is not None:
                self.reply.content.abandon()


class _Events(Handover[_Link, bytes, bytes]):
    """Forwards the nodes' events to one client. Only complete events are sent, because a partial one would corrupt the
    first event from the next node. With `may_lose`, it switches nodes even if that can lose events."""

    def __init__(
        self,
        write: Callable[[bytes], Awaitable[None]],
        reopen: _Reopen,
        members: Callable[[], Members],
        new_reservation: Callable[[], Reservation],
        *,
        may_lose: bool,
    ) -> None:
        super().__init__(new_reservation(), Spares(), Splice(is_ordered=_ORDERED_TOPICS.__contains__))
        self._write = write
        self._reopen = reopen
        self._members = members
        self._new_reservation = new_reservation
        self._may_lose = may_lose
        self._is_over = False
        self._topics: set[bytes] = set()
        # The events that have yet to be written to the client, such as those that were buffered during a switch to
        # another node.
        self._due: list[bytes] = []
        self._writing = asyncio.Lock()

    async def copy(self, reply: Reply) -> Reply:
        """Forward the events in `reply` to the client, switching to another node if the current one is drained. When
        the stream ends, return the response of the node that served it last."""
        # Start filtering out the events that the client already has. If the previous node was lost, the new node may be
        # behind it, and send its last events again.
        self.splice.begin(self.now())
        self.splice.finish(self.now())
        link = _Link(self._members)
        link.reply = reply
        link.reading = asyncio.create_task(self._read(link))
        await self.follow(link)
        await self._send(b"")
        return (self.current or link).reply or reply

    async def open_next(self, current: _Link, turn: int) -> _Link | None:
        link = _Link(self._members)
        link.reading = asyncio.create_task(self._open(link, current.server))
        return link

    async def is_joined(self, link: _Link, cause: Cause) -> bool:
        if link.reply is None:
            return False
        # Force the switch to the new node if the old one is lost, or after a timeout. Nodes with different software
        # encode events differently, so the relay may never see both send the same event.
        is_forced = cause is Cause.LOST or self.overlap_seconds >= MAX_OVERLAP_SECONDS
        if is_forced and not self.is_settled and not self._may_lose:
            self._is_over = True
            return False
        # Unless forced, do not switch nodes during a write to the client. A slow client keeps the relay from reading
        # the old node, which may then seem to have no events left.
        return is_forced or (not self._writing.locked() and self.is_settled)

    def is_wanted(self) -> bool:
        return not self._is_over

    def take_over(self, link: _Link, due: list[bytes]) -> None:
        self._due += due

    async def tick(self, current: _Link) -> None:
        if self._due:
            await self._send(b"")

    async def _open(self, link: _Link, leaving: str) -> None:
        reply = await self._reopen([Attempt(leaving, RetryReason.FAILED)])
        if reply is not None and not _is_event_stream(reply):
            reply.content.abandon()
        elif reply is not None:
            link.reply = reply
            await self._read(link)

    async def _read(self, link: _Link) -> None:
        if link.reply is None or not _is_event_stream(link.reply):
            return
        unsent = bytearray()
        with suppress(ConnectionError), self._new_reservation() as memory:
            while size := await link.reply.content.read_into(unsent, CHUNK_BYTES):
                if len(unsent) > MAX_EVENT_BYTES or not memory.try_resize(2 * len(unsent)):
                    return
                length = complete_length(unsent, len(unsent) - size)
                events = split_events(bytes(unsent[:length]))
                del unsent[:length]
                if link is self.current:
                    await self._send(b"".join([each for each in events if self._admits(each)]))
                elif not all(map(self._hold, events)):
                    return
                memory.try_resize(len(unsent))

    def _admits(self, event: bytes) -> bool:
        topic = self._topic_of(event)
        return topic is None or self.splice.admits(topic, _data_of(event), self.now())

    def _hold(self, event: bytes) -> bool:
        topic = self._topic_of(event)
        return topic is None or self.note_held(
            len(event), is_news=self.splice.hold(topic, _data_of(event), event)
        )

    def _topic_of(self, event: bytes) -> bytes | None:
        """Return a server-sent event's type (its `event:` field), or None for a comment. An event without a type gets
        b"". So does any new type once `MAX_TOPICS` different ones have been seen."""
        if (match := _TOPIC.search(event)) is None:
            return b"" if _data_of(event) else None
        if len(self._topics) < MAX_TOPICS:
            self._topics.add(match[1])
        return match[1] if match[1] in self._topics else b""

    async def _send(self, text: bytes) -> None:
        # Queue the text before waiting for the lock, so that it is not lost if a switch to another node cancels this
        # task.
        self._due.append(text)
        async with self._writing:
            text = b"".join(self._due)
            self._due.clear()
            if text:
                await self._write(text)


def _has_only_heads(target: str) -> bool:
    topics = parse_qs(target.partition("?")[2]).get("topics", ())
    return {each for listed in topics for each in listed.split(",")} == {"head"}


def split_events(text: bytes) -> list[bytes]:
    """Split complete server-sent events. The parts add up to `text`."""
    # A pattern that begins with a fixed string is found several times faster, and nodes seldom use CR.
    pattern = _EVENT_END if b"\r" in text else _LF_EVENT_END
    ends = [match.end() for match in pattern.finditer(text)]
    return [text[start:end] for start, end in pairwise([0, *ends, len(text)]) if start < end]


def _data_of(event: bytes) -> bytes:
    return event.partition(b"data:")[2].strip()


def _is_event_stream(reply: Reply) -> bool:
    return (
        reply.status == HTTPStatus.OK
        and reply.headers.get("content-type", "").lower().startswith("text/event-stream")
        and reply.headers.get("content-encoding", "identity") == "identity"
    )


def _attempts_after(attempts: list[Attempt], reply: Reply) -> list[Attempt]:
    """Add the node that sent this reply to the failed attempts, so that HAProxy avoids it for the next event stream.
    Return an empty list if HAProxy had no node left, so that all are tried again.

    If the node has responded with an error instead of a stream, its attempt is marked so that HAProxy tries only
    trusted nodes next."""
    number, server, _ = parse_responder(reply.headers.get(ANSWERED, ""))
    if not number or not server:
        return []
    is_lost = _is_event_stream(reply) or RULE in reply.headers
    return [*attempts, Attempt(server, RetryReason.FAILED if is_lost else RetryReason.ELSEWHERE)]
