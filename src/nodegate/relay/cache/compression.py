"""The format of a stored value."""

from __future__ import annotations

import threading
from typing import NamedTuple

import zstandard

MAX_VALUE_BYTES = 16 * 2**20
"""Before compression. A larger response is passed on without being stored."""

COMPRESSION_LEVEL = 1


class _Codecs(threading.local):
    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL, write_checksum=True)
        self.decompressor = zstandard.ZstdDecompressor()


_codecs = _Codecs()


class Compressed(NamedTuple):
    """A value as stored: a Zstandard frame with a checksum. The frame starts with the `key`, to detect mix-ups.
    `nodes` are the labels of the nodes that returned it."""

    key: str
    frame: bytes
    nodes: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        """The bytes that `decompress` needs; 0 if the frame is damaged."""
        try:
            size = zstandard.frame_content_size(self.frame)
        except zstandard.ZstdError:
            return 0
        if 0 < size <= MAX_VALUE_BYTES + len(self.key):
            return size
        return 0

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
    return _codecs.compressor.compress(key.encode() + value)
