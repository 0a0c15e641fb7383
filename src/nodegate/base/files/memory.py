"""Anonymous in-memory files (memfd).

They are created through the C library, because Pythons that were built against an old one, such as conda-forge's and
many that uv downloads, lack `os.memfd_create` and its constants.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager

_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_F_ADD_SEALS = 1033
_F_SEAL_GROW = 4


@contextmanager
def memory_file(data: bytes = b"", *, max_bytes: int | None = None) -> Iterator[int]:
    """The descriptor of a file that contains `data`, positioned at its start. Writes beyond `max_bytes` fail."""
    handle = ctypes.CDLL(None, use_errno=True).memfd_create(b"nodegate", _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if handle < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    try:
        os.pwrite(handle, data, 0)
        if max_bytes is not None:
            os.ftruncate(handle, max_bytes)
            fcntl.fcntl(handle, _F_ADD_SEALS, _F_SEAL_GROW)
        yield handle
    finally:
        os.close(handle)
