"""nodegate's private files: mode 0600 and replaced atomically. Includes token files. All functions block."""

from __future__ import annotations

import os
import pwd
import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from nodegate.base.files.reserve import NO_SPACE, Purpose, directory_lock, replace_with_spare
from nodegate.errors import Unavailable

DAMAGED = ".damaged-"
"""The infix in the name of a corrupt file that was set aside: `NAME.damaged-NUMBER`."""
MAX_DAMAGED_COPIES = 3

DRAFT_LIFETIME = 3600.0
"""Seconds after which a temporary file of `write_private` counts as abandoned."""
_DRAFT = re.compile(r"\..+\.[0-9]+-[0-9]+")

Fingerprint = tuple[int, int, int, int]


class DiskFull(Unavailable):
    """A file cannot be written for lack of space or inodes."""


def read_private(path: Path, *, errors: str = "strict") -> str | None:
    """Read `path`; None if it does not exist. `errors` is as in `bytes.decode`. Raises Unavailable."""
    try:
        return path.read_text(encoding="utf-8", errors=errors)
    except FileNotFoundError:
        return None
    except UnicodeDecodeError as error:
        raise Unavailable(f"{path} cannot be read: {error}") from error
    except OSError as error:
        raise Unavailable(f"{path} cannot be read: {error.strerror}") from error


def write_private(
    path: Path, text: str | bytes, *, owner: tuple[int, int] | None = None, reserve: Purpose | None = None
) -> None:
    """Replace `path` atomically, optionally owned by (uid, gid). On a full disk, a spare file from the pool `reserve`
    is used. Raises Unavailable or DiskFull on failure; the old file stays."""
    content = text.encode() if isinstance(text, str) else text
    # The temporary file's name has the process and thread ids, so that concurrent writers do not share it.
    draft = path.with_name(f".{path.name}.{os.getpid()}-{threading.get_ident()}")
    try:
        handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with os.fdopen(handle, "wb") as file:
            file.write(content)
            if owner is not None:
                os.fchown(handle, *owner)
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
    except OSError as error:
        with suppress(OSError):
            draft.unlink()
        message = f"{path} cannot be written: {error.strerror}"
        if error.errno not in NO_SPACE:
            raise Unavailable(message) from error
        if reserve is None or not replace_with_spare(path, content, reserve):
            raise DiskFull(message) from error


def delete_drafts(directory: Path, now: float) -> None:
    """Delete the temporary files that `write_private` has left behind in processes that were killed. Raises OSError."""
    for path in directory.glob(".*"):
        with suppress(FileNotFoundError):
            if _DRAFT.fullmatch(path.name) and now - path.stat().st_mtime > DRAFT_LIFETIME:
                path.unlink()


def fingerprint(path: Path) -> Fingerprint | None:
    """A value that changes when the file is written or replaced; None if it is missing. The file is not opened, because
    closing it would drop the locks that SQLite holds on it in this process. Raises OSError."""
    try:
        found = path.stat()
    except FileNotFoundError:
        return None
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Lock `directory` against other processes and threads, for a read-modify-write of one of its files. A lock on the
    file itself would not work, because each write replaces the file. Raises Unavailable."""
    with ExitStack() as stack:
        try:
            stack.enter_context(directory_lock(directory))
        except OSError as error:
            raise Unavailable(f"{directory} cannot be locked: {error.strerror}") from error
        yield


def owner_for(path: Path) -> tuple[int, int] | None:
    """The directory's owner when running as root, so that files written with sudo belong to the service; else None."""
    folder = path.parent.stat()
    if os.geteuid() == 0:
        return (folder.st_uid, folder.st_gid)
    return None


def set_aside(path: Path) -> Path:
    """Rename a corrupt file to `NAME.damaged-NUMBER` so that it is not overwritten, and return its new path. Raises
    OSError.

    Once all numbers are taken, the newest copy is overwritten. The oldest copies stay, because they have the most
    data."""
    names = [path.with_name(f"{path.name}{DAMAGED}{number + 1}") for number in range(MAX_DAMAGED_COPIES)]
    return path.replace(next((name for name in names if not name.exists()), names[-1]))


def owner_name(path: Path) -> str:
    """The owner of `path`, or of its nearest accessible ancestor if it is missing or inaccessible."""
    for candidate in (path.absolute(), *path.absolute().parents):
        try:
            user = candidate.stat().st_uid
        except OSError:
            continue
        try:
            return pwd.getpwuid(user).pw_name
        except KeyError:
            return f"number {user}"
    return "nobody"


class TokenFile:
    """A token file, created if missing or damaged, and reloaded as soon as it changes. If a new token cannot be
    written, only this process knows it. Raises Unavailable if the file is unreadable."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._seen: object = None
        self._token = read_token(path)
        if not self._token:
            with suppress(OSError):
                set_aside(path)
            self._token = secrets.token_urlsafe(32)
            with suppress(Unavailable):
                write_private(path, self._token + "\n", owner=owner_for(path), reserve=Purpose.CHANGES)

    def fault(self) -> str | None:
        """A warning for the operator if the token file is damaged, so that CLI commands cannot read the token;
        otherwise None."""
        with suppress(Unavailable):
            if read_token(self.path) or not self.path.exists():
                return None
        return f"{self.path} is damaged, and its last token stays valid; `nodegate token --help` shows how to renew it"

    @property
    def token(self) -> str:
        """The active token: the last one that could be read."""
        try:
            stat = self.path.stat()
            seen = (stat.st_mtime_ns, stat.st_ino, stat.st_size)
            if seen != self._seen:
                self._token = read_token(self.path) or self._token
                self._seen = seen
        except (OSError, Unavailable):
            pass  # the last token stays valid; only writing a new one revokes it
        return self._token


def read_token(path: Path) -> str:
    """Read the token in a file. Returns "" if there is none, or if the file has NUL bytes, as after a crash. Raises
    Unavailable if it cannot be read."""
    token = (read_private(path) or "").strip()
    return "" if "\0" in token else token


def renew_token(path: Path) -> str:
    """Write a new token. Raises Unavailable on failure; the old one stays."""
    token = secrets.token_urlsafe(32)
    write_private(path, token + "\n", owner=owner_for(path), reserve=Purpose.CHANGES)
    return token
