"""nodegate's private files: mode 0600 and replaced atomically. Includes token files. All functions block."""

from __future__ import annotations

import fcntl
import os
import pwd
import secrets
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from nodegate.common.errors import Unavailable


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


def write_private(path: Path, text: str | bytes, *, owner: tuple[int, int] | None = None) -> None:
    """Replace `path` atomically, optionally owned by (uid, gid). Raises Unavailable on failure; the old file stays."""
    draft = path.with_name(f".{path.name}.{os.getpid()}-{threading.get_ident()}")  # two may write at once
    try:
        handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with os.fdopen(handle, "wb") as file:
            file.write(text.encode() if isinstance(text, str) else text)
            if owner is not None:
                os.fchown(handle, *owner)
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
    except OSError as error:
        with suppress(OSError):
            draft.unlink()
        raise Unavailable(f"{path} cannot be written: {error.strerror}") from error


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Serialise a read-modify-write of a file in `directory` with other processes and threads. The directory is locked
    because its files are replaced. Raises Unavailable."""
    with ExitStack() as stack:
        try:
            handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            stack.callback(os.close, handle)
            fcntl.flock(handle, fcntl.LOCK_EX)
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
    """Rename a corrupt file so that it is not overwritten, and return its new path. Raises OSError."""
    number = 1
    while (aside := path.with_name(f"{path.name}.damaged-{number}")).exists():
        number += 1
    return path.replace(aside)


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
    """A token file, created if missing and reloaded as soon as it changes. If it cannot be written, the token is
    known to nobody else. Raises Unavailable if the file is unreadable."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seen: object = None
        self._token = read_token(path)
        if not self._token:
            self._token = secrets.token_urlsafe(32)
            with suppress(Unavailable):
                write_private(path, self._token + "\n", owner=owner_for(path))

    @property
    def token(self) -> str:
        """The active token: the last one that could be read."""
        try:
            stat = self._path.stat()
            seen = (stat.st_mtime_ns, stat.st_ino, stat.st_size)
            if seen != self._seen:
                self._token = read_token(self._path) or self._token
                self._seen = seen
        except (OSError, Unavailable):
            pass  # to revoke a token, write a new one
        return self._token


def read_token(path: Path) -> str:
    """The token in the file, "" if there is none. Raises Unavailable when it cannot be read."""
    return (read_private(path) or "").strip()


def renew_token(path: Path) -> str:
    """Write a new token. Raises Unavailable on failure; the old one stays."""
    token = secrets.token_urlsafe(32)
    write_private(path, token + "\n", owner=owner_for(path))
    return token
