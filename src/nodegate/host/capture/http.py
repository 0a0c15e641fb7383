"""Loss-tolerant HTTP/1.x parsers for both directions of a connection, built on httptools. After a gap, a parser
continues within a body of known length, or else waits for a segment that starts like a message."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar

import httptools

from nodegate.host.capture.commands import MAX_BODY

REQUEST_START = re.compile(rb"(?:GET|POST|PUT|HEAD|DELETE|OPTIONS|PATCH) \S")
RESPONSE_START = re.compile(rb"HTTP/1\.[01] [1-5]\d\d")
LENGTH = re.compile(rb"\r\ncontent-length:[ \t]*(\d{1,10})[ \t]*\r\n", re.IGNORECASE)
OFFER = re.compile(rb"\r\nupgrade(?=:[ \t]*h2c)", re.IGNORECASE)
IGNORED = b"\r\nx-grade"
"""Overwrites the name of an `Upgrade: h2c` header, so that the parser does not treat the request's body as HTTP/2.
Java's client sends that header in its first request, but nodes decline the upgrade."""
EXPECT = re.compile(rb"\r\nexpect:[ \t]*100-continue", re.IGNORECASE)
HEAD_END = b"\r\n\r\n"
MAX_HEAD = 65536
SWITCHING = 101
MAX_FILL = 8 << 20
"""The largest gap in a body, in bytes, that is padded with zeros. After a larger gap, the parser resets."""


@dataclass(kw_only=True, eq=False)
class Parser(ABC):
    """Base parser for the ordered bytes of one direction: feeding and loss recovery.

    `loss` is called when data was missed, after which message counts are unreliable.
    """

    _begins: ClassVar[re.Pattern[bytes]]
    synchronised: bool
    loss: Callable[[], None]

    def __post_init__(self) -> None:
        self._lost = not self.synchronised
        self._deaf = False
        self._reset()

    @abstractmethod
    def _new(self) -> Any:
        """Create an httptools parser with this object as its callback target."""

    def _reset(self) -> None:
        self._parser = self._new()
        self._inside = self._after_head = self._first = False
        self._body = 0
        self._chunk = self._head_chunk = b""

    @abstractmethod
    def feed(self, data: bytes, start: int, ack: int, time: float) -> None:
        """Parse the payload of one TCP segment, which begins at position `start` of this direction's byte stream.

        `ack` is the position that the segment acknowledges in the opposite direction, and `time` is its timestamp."""

    @property
    def unfinished(self) -> bool:
        return self._inside and not self._lost

    def on_message_begin(self) -> None:
        self._inside = True
        self._after_head = False
        self._body = 0

    def on_headers_complete(self) -> None:
        self._after_head = True
        self._head_chunk = self._chunk

    def _feed(self, data: bytes) -> None:
        """Parse `data`. Non-HTTP bytes raise nothing: they are skipped until a segment starts like a message."""
        if self._deaf:
            return
        if self._lost:
            if self._begins.match(data) is None:
                return
            self._lost = False
            self._reset()
        self._chunk = data
        self._first = True
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            self._upgraded(data[upgrade.args[0] :])
        except httptools.HttpParserCallbackError:
            raise  # a bug in this module, not bad input
        except httptools.HttpParserError:
            self._give_up()

    def _give_up(self) -> None:
        self._lost = True
        self.loss()

    def lost(self, count: int) -> None:
        """Skip `count` bytes that are missing from the capture."""
        if self._lost or self._deaf:
            return
        self._give_up()
        length = None
        if self._inside and self._after_head:
            length = LENGTH.search(self._head_chunk)
        if length is None or count > min(MAX_FILL, int(length[1]) - self._body):
            self._interrupted()
            return
        with suppress(httptools.HttpParserUpgrade, httptools.HttpParserError):
            self._parser.feed_data(bytes(count))
            self._lost = False

    def _upgraded(self, remainder: bytes) -> None:
        """Stop parsing, because the connection has left HTTP/1. `remainder` is the data after the upgrade message."""
        self._deaf = True
        self.loss()

    def _interrupted(self) -> None:
        """Abandon a message whose remainder is lost."""
        self._inside = False


