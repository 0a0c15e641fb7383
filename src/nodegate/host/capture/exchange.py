"""Request/response pairing on one connection, and detection of unanswered requests.

Detection does not rely on parsed responses, because a capture with 1 % packet loss lacks thousands of them. Instead,
each request records a mark: the TCP acknowledgement number that the client sent with the request's start. A request is
unanswered if and only if the server sent no byte beyond that mark. Acknowledgements are cumulative, so lost packets
cannot hide a response.
"""

from __future__ import annotations

from collections import deque
from typing import Literal

from nodegate.host.capture.commands import MAX_EXCERPT, commands_of, has_reference
from nodegate.host.capture.http import Parser, RequestParser, ResponseParser
from nodegate.host.capture.packets import ACK, FIN, RST, SYN
from nodegate.host.capture.streams import Stream
from nodegate.host.capture.tally import CLOSED_BY_NODE, CaptureStats, Request

MAX_OPEN = 1000
"""Pending requests per connection; older ones are forgotten."""
MAX_EARLY = 64
Side = Literal["client", "server"]


class Conversation:
    """One connection. `last` is the time of its latest packet, `closed` the time when it ended (or None)."""

    def __init__(self, client: bytes, book: CaptureStats) -> None:
        self._client = client
        self._book = book
        self._exact = True
        self._streams: dict[Side, Stream] = {}
        self._early: deque[tuple[int, int, float]] = deque(maxlen=MAX_EARLY)
        self._latest: Request | None = None
        self.open: deque[Request] = deque()
        self.last = 0.0
        self.started: int | None = None
        self.closed: float | None = None
        self.leaving = False
        self.fins: dict[Side, float] = {}

    def packet(self, side: Side, seq: int, ack: int, flags: int, size: int, data: bytes, now: float) -> None:
        self.last = now
        is_client = side == "client"
        first = bool(flags & SYN)
        if first:
            if is_client:
                self.started = seq
            seq += 1
        own = self._stream(side, seq, synchronised=first)
        acked = 0
        if flags & ACK:
            synchronised = first
            if is_client:
                synchronised = self.started is not None
            other = self._stream("server" if is_client else "client", ack, synchronised=synchronised)
            acked = other.unwrap(ack)
            other.acknowledged(acked, now)
            other.catch_up(now)
        # Track the server's empty packets too: their sequence numbers show how much it has sent, even if data was lost.
        if size if is_client else not flags & RST:
            own.segment(own.unwrap(seq), data, size, acked, now)
        if flags & (FIN | RST):
            if flags & FIN:
                own.ended = own.unwrap(seq) + size
            self.fins.setdefault(side, now)
            if flags & RST or len(self.fins) == 2:
                self.closed = now
        own.catch_up(now)

    def finish(self) -> None:
        """Flush both streams. Unanswered requests stay in `open`."""
        # Flush the client's stream first, so that requests precede their responses.
        for _, stream in sorted(self._streams.items()):
            self._exact = self._exact and stream.whole
            stream.finish()
        for request in self.open:
            if self._has_response(request):
                self._book.record_unpaired(request)
        self.open = deque(self.waiting())
        if "client" in self._streams and self._streams["client"].reader.unfinished:
            self._book.unfinished += 1

    def settle(self, now: float) -> None:
        """Parse all buffered data in both directions, then record the requests without a response as unanswered."""
        self.finish()
        outcome, when = self._outcome(now)
        for request in self.open:
            self._book.record_unanswered(request, outcome, max(0.0, when - request.began))
        self.open.clear()

    def waiting(self) -> list[Request]:
        """The requests without a response so far."""
        return [request for request in self.open if not self._has_response(request)]

    def _outcome(self, now: float) -> tuple[str, float]:
        if not self.fins:
            return "it waits", now
        side, when = next(iter(self.fins.items()))  # the side that closed first
        if side == "client":
            return "the client gave up", when
        return CLOSED_BY_NODE, when

    def _stream(self, side: Side, start: int, *, synchronised: bool) -> Stream:
        if side not in self._streams:
            self._exact = self._exact and synchronised
            parser: Parser = RequestParser(
                synchronised=synchronised, loss=self._lossy, complete=self._on_request
            )
            if side == "server":
                parser = ResponseParser(
                    synchronised=synchronised,
                    loss=self._lossy,
                    began=self._on_response,
                    ended=self._on_response_end,
                    next_is_head=lambda: bool(self.open) and self.open[0].head,
                )
            self._streams[side] = Stream(parser, start)
        return self._streams[side]

    def _lossy(self) -> None:
        self._exact = False

    def _on_request(self, method: str, target: bytes, body: bytes, size: int, mark: int, time: float) -> None:
        request = Request(
            began=time,
            client=self._client,
            commands=commands_of(method, target, body),
            size=size,
            mark=mark,
            head=method == "HEAD",
            excerpt=body[: MAX_EXCERPT * 4],
            reference=has_reference(body),
        )
        self._book.record_request(request)
        while self._early and self._early[0][0] < mark:
            self._early.popleft()
        if self._early:
            _position, status, when = self._early.popleft()
            self._book.answers_alone -= 1
            self._pair(request, status, when)
            return
        if len(self.open) >= MAX_OPEN:
            self.open.popleft()
            self._exact = False
            self._book.forgotten += 1
        self.open.append(request)

    def _on_response(self, status: int, position: int, time: float) -> None:
        """Match the response that starts at `position` in the server's byte stream with a pending request.

        Without packet loss, that is the oldest request. After loss, it is the newest request sent before the response,
        and the responses to older requests count as missing from the capture."""
        if not self._exact:
            while len(self.open) > 1 and self.open[1].mark <= position:
                self._book.record_unpaired(self.open.popleft())
        if not self.open or self.open[0].mark > position:
            # Keep the response for later: captures reorder packets, so its request may still appear.
            self._exact = False
            self._early.append((position, status, time))
            self._book.answers_alone += 1
            self._latest = None
            return
        self._pair(self.open.popleft(), status, time)

    def _pair(self, request: Request, status: int, time: float) -> None:
        self._latest = request
        self._book.record_response(request, status, max(0.0, time - request.began))

    def _on_response_end(self, size: int) -> None:
        if self._latest is not None:
            self._book.record_response_end(self._latest, size)
            self._latest = None

    def _has_response(self, request: Request) -> bool:
        """True if the server has sent data since the request, which implies a response that the capture missed.

        The server's sequence number must have advanced by more than one, because a FIN alone advances it by one."""
        responses = self._streams.get("server")
        if responses is None or (self._exact and responses.whole):
            return False
        return responses.high > request.mark + 1
