"""Backups of the files that host tools replace, stored beside them under names that systemd and nodegate ignore."""

from __future__ import annotations

import glob
import os
import shutil
from itertools import count
from pathlib import Path

from nodegate.errors import Unavailable


def keep_copy(path: Path) -> Path:
    """Copy a file with its owner and permissions, or a link as a link. Returns the copy. Raises Unavailable."""
    copy = _free_name(path)
    try:
        if path.is_symlink():
            copy.symlink_to(path.readlink())
            return copy
        content = path.read_bytes()
        original = path.stat()
        with os.fdopen(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
            # Only root can copy the owner and group; for other users, the copy stays private.
            if os.geteuid() == 0:
                os.fchown(file.fileno(), original.st_uid, original.st_gid)
                shutil.copystat(path, copy)
    except OSError as error:
        raise Unavailable(f"{path} cannot be copied to {copy}: {error.strerror}") from error
    return copy


def move_aside(path: Path) -> Path:
    """Rename a file, link or directory. Returns its new path. Raises Unavailable."""
    try:
        return path.rename(_free_name(path))
    except OSError as error:
        raise Unavailable(f"{path} cannot be renamed: {error.strerror}") from error


def copies_of(path: Path) -> list[Path]:
    """The backups of `path`, oldest first."""
    prefix = f"{path.name}.kept-"
    numbers = (each.name.removeprefix(prefix) for each in path.parent.glob(f"{glob.escape(prefix)}*"))
    return [path.with_name(prefix + number) for number in sorted(filter(str.isdecimal, numbers), key=int)]


def _free_name(path: Path) -> Path:
    names = (path.with_name(f"{path.name}.kept-{number}") for number in count(1))
    return next(name for name in names if not os.path.lexists(name))