@dataclass(kw_only=True, eq=False)
class RequestParser(Parser):
    """Parses the client's bytes, and calls `complete(method, target, body, body size, mark, time)` for each request.

    `mark` is the earliest position in the server's byte stream at which the response can begin. It is the client's TCP
    acknowledgement at the start of the request, or at the end of a request that expects `100 Continue`.
    """

    _begins = REQUEST_START
    complete: Callable[[str, bytes, bytes, int, int, float], None]
    _ack: int = 0
    _time: float = 0.0
    _mark: int = 0

    def _new(self) -> Any:
        self._kept: list[bytes] = []
        self._target = b""
        self._method = ""
        return httptools.HttpRequestParser(self)

    def feed(self, data: bytes, start: int, ack: int, time: float) -> None:
        self._ack = ack
        self._time = time
        if not self._after_head and b"h2c" in data:
            data = OFFER.sub(IGNORED, data)
        self._feed(data)

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._mark = self._ack
        self._target = b""
        self._kept = []

    def on_url(self, url: bytes) -> None:
        if len(self._target) < 512:
            self._target += url

    def on_headers_complete(self) -> None:
        super().on_headers_complete()
        self._method = self._parser.get_method().decode("latin-1")

    def on_body(self, body: bytes) -> None:
        if self._body < MAX_BODY:
            self._kept.append(body)
        self._body += len(body)

    def on_message_complete(self) -> None:
        self._inside = self._after_head = False
        self._done()

    def _done(self) -> None:
        kept = self._kept
        body = kept[0] if len(kept) == 1 else b"".join(kept)
        apart = self._head_chunk is not self._chunk
        if apart and EXPECT.search(self._head_chunk):
            mark = self._ack
        else:
            mark = self._mark
        self.complete(self._method, self._target, body[:MAX_BODY], self._body, mark, self._time)
        self._kept = []

    def _upgraded(self, remainder: bytes) -> None:
        # The server may decline, and the client then continues in HTTP/1.1.
        self._reset()
        if remainder:
            self._feed(remainder)

    def _interrupted(self) -> None:
        if self._inside and self._after_head:
            self._inside = False
            self._done()


@dataclass(kw_only=True, eq=False)
class ResponseParser(Parser):
    """Calls `began(status, position, time)` when a response's headers are complete, then `ended(body size)`.

    `next_is_head` reports whether the next response is to a HEAD request and so has no body, whatever its headers
    say. httptools has no option for that.
    """

    _begins = RESPONSE_START
    began: Callable[[int, int, float], None]
    ended: Callable[[int], None]
    next_is_head: Callable[[], bool]
    _time: float = 0.0
    _start: int = 0
    _end: int = 0
    _place: int = 0
    _final: bool = False

    def _new(self) -> Any:
        self._head = b""
        return httptools.HttpResponseParser(self)

    def feed(self, data: bytes, start: int, ack: int, time: float) -> None:
        self._start = start
        self._end = start + len(data)
        self._time = time
        if not self._inside and (self._head or self.next_is_head()) and not self._deaf:
            self._feed_head(data)
        else:
            self._feed(data)

    def on_message_begin(self) -> None:
        super().on_message_begin()
        if self._first:
            self._place = self._start
        else:
            self._place = self._end - 1
        self._first = False

    def on_headers_complete(self) -> None:
        super().on_headers_complete()
        status = self._parser.get_status_code()
        self._final = status >= 200 or status == SWITCHING
        if self._final:
            self.began(status, self._place, self._time)

    def on_body(self, body: bytes) -> None:
        self._body += len(body)

    def on_message_complete(self) -> None:
        self._inside = False
        if self._final:
            self.ended(self._body)

    def _feed_head(self, data: bytes) -> None:
        """Parse the headers of a bodiless response by hand, and feed the remainder to the parser."""
        if self._lost and self._begins.match(data) is None and not self._head:
            return
        self._lost = False
        whole = self._head + data
        end = whole.find(HEAD_END)
        if end < 0:
            self._head = whole if len(whole) <= MAX_HEAD else b""
            return
        self._reset()
        if self._begins.match(whole) is None:
            self._give_up()
            return
        status = int(whole[9:12])
        remainder = whole[end + len(HEAD_END) :]
        if status >= 200:
            self.began(status, self._end - len(remainder) - 1, self._time)
        if remainder:
            self.feed(remainder, self._end - len(remainder), 0, self._time)
