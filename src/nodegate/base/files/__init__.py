"""Access to local files. This module edits files that nodegate does not own. Its edits are atomic, and keep the file's
encoding, mode and owner.

The submodule `text` reads operators' text files, `private` handles nodegate's own files, and `sqlite` its databases."""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from pathlib import Path

from nodegate.base.files.text import STANDARD_INPUT, UnusableFile, decoded, is_missing, read_bytes
from nodegate.errors import NotFound, Refused, Unavailable

_DENIED = {errno.EACCES, errno.EPERM, errno.EROFS}


def read(path: Path) -> str:
    """Read a file for editing: line endings become line feeds, and `replace` or `rewrite` restores all other bytes.

    Raises NotFound, Refused, Unavailable, or BadDocument if it is not text.
    """
    if path == STANDARD_INPUT:
        raise Refused("standard input cannot be edited; name a file")
    try:
        return decoded(read_bytes(path), any_bytes=True)[0]
    except UnusableFile as error:
        match error.__cause__:
            case FileNotFoundError():
                raise NotFound(f"{path}: no such file") from error
            case PermissionError():
                raise Refused(f"{path} may not be read by this user; try with sudo") from error
            case OSError():
                raise Unavailable(f"{path} {error}") from error
        raise error.of(path) from error


def replace(target: Path, text: str, *, backup: Path) -> None:
    """Replace `target` (not a symlink) with `text` in the file's existing format; save the old content to `backup`.

    Raises Refused without permission, BadDocument if the format cannot hold `text`, and Unavailable for other
    failures; the file is then unchanged.
    """
    try:
        before = target.read_bytes()
        after = _encoded_like(target, before, text)
        _write_atomically(backup, before, like=target)
        _overwrite(target, after)
    except OSError as error:
        kind = Refused if error.errno in _DENIED else Unavailable
        raise kind(f"{target} cannot be written: {error.strerror}; it is as before") from error


def rewrite(path: Path, text: str) -> None:
    """Like `write`, for an edit: if the file exists, it keeps its encoding, byte-order mark and line endings. Raises
    BadDocument if these cannot hold `text`."""
    try:
        before = b"" if is_missing(path.expanduser()) else read_bytes(path)
    except UnusableFile as error:
        raise Unavailable(f"{path} {error}") from error
    write(path, _encoded_like(path, before, text))


def _encoded_like(path: Path, before: bytes, text: str) -> bytes:
    try:
        return decoded(before, any_bytes=True)[1].encoded(text)
    except UnusableFile as error:
        raise error.of(path) from error


def write(path: Path, text: str | bytes) -> None:
    """Atomically write an operator's file, keeping mode and owner. Expands `~`, follows symlinks. Raises
    Unavailable."""
    target = Path(os.path.expanduser(path)).resolve()
    content = text.encode() if isinstance(text, str) else text
    try:
        if target.is_file() and os.access(target.parent, os.W_OK):
            _overwrite(target, content)
        else:
            target.write_bytes(content)
    except OSError as error:
        raise Unavailable(f"{path} cannot be written: {error.strerror}") from error


def _overwrite(target: Path, content: bytes) -> None:
    try:
        _write_atomically(target, content, like=target)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        # A container's hosts file is a bind mount, which cannot be renamed over.
        with target.open("r+b") as file:
            file.write(content)
            file.truncate()
            file.flush()
            os.fsync(file.fileno())


def _write_atomically(target: Path, content: bytes, *, like: Path) -> None:
    """Write a temporary file and rename it over `target`, with the owner, mode, ACLs and labels of `like`."""
    known = like.stat()
    handle, name = tempfile.mkstemp(prefix=f".{target.name}.", dir=target.parent)
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(content)
            if (known.st_uid, known.st_gid) != (os.geteuid(), os.getegid()):
                os.fchown(file.fileno(), known.st_uid, known.st_gid)
            shutil.copystat(like, name)
            os.utime(name)  # copystat also copied the old modification time
            file.flush()
            os.fsync(file.fileno())
        os.replace(name, target)
    except OSError:
        Path(name).unlink(missing_ok=True)
        raise
    folder = os.open(target.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
