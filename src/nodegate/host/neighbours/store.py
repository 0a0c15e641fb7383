"""Atomic replacement of a node's file, preserving mode and owner and keeping a backup beside it."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from glob import escape
from pathlib import Path

from nodegate.base import files
from nodegate.errors import Conflict, Refused

BACKUPS = 10
"""Backups kept per file; older ones are deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pending:
    """A prepared change: the file's contents `before` and `after` it."""

    path: Path
    before: str
    after: str


def prepare(path: Path, edit: Callable[[str], str]) -> Pending:
    """Compute a change without writing it; `~` is expanded. Raises what `files.read` and `edit` raise, and
    Refused if this user cannot replace the file, so that the caller knows before changing anything else."""
    path = Path(os.path.expanduser(path))
    before = files.read(path)
    after = edit(before)
    folder = path.resolve().parent
    if after != before and not os.access(folder, os.W_OK):
        raise Refused(f"{path} may not be replaced by this user (its folder is not writable); try with sudo")
    return Pending(path=path, before=before, after=after)


def commit(pending: Pending, now: datetime | None = None) -> Path | None:
    """Write the change and return the backup's path, or None if nothing changed.

    Symlinks are followed. Raises Conflict if the file changed in the meantime, and Refused or Unavailable if it
    cannot be written; the file is then untouched.
    """
    if pending.after == pending.before:
        return None
    target = pending.path.resolve()
    if files.read(target) != pending.before:
        raise Conflict(f"{pending.path} was changed by somebody else meanwhile; run the command again")
    stamp = (now or datetime.now(UTC)).strftime("%Y%m%dT%H%M%S%fZ")
    backup = target.with_name(f"{target.name}.nodegate-{stamp}.bak")
    files.replace(target, pending.after, backup=backup)
    for old in sorted(target.parent.glob(f"{escape(target.name)}.nodegate-*.bak"))[:-BACKUPS]:
        old.unlink(missing_ok=True)
    return backup
