"""TCP reassembly for one direction, in bounded memory. Pure: time comes from the packets.

Positions are unwrapped sequence numbers: plain integers, so `<` means earlier.
"""

from __future__ import annotations

from nodegate.host.capture.http import Parser

GRACE = 0.05
"""Seconds to wait for bytes that were acknowledged but are not in the capture yet, before they count as lost. A capture
reorders packets that different cores have handled, but by far less than this time."""
MAX_HELD = 256
"""The most out-of-order segments to buffer before a gap counts as lost. A full 64 KB window is only 45 segments."""
MAX_HELD_BYTES = 1 << 20
WRAP = 1 << 32
HALF = 1 << 31


Held = tuple[bytes, int, int, float]
"""An out-of-order segment: data, size, ack and time."""


class Stream:
    """The reassembled bytes of one direction. `high` is the highest position that was seen or acknowledged."""

    def __init__(self, reader: Parser, start: int) -> None:
        self.reader = reader
        self.next = self.high = self.acked = start
        self.held: dict[int, Held] = {}
        self.held_bytes = 0
        self.gap_since: float | None = None
        self.ended: int | None = None

    @property
    def whole(self) -> bool:
        """True if nothing is missing so far."""
        return not self.held and self.high <= self.next

    def unwrap(self, sequence: int) -> int:
        """Unwrap a sequence number, assuming that it is within 2 GiB of the last one."""
        return self.next + ((sequence - self.next + HALF) % WRAP) - HALF

    def segment(self, start: int, data: bytes, size: int, ack: int, time: float) -> None:
        """Add a segment of `size` bytes at `start`, of which `data` was captured."""
        end = start + size
        self.high = max(self.high, end)
        if start == self.next and not self.held:
            if size:
                self._take(data, size, ack, time)
            return
        if end <= self.next or not size:
            return
        self._hold(start, data, size, ack, time)
        self._drain()
        if len(self.held) > MAX_HELD or self.held_bytes > MAX_HELD_BYTES:
            self.skip_gap()

    def acknowledged(self, position: int, time: float) -> None:
        """Record that the peer acknowledged everything before `position`."""
        if self.ended is not None:
            position = min(position, self.ended)
        self.acked = max(self.acked, position)
        self.high = max(self.high, position)
        if position > self.next and self.gap_since is None:
            self.gap_since = time

    def catch_up(self, now: float) -> None:
        """Skip a gap once its grace period is over. Cheap; call it after each packet."""
        if self.gap_since is not None and self.acked <= self.next:
            self.gap_since = None
        elif self.gap_since is not None and now - self.gap_since > GRACE:
            self.skip_gap()

    def skip_gap(self) -> None:
        self.gap_since = None
        target = min(
            (position for position in (*self.held, self.acked) if position > self.next), default=None
        )
        if target is None:
            return
        self.reader.lost(target - self.next)
        self.next = target
        self._drain()

    def finish(self) -> None:
        """Flush the buffered segments, skipping all gaps."""
        before = -1
        while not self.whole and self.next != before:
            before = self.next
            self.skip_gap()

    def _take(self, data: bytes, size: int, ack: int, time: float) -> None:
        start = self.next
        self.next = start + size
        if data:
            self.reader.feed(data, start, ack, time)
        if len(data) < size:
            self.reader.lost(size - len(data))

    def _hold(self, start: int, data: bytes, size: int, ack: int, time: float) -> None:
        overlap = self.next - start
        if overlap > 0:
            start = self.next
            data = data[overlap:]
            size = size - overlap
        known = self.held.get(start)
        if known is not None and known[1] >= size:
            return
        if known is not None:
            self.held_bytes -= len(known[0])
        self.held_bytes += len(data)
        self.held[start] = (data, size, ack, time)

    def _drain(self) -> None:
        """Deliver buffered segments that are now in order; they may overlap."""
        while self.held:
            start = self.next if self.next in self.held else min(self.held)
            if start > self.next:
                return
            data, size, ack, time = self.held.pop(start)
            self.held_bytes -= len(data)
            overlap = self.next - start
            if size > overlap:
                self._take(data[overlap:], size - overlap, ack, time)
