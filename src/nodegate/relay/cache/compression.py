"""The format of a cached value. Its checksum also covers the key, to detect a value stored under the wrong key.

A short value is stored as a zero byte, a CRC-32 of key and value, and the value. Any other is a Zstandard frame of key
and value, with a checksum."""

from __future__ import annotations

import struct
import threading
from zlib import crc32

import zstandard
from msgspec import Struct

MAX_VALUE_BYTES = 16 * 2**20
"""The maximum uncompressed size of a cached value. A larger response is passed on without being stored."""

COMPRESSION_LEVEL = 1

MAX_SHORT_BYTES = 256
"""The size up to which a value is stored uncompressed. The saving would be small next to the entry's metadata."""

_PLAIN = 0
"""The first byte of a value that is stored uncompressed. No Zstandard frame starts with this byte."""

_PLAIN_HEADER = struct.Struct("<BI")


class _Codecs(threading.local):
    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL, write_checksum=True)
        self.decompressor = zstandard.ZstdDecompressor()


_codecs = _Codecs()


class Compressed(Struct, gc=False):
    """A cache entry whose value is still in its stored format."""

    key: str
    frame: bytes
    nodes: tuple[str, ...] = ()
    """The labels (`ID@DIGEST`) of the nodes that returned the value."""

    @property
    def size(self) -> int:
        """The bytes of memory that decompressing the value needs; 0 if the stored data is damaged."""
        if len(self.frame) < _PLAIN_HEADER.size:
            return 0
        if self.frame[0] == _PLAIN:
            return len(self.frame)
        try:
            size = zstandard.frame_content_size(self.frame)
        except zstandard.ZstdError:
            return 0
        return size if 0 < size <= MAX_VALUE_BYTES + len(self.key) else 0

    def decompress(self) -> bytes | memoryview | None:
        """Return the original value, or None if the stored data is damaged or belongs to another key."""
        frame = self.frame
        key = self.key.encode()
        if frame and frame[0] == _PLAIN:
            value = frame[_PLAIN_HEADER.size :]
            is_intact = frame.startswith(_PLAIN_HEADER.pack(_PLAIN, crc32(key + value)))
            return value if is_intact else None
        if not self.size:
            return None
        try:
            content = _codecs.decompressor.decompress(frame)
        except zstandard.ZstdError:
            return None
        if not content.startswith(key):
            return None
        return memoryview(content)[len(key) :]


def compress(key: str, value: bytes) -> bytes:
    content = key.encode() + value
    if len(value) <= MAX_SHORT_BYTES:
        return _PLAIN_HEADER.pack(_PLAIN, crc32(content)) + value
    return _codecs.compressor.compress(content)
