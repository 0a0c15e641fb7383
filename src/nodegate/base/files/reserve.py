"""Disk space and inodes that are set apart in a state directory, for use when its disk is full. All functions block.

Space is never freed for a write, because a node on the same disk would take it first. Instead, a spare file is
overwritten and renamed, and the file that it replaces becomes a spare. Databases have a reserve of their own
(`sqlite_journal`)."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import BinaryIO

FOLDER = ".reserve"
NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT})

MIN_FREE_BYTES = 2**20
MIN_FREE_INODES = 64
"""A disk counts as full with fewer free inodes than this, or fewer free bytes than `MIN_FREE_BYTES`."""

START_INODES = 32
"""The number of free inodes that the gateway needs to start, for its sockets, pipes, logs and SQLite WAL files."""
SPARE_INODES = 6 * START_INODES

_INODES = "inodes"
_MAX_DEPTH = 3
"""The maximum number of directory levels between a file and the state directory. The search for the folder of spare
files goes up this far."""


class Purpose(StrEnum):
    """The groups of preallocated spare files that allow writes on a full disk. They are separate, so that frequent
    rewrites for flapping nodes cannot use up the space for an operator's change, such as revoking a key."""

    SERVING = "serving"
    """Spare files for the configuration and data that HAProxy and the relay need."""
    CHANGES = "changes"
    """Spare files for saving an operator's changes."""


def shortage(directory: Path, more_bytes: int = 0) -> str | None:
    """What the disk of `directory` has run out of, or would after writing `more_bytes`: "space", "inodes" or None.
    Raises OSError."""
    disk = os.statvfs(directory)
    if disk.f_blocks and disk.f_bavail * disk.f_frsize < MIN_FREE_BYTES + more_bytes:
        return "space"
    if disk.f_files and disk.f_favail < MIN_FREE_INODES:  # some file systems have no limit, and report 0
        return "inodes"
    return None


def refill(state: Path, sizes: Mapping[Purpose, Mapping[str, int]]) -> None:
    """Preallocate files in the `state` directory for use when its disk is full, as far as there is room. Raises
    OSError.

    `sizes` has the minimum size in bytes of each spare file, by purpose and file name. Empty files are created too, to
    reserve inodes."""
    if shortage(state):
        return
    (state / FOLDER).mkdir(mode=0o700, exist_ok=True)
    for purpose, spares in sizes.items():
        pool = state / FOLDER / purpose
        pool.mkdir(mode=0o700, exist_ok=True)
        with directory_lock(pool):
            for name, size in spares.items():
                if _capacity(pool / name) < size and not shortage(state, size):
                    _allocate(pool / name, size)
    inodes = state / FOLDER / _INODES
    inodes.mkdir(mode=0o700, exist_ok=True)
    for name in set(map(str, range(SPARE_INODES))).difference(os.listdir(inodes)):
        if shortage(state):
            return
        (inodes / name).touch(mode=0o600)


def release_inodes(path: Path, count: int = START_INODES) -> None:
    """Delete empty placeholder files until the disk has `count` free inodes. This makes room for files that cannot be
    written into a preallocated spare file, such as sockets. `path` is any path in the state directory."""
    with suppress(OSError):
        if (folder := _folder_for(path)) is not None and (disk := os.statvfs(folder)).f_files:
            missing = max(0, count - disk.f_favail)
            for name in os.listdir(folder / _INODES)[:missing]:
                (folder / _INODES / name).unlink()


def replace_with_spare(path: Path, content: bytes, purpose: Purpose) -> bool:
    """Replace `path` atomically without allocating anything. Returns False if no spare file is large enough."""
    if (folder := _folder_for(path)) is None:
        return False
    pool = folder / purpose
    with suppress(OSError), directory_lock(pool):
        # Among spares of equal size, use the oldest: a reader may still have a recently replaced file open.
        spares = sorted((_capacity(each), each.stat().st_ctime_ns, each) for each in pool.iterdir())
        for capacity, _, spare in spares:
            if capacity >= max(1, len(content)):
                with spare.open("r+b") as file:
                    file.write(content)
                    file.truncate()
                    file.flush()
                    os.fsync(file.fileno())
                _exchange(spare, path)
                return True
    return False


def _exchange(spare: Path, path: Path) -> None:
    """Rename `spare` to `path`, and keep the replaced file as a spare if possible."""
    replaced = spare.with_name(".replaced")
    with suppress(OSError):
        if spare != replaced:
            replaced.unlink(missing_ok=True)
            os.link(path, replaced)
    spare.replace(path)
    with suppress(OSError):
        replaced.replace(spare)


def _capacity(spare: Path) -> int:
    """The number of bytes that are allocated to a spare file.

    Returns 0 if the file has a second hard link. A crash has then interrupted its swap with a real file, so its data is
    still in use."""
    try:
        status = spare.stat()
    except FileNotFoundError:
        return 0
    return status.st_blocks * 512 if status.st_nlink == 1 else 0


def _allocate(spare: Path, size: int) -> None:
    """Recreate a spare file with `size` bytes plus an eighth. The margin avoids a new allocation each time the file
    that it stands in for grows a little."""
    spare.unlink(missing_ok=True)
    with _created(spare) as file:
        os.posix_fallocate(file.fileno(), 0, size + size // 8)


def _created(path: Path) -> BinaryIO:
    return open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600))


def _folder_for(path: Path) -> Path | None:
    folders = (parent / FOLDER for parent in path.parents[:_MAX_DEPTH])
    return next(filter(Path.is_dir, folders), None)


@contextmanager
def directory_lock(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on `directory`, against other processes and threads. Raises OSError."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)
