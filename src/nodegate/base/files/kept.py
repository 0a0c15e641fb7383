"""Self-healing private files: this process remembers their content, and restores them if they are damaged or deleted.

Use it for files that are derived from other data, or that only persist what is in memory. All functions block."""

from __future__ import annotations

import threading
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, TypeVar

from nodegate.base.files.private import Fingerprint, fingerprint, read_private, write_private
from nodegate.base.files.reserve import Purpose
from nodegate.errors import Unavailable

T = TypeVar("T")


class _Kept(NamedTuple):
    compressed: bytes
    fingerprint: Fingerprint | None
    reserve: Purpose | None


_files: dict[Path, _Kept] = {}
"""The remembered content of each file. It is global, because the files outlive the components that a reload
replaces."""
_lock = threading.Lock()


def keep(path: Path, text: str | bytes, *, reserve: Purpose | None = None) -> bool:
    """Write `text` to a private file, and remember it so that `restore` can repair the file. Returns False if the file
    had this content already.

    On a full disk, a spare file of the `reserve` group is used. Raises Unavailable or DiskFull if the write fails."""
    content = text.encode() if isinstance(text, str) else text
    with _lock:
        is_written = _write_unless_equal(path, content, reserve)
        known = _files.get(path)
        if is_written or known is None or known.fingerprint != fingerprint(path):
            _files[path] = _Kept(zlib.compress(content, 1), fingerprint(path), reserve)
    return is_written


def load(path: Path, parse: Callable[[str], T]) -> T | None:
    """Read a private file, and remember its content if `parse` accepts it. Returns None if there is no such file.
    Raises Unavailable, and what `parse` raises."""
    if (text := read_private(path)) is None:
        return None
    parsed = parse(text)
    with suppress(Unavailable):  # a full disk must not make a valid file look damaged
        keep(path, text)
    return parsed


def release(path: Path) -> None:
    """Forget the content of `path`, so that `restore` ignores it. Call this before deleting or renaming the file."""
    with _lock:
        _files.pop(path, None)


def restore(directory: Path) -> dict[Path, Unavailable | None]:
    """Restore the remembered content of the files below `directory` that were changed or deleted. Returns each such
    file's path, mapped to None if it was repaired, or to the error that prevented this."""
    altered: dict[Path, Unavailable | None] = {}
    with _lock:
        for path, kept in _files.items():
            if kept.fingerprint == fingerprint(path) or not path.is_relative_to(directory):
                continue
            try:
                if _write_unless_equal(path, zlib.decompress(kept.compressed), kept.reserve):
                    altered[path] = None
                _files[path] = kept._replace(fingerprint=fingerprint(path))
            except Unavailable as error:
                altered[path] = error
    return altered


def _write_unless_equal(path: Path, content: bytes, reserve: Purpose | None) -> bool:
    try:
        is_equal = path.stat().st_size == len(content) and path.read_bytes() == content
    except OSError:
        is_equal = False
    if not is_equal:
        write_private(path, content, reserve=reserve)
    return not is_equal
