"""Removes secrets from this process's command line, which every local user can read in the process list."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from pathlib import Path

_ARGUMENTS_START = 45
"""Index of `arg_start` in /proc/self/stat, counted from the field after the program name."""


def replace_arguments(given: Sequence[str], shown: Sequence[str], proc: Path = Path("/proc/self")) -> None:
    """Overwrite the last arguments of this process's command line, as other users see it in the process list.

    `given` are the original arguments. Each is replaced by its counterpart in `shown`, truncated to the same length.
    Does nothing on systems other than Linux."""
    try:
        line = (proc / "cmdline").read_bytes()
        start = int((proc / "stat").read_text().rpartition(")")[2].split()[_ARGUMENTS_START])
    except (OSError, ValueError, IndexError):
        return
    old = b"".join(word.encode(errors="surrogateescape") + b"\0" for word in given)
    if not start or not line.endswith(old):
        return
    new = b"".join(
        word.encode(errors="surrogateescape")[: len(before)].ljust(len(before)) + b"\0"
        for word, before in zip(shown, old.split(b"\0"), strict=False)
    )
    ctypes.memmove(start + len(line) - len(old), new, len(old))
