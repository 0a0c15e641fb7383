"""Connection tracking: assigns frames to a bounded number of connections on the monitored ports."""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Iterable

from nodegate.host.capture.exchange import Conversation, Side
from nodegate.host.capture.packets import SYN, Fragmented, Segment, segment_of
from nodegate.host.capture.pcapfile import Frame
from nodegate.host.capture.tally import CaptureStats

MAX_CONVERSATIONS = 20_000
LINGER = 5.0
"""Seconds to keep a closed connection, for late packets."""
MAX_PORTS = 1000

Key = tuple[bytes, int, bytes, int]


class Analysis:
    """Accumulates statistics from frames. Times are packet timestamps in seconds since the epoch."""

    def __init__(self, ports: Iterable[int], *, keep: int = 100) -> None:
        self.ports = frozenset(ports)
        self.book = CaptureStats(keep)
        self.open: dict[Key, Conversation] = {}
        self.packets = self.segments = self.fragments = self.cut = 0
        self.unknown_links: Counter[int] = Counter()
        self.other_ports: Counter[int] = Counter()
        self.first: float | None = None
        self.now = 0.0
        self._closing: deque[tuple[float, Key, Conversation]] = deque()

    def add(self, frames: Iterable[Frame]) -> None:
        for time, link, data in frames:
            self.packets += 1
            try:
                segment = segment_of(link, data)
            except Fragmented:
                self.fragments += 1
                continue
            except KeyError:
                self.unknown_links[link] += 1
                continue
            if segment is not None:
                self._segment(segment, time)

    def _segment(self, segment: Segment, time: float) -> None:
        source, source_port, target, target_port, seq, ack, flags, size, data = segment
        client = target_port in self.ports
        if client:
            key = (source, source_port, target, target_port)
        elif source_port in self.ports:
            key = (target, target_port, source, source_port)
        else:
            port = min(source_port, target_port)
            if port in self.other_ports or len(self.other_ports) < MAX_PORTS:
                self.other_ports[port] += 1
            return
        self.segments += 1
        self.now = max(self.now, time)
        if self.first is None:
            self.first = time
        if len(data) < size:
            self.cut += 1
        connection = self.open.get(key)
        if connection is None or (flags & SYN and client and self._is_new(connection, seq)):
            connection = self._start(key, connection)
        side: Side = "client" if client else "server"
        connection.packet(side, seq, ack, flags, size, data, time)
        if connection.closed is not None:
            self._close(key, connection)

    def finish(self) -> None:
        """Flush all connections at the end of the capture. Pending requests stay open."""
        for conversation in self.open.values():
            if conversation.fins:
                conversation.settle(self.now)
            else:
                conversation.finish()

    @property
    def unreadable(self) -> bool:
        """True if there were frames, but none of a supported link type."""
        return bool(self.unknown_links) and self.unknown_links.total() == self.packets

    @staticmethod
    def _is_new(connection: Conversation, seq: int) -> bool:
        """True if a SYN with the sequence number `seq` starts a new connection between the same addresses and ports.

        That is the case if `connection` has closed, or if it began with another sequence number."""
        return connection.closed is not None or (connection.started is not None and connection.started != seq)

    def _start(self, key: Key, before: Conversation | None) -> Conversation:
        if before is not None:
            before.settle(self.now)
        elif len(self.open) >= MAX_CONVERSATIONS:
            self._evict_idle()
        connection = self.open[key] = Conversation(key[0], self.book)
        return connection

    def _close(self, key: Key, conversation: Conversation) -> None:
        if not conversation.leaving:
            conversation.leaving = True
            self._closing.append((self.now, key, conversation))
        while self._closing and self.now - self._closing[0][0] > LINGER:
            _, key, conversation = self._closing.popleft()
            if self.open.get(key) is conversation:
                conversation.settle(self.now)
                del self.open[key]

    def _evict_idle(self) -> None:
        """Evict the tenth of the connections that were idle longest; their pending requests count as forgotten."""
        count = max(1, MAX_CONVERSATIONS // 10)
        for key, connection in heapq.nsmallest(count, self.open.items(), key=lambda item: item[1].last):
            connection.finish()
            self.book.forgotten += len(connection.waiting())
            del self.open[key]
