"""The steps of an uninstallation, and the restoring of files."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from nodegate.errors import Unavailable


@dataclass(frozen=True, slots=True)
class Step:
    """One step of the plan, described by `text`. A step without an `action` only reports something that stays."""

    text: str
    action: Callable[[], object] | None = None


def listed(names: Iterable[object]) -> str:
    return ", ".join(map(str, names))


def delete(path: Path) -> None:
    """Delete a file, a link or a folder, if it exists. A mount point is only emptied. Raises Unavailable."""
    try:
        if path.is_symlink() or not path.is_dir():
            path.unlink(missing_ok=True)
        elif path.is_mount():
            for entry in path.iterdir():
                delete(entry)
        else:
            shutil.rmtree(path)
    except OSError as error:
        raise Unavailable(f"{path} cannot be deleted: {error.strerror}") from error


def delete_if_empty(folder: Path) -> None:
    if folder.is_dir() and not folder.is_symlink() and not folder.is_mount() and not any(folder.iterdir()):
        folder.rmdir()


def put_back(original: Path | None, path: Path) -> None:
    """Replace `path` with the copy of its `original`, or delete it if there was none. Raises Unavailable."""
    delete(path)
    if original is not None and os.path.lexists(original):
        shutil.move(original, path)
