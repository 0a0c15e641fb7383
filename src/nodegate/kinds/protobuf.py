"""Minimal Protocol Buffers wire format: fields by number, no schema. Unknown fields of newer messages are ignored."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nodegate.errors import Malformed
from nodegate.model import Question

GRPC_PREFIX_BYTES = 5
"""gRPC sends a compression flag and four bytes of length before each message."""

GRPC_HEADERS: Mapping[str, str] = {"content-type": "application/grpc", "te": "trailers"}
"""The headers that every gRPC request needs."""

_VARINT = 0
_FIXED64 = 1
_BYTES = 2
_FIXED32 = 5


def field(number: int, value: bytes) -> bytes:
    return varint(number << 3 | _BYTES) + varint(len(value)) + value


def number(number: int, value: int) -> bytes:
    return varint(number << 3 | _VARINT) + varint(value)


def fields(message: bytes) -> Mapping[int, int | bytes]:
    """The fields of a message by number; the last occurrence wins. Raises Malformed."""
    return {found: value for found, value, _ in _read(message)}


def repeated(message: bytes, number: int) -> tuple[int | bytes, ...]:
    """All values of one field, in order. Raises Malformed."""
    return tuple(value for found, value, _ in _read(message) if found == number)


def child(message: bytes, *path: int) -> bytes:
    """The message at a path of field numbers; empty if it is absent. Like protobuf's libraries, this merges the parts
    of a field that occurs several times. Raises Malformed."""
    for each in path:
        message = b"".join(children(message, each))
    return message


def children(message: bytes, number: int) -> list[bytes]:
    """The messages in a repeated field. Raises Malformed."""
    return [value for value in repeated(message, number) if isinstance(value, bytes)]


def wrapped(message: bytes, *path: int) -> bytes:
    """The bytes in field 1 of the wrapper message at `path`, such as a digest; empty if they are absent. Raises
    Malformed."""
    value = fields(child(message, *path)).get(1)
    return value if isinstance(value, bytes) else b""


def without(message: bytes, number: int) -> bytes:
    """The message without one field; all others stay as they are encoded. Raises Malformed."""
    kept = bytearray()
    start = 0
    for found, _, end in _read(message):
        if found != number:
            kept += message[start:end]
        start = end
    return bytes(kept)


def framed(message: bytes) -> bytes:
    """The message with gRPC's prefix, uncompressed."""
    return b"\0" + len(message).to_bytes(GRPC_PREFIX_BYTES - 1) + message


def _read(message: bytes) -> Iterator[tuple[int, int | bytes, int]]:
    """Yield each field's number, value and end offset."""
    offset = 0
    while offset < len(message):
        key, offset = _read_varint(message, offset)
        kind = key & 7
        if kind == _VARINT:
            value, offset = _read_varint(message, offset)
            yield key >> 3, value, offset
            continue
        if kind == _BYTES:
            length, offset = _read_varint(message, offset)
        elif kind in (_FIXED64, _FIXED32):
            length = 8 if kind == _FIXED64 else 4
        else:
            raise Malformed(f"the message has a field of the unknown kind {kind}")
        if offset + length > len(message):
            raise Malformed("the message ends in the middle of a field")
        yield key >> 3, message[offset : offset + length], offset + length
        offset += length


def varint(number: int) -> bytes:
    """Encode a varint: seven bits per byte, least significant first."""
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*encoded, number))


def _read_varint(message: bytes, offset: int) -> tuple[int, int]:
    """Decode a varint; return it and the next offset."""
    number = 0
    for shift, byte in zip(range(0, 70, 7), message[offset : offset + 10], strict=False):
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number & 0xFFFF_FFFF_FFFF_FFFF, offset + shift // 7 + 1
    raise Malformed("the message ends in the middle of a number")


def grpc_request(path: str, message: bytes) -> Question:
    return Question(path=path, headers=GRPC_HEADERS, body=framed(message), http2=True)
