"""Frame decoding down to TCP segments: link layers, VLAN tags, IPv4, and IPv6 with extension headers. Pure.

Link types: https://www.tcpdump.org/linktypes.html.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import ip_address
from struct import Struct

ETHERNET = 1
FIN = 0x01
SYN = 0x02
RST = 0x04
ACK = 0x10
IPV4 = 0x0800
IPV6 = 0x86DD
TAGS = frozenset({0x8100, 0x88A8, 0x9100})
MAX_TAGS = 4
TCP = 6
FRAGMENT = 44
AUTHENTICATION = 51
EXTENSIONS = frozenset({0, 43, FRAGMENT, AUTHENTICATION, 60, 135, 139, 140})
MAX_EXTENSIONS = 8
BSD_IPV6 = frozenset({10, 24, 28, 30})
"""AF_INET6 on Linux, NetBSD, FreeBSD and macOS; a loopback capture uses the capturing machine's value."""

_HEAD = Struct("!HHIIBB").unpack_from
_SHORT = Struct("!H").unpack_from
_V4 = Struct("!BxH2xHxB2x4s4s").unpack_from


Segment = tuple[bytes, int, bytes, int, int, int, int, int, bytes]
"""One TCP segment: source address, source port, target address, target port, sequence number, acknowledgement
number, flags, size, data. Addresses are 4 or 16 bytes. `size` is the payload's length on the wire; `data` is shorter
if the capture truncated it. A plain tuple, because there are hundreds of thousands per second."""


class Fragmented(Exception):
    """An IP fragment; fragments are counted but not reassembled."""


def segment_of(link: int, data: bytes) -> Segment | None:
    """Decode a frame of the link type `link` into a TCP segment; None if it is not TCP or is too short.

    Raises Fragmented for an IP fragment, and KeyError for an unknown link type."""
    position = LINKS[link](data)
    if position is None or position >= len(data):
        return None
    version = data[position] >> 4
    if version == 4:
        return _ipv4(data, position)
    if version == 6:
        return _ipv6(data, position)
    return None


def _ipv4(data: bytes, position: int) -> Segment | None:
    captured = len(data)
    if captured < position + 40:
        return None
    first, total, offset, protocol, source, target = _V4(data, position)
    if protocol != TCP:
        return None
    if offset & 0x3FFF:
        raise Fragmented
    # With TCP segmentation offload, the total length is 0 if the real one does not fit the field.
    end = position + total if total else captured
    return _tcp(data, position + (first & 0x0F) * 4, end, source, target)


def _ipv6(data: bytes, position: int) -> Segment | None:
    captured = len(data)
    if captured < position + 60:
        return None
    size = _SHORT(data, position + 4)[0]
    next_header = data[position + 6]
    end = position + 40 + size if size else captured
    source = data[position + 8 : position + 24]
    target = data[position + 24 : position + 40]
    position += 40
    for _ in range(MAX_EXTENSIONS):
        if next_header == TCP:
            return _tcp(data, position, end, source, target)
        if next_header not in EXTENSIONS or position + 8 > captured:
            return None
        if next_header == FRAGMENT:
            if _SHORT(data, position + 2)[0] & 0xFFF9:
                raise Fragmented
            length = 8
        elif next_header == AUTHENTICATION:
            length = (data[position + 1] + 2) * 4
        else:
            length = (data[position + 1] + 1) * 8
        next_header = data[position]
        position += length
    return None


def _tcp(data: bytes, position: int, end: int, source: bytes, target: bytes) -> Segment | None:
    if position + 20 > len(data):
        return None
    sport, dport, seq, ack, offset, flags = _HEAD(data, position)
    start = position + (offset >> 4) * 4
    if offset < 0x50 or start > end:
        return None
    return source, sport, target, dport, seq, ack, flags, end - start, data[start:end]


def _tagged(position: int, data: bytes) -> int | None:
    """The offset of the IP header, after the EtherType at `position` and any VLAN tags."""
    for _ in range(MAX_TAGS):
        if len(data) < position + 4:
            return None
        (kind,) = _SHORT(data, position)
        if kind in (IPV4, IPV6):
            return position + 2
        if kind not in TAGS:
            return None
        position += 4
    return None


def _cooked2(data: bytes) -> int | None:
    if len(data) < 20:
        return None
    (kind,) = _SHORT(data, 0)
    if kind in TAGS:
        # A VLAN-tagged frame has its real EtherType at offset 22, after the 20-byte header and the 2-byte tag.
        return _tagged(22, data)
    return 20 if kind in {IPV4, IPV6} else None


def _null(data: bytes) -> int | None:
    if len(data) < 5:
        return None
    family = {data[0], data[3]} - {0}
    if family == {2} or (len(family) == 1 and family <= BSD_IPV6):
        return 4
    return None


LINKS: Mapping[int, Callable[[bytes], int | None]] = {
    0: _null,  # BSD loopback, in the byte order of the machine
    ETHERNET: partial(_tagged, 12),
    **dict.fromkeys((12, 14, 101, 228, 229), lambda data: 0),  # raw IP
    108: _null,  # OpenBSD loopback, in network order
    113: partial(_tagged, 14),  # Linux `-i any`
    276: _cooked2,
}
"""By link type, a function that returns the IP header's offset in a frame, or None."""

KNOWN_LINKS = "Ethernet, Linux cooked (v1, v2), raw IP, BSD loopback"


def format_address(address: bytes) -> str:
    """Format a packed address; IPv4-mapped addresses are shown as IPv4."""
    found = ip_address(address)
    mapped = getattr(found, "ipv4_mapped", None)
    return str(mapped or found)
