"""Sans-I/O parser for pcap and pcapng: takes chunks of any size and returns frames.

Formats: https://www.ietf.org/archive/id/draft-ietf-opsawg-pcap-06.html and
https://www.ietf.org/archive/id/draft-ietf-opsawg-pcapng-03.html.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

from nodegate.errors import Malformed

MAX_FRAME = 1 << 20
"""Bytes per frame. libpcap allows 262,144; a loopback frame with segmentation offload has 64 KB, or up to 512 KB
with BIG TCP. A larger size is corruption, and must not make the reader wait for gigabytes."""
MAX_BLOCK = MAX_FRAME + 65536
"""Bytes of one pcapng block: a frame and its options."""

MAGICS = {
    b"\xd4\xc3\xb2\xa1": ("<", 1e-6),
    b"\xa1\xb2\xc3\xd4": (">", 1e-6),
    b"\x4d\x3c\xb2\xa1": ("<", 1e-9),
    b"\xa1\xb2\x3c\x4d": (">", 1e-9),
}
SECTION = b"\x0a\x0d\x0d\x0a"
COMPRESSED = {b"\x1f\x8b": "zcat", b"\x28\xb5": "zstdcat", b"BZ": "bzcat", b"\xfd7": "xzcat"}
BYTE_ORDERS = {b"\x1a\x2b\x3c\x4d": ">", b"\x4d\x3c\x2b\x1a": "<"}
INTERFACE = 1
OLD_PACKET = 2
SIMPLE_PACKET = 3
PACKET = 6
IF_TSRESOL = 9
IF_TSOFFSET = 14
MAX_INTERFACES = 4096


Frame = tuple[float, int, bytes]
"""One captured frame: seconds since the epoch, the link type (of tcpdump.org's list), and its bytes."""


class CaptureReader:
    """Incremental capture reader. `damage` describes the first corruption, if any; nothing after it is read."""

    def __init__(self) -> None:
        self.damage: str | None = None
        self.read = 0
        self._rest = b""
        self._format: _Pcap | _Pcapng | None = None

    def feed(self, data: bytes) -> list[Frame]:
        """Return the newly completed frames. Raises Malformed if the data is not a capture."""
        if self.damage is not None:
            return []
        if self._rest:
            data = self._rest + data
        if self._format is None:
            if not any(magic.startswith(data[:4]) for magic in (*MAGICS, SECTION)):
                raise Malformed(_not_a_capture(data))
            if len(data) < 24:
                self._rest = data
                return []
            if data[:4] == SECTION:
                self._format = _Pcapng()
            else:
                self._format = _Pcap(*MAGICS[data[:4]])
        frames = []
        used = 0
        try:
            for frame, end in self._format.read(data):
                used = end
                if frame is not None:
                    frames.append(frame)
        except _DamageError as error:
            self.damage = f"damaged after byte {self.read + used:,}: {error}"
        self.read += used
        self._rest = data[used:]
        return frames

    def finish(self) -> None:
        """Signal end of input. Sets `damage` if the capture is truncated; raises Malformed if it has no header."""
        if self._format is None:
            if self._rest:
                raise Malformed(_not_a_capture(self._rest))
            raise Malformed("the capture is empty")
        if self.damage is None and self._rest:
            self.damage = f"ends in the middle of a packet, after byte {self.read:,}"


class _DamageError(Exception):
    """The capture is unreadable from this point on."""


def _not_a_capture(data: bytes) -> str:
    if tool := COMPRESSED.get(data[:2]):
        return f"this capture is compressed: unpack it on the way, `{tool} FILE | nodegate capture -`"
    return (
        f"this is not a capture: it starts with {data[:4].hex(' ')}, which is neither pcap nor pcapng "
        "(write one with `tcpdump -s 0 -w FILE`)"
    )


class _Pcap:
    def __init__(self, order: str, unit: float) -> None:
        self._order = order
        self._unit = unit
        self._link: int | None = None

    def read(self, data: bytes) -> Iterator[tuple[Frame | None, int]]:
        """Yield each complete frame with its end offset. Raises _DamageError."""
        position = 0
        if self._link is None:
            # Mask out the link type's upper bits. They say whether frames end with a checksum, which is ignored anyway.
            self._link = Struct(self._order + "I").unpack_from(data, 20)[0] & 0x0FFFFFFF
            position = 24
            yield None, position
        unpack = Struct(self._order + "IIII").unpack_from
        unit = self._unit
        link = self._link
        while position + 16 <= len(data):
            seconds, fraction, size, _ = unpack(data, position)
            if size > MAX_FRAME:
                raise _DamageError(f"a packet claims {size:,} bytes")
            start = position + 16
            position = position + 16 + size
            if position > len(data):
                return
            yield (seconds + fraction * unit, link, data[start:position]), position


_Interface = tuple[int, float, int, int]
"""Link type, timestamp resolution and offset in seconds, and snap length."""


class _Pcapng:
    """Parser for pcapng, a sequence of blocks in which each section has its own byte order and interfaces."""

    def __init__(self) -> None:
        self._order = "<"
        self._interfaces: list[_Interface] = []
        self._time = 0.0

    def read(self, data: bytes) -> Iterator[tuple[Frame | None, int]]:
        """Yield each complete block's frame (or None) with its end offset. Raises _DamageError."""
        position = 0
        while position + 12 <= len(data):
            if data[position : position + 4] == SECTION:
                order = BYTE_ORDERS.get(data[position + 8 : position + 12])
                if order is None:
                    raise _DamageError("a section without a byte order")
                self._order = order
                self._interfaces = []
            kind, size = Struct(self._order + "II").unpack_from(data, position)
            if size < 12 or size % 4 or size > MAX_BLOCK:
                raise _DamageError(f"a block claims {size:,} bytes")
            start = position + 8
            position = position + size
            if position > len(data):
                return
            yield self._block(kind, data[start : position - 4]), position

    def _block(self, kind: int, body: bytes) -> Frame | None:
        if kind in (PACKET, OLD_PACKET):
            return self._packet(kind, body)
        if kind == INTERFACE:
            self._interface(body)
        elif kind == SIMPLE_PACKET and len(body) >= 4 and self._interfaces:
            size = Struct(self._order + "I").unpack_from(body)[0]
            link, _, _, snap_length = self._interfaces[0]
            # A simple packet has no timestamp; reusing the last one preserves the order.
            return self._time, link, body[4 : 4 + min(size, snap_length or size)]
        return None

    def _packet(self, kind: int, body: bytes) -> Frame:
        if len(body) < 20:
            raise _DamageError("a packet block is too short")
        numbers = "IIIII" if kind == PACKET else "HHIIII"
        values = Struct(self._order + numbers).unpack_from(body)
        number = values[0]
        (high, low, size) = values[-4:-1]
        if number >= len(self._interfaces):
            raise _DamageError(f"a packet of interface {number}, which was not described")
        if size > len(body) - 20:
            raise _DamageError(f"a packet claims {size:,} bytes")
        link, unit, offset, _ = self._interfaces[number]
        self._time = (high << 32 | low) * unit + offset
        return self._time, link, body[20 : 20 + size]

    def _interface(self, body: bytes) -> None:
        if len(body) < 8 or len(self._interfaces) >= MAX_INTERFACES:
            raise _DamageError("an invalid interface description")
        link, _, snap_length = Struct(self._order + "HHI").unpack_from(body)
        unit = 1e-6
        offset = 0
        for code, value in self._options(body[8:]):
            if code == IF_TSRESOL and value:
                base = 2.0 if value[0] & 0x80 else 10.0
                power = value[0] & 0x7F
                unit = base**-power
            elif code == IF_TSOFFSET and len(value) == 8:
                offset = Struct(self._order + "q").unpack(value)[0]
        self._interfaces.append((link, unit, offset, snap_length))

    def _options(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        position = 0
        header = Struct(self._order + "HH")
        while position + 4 <= len(data):
            code, size = header.unpack_from(data, position)
            if code == 0:
                return
            yield code, data[position + 4 : position + 4 + size]
            position += 4 + (size + 3 & ~3)
