"""The format of a stored value."""

from __future__ import annotations

import threading

import zstandard
from msgspec import Struct

MAX_VALUE_BYTES = 16 * 2**20
"""Before compression. A larger response is passed on without being stored."""

COMPRESSION_LEVEL = 1

MAX_SHORT_BYTES = 256
SHORT_LEVEL = -1
"""For short values. This level builds no Huffman table, which would take most of the time and save a few bytes."""


class _Codecs(threading.local):
    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL, write_checksum=True)
        self.short_compressor = zstandard.ZstdCompressor(SHORT_LEVEL, write_checksum=True)
        self.decompressor = zstandard.ZstdDecompressor()


_codecs = _Codecs()


class Compressed(Struct, gc=False):
    """A value as stored: a Zstandard frame with a checksum. The frame starts with the `key`, to detect mix-ups.
    `nodes` are the labels of the nodes that returned it. `size` becomes the bytes that `decompress` needs; 0 if the frame
    is damaged."""

    key: str
    frame: bytes
    nodes: tuple[str, ...] = ()
    size: int = 0

    def __post_init__(self) -> None:
        try:
            size = zstandard.frame_content_size(self.frame)
        except zstandard.ZstdError:
            return
        if 0 < size <= MAX_VALUE_BYTES + len(self.key):
            self.size = size

    def decompress(self) -> memoryview | None:
        """None if the frame is damaged."""
        if not self.size:
            return None
        try:
            content = _codecs.decompressor.decompress(self.frame)
        except zstandard.ZstdError:
            return None
        if not content.startswith(self.key.encode()):
            return None
        return memoryview(content)[len(self.key) :]


def compress(key: str, value: bytes) -> bytes:
    compressor = _codecs.short_compressor if len(value) <= MAX_SHORT_BYTES else _codecs.compressor
    return compressor.compress(key.encode() + value)
