"""Atomic replacement of a system file, preserving mode and owner, with a backup next to it.

As a program (`python -m nodegate.openstack.writefile FILE DIGEST < TEXT`) this is the only step that runs
under `sudo`.
"""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

from nodegate.base import files
from nodegate.errors import Conflict, NodegateError, Refused

BACKUP_SUFFIX = ".nodegate-backup"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def replace(path: Path, text: str, *, expected: str) -> Path:
    """Write `text` to `path`, following symlinks, if its digest is still `expected`; return the backup's path. Raises
    Conflict if the file changed in the meantime, and Refused, leaving it unchanged, if it is not writable."""
    target = path.resolve()
    if digest(files.read(target)) != expected:
        raise Conflict(f"{path} was changed by somebody else meanwhile; run the command again")
    backup = target.with_name(target.name + BACKUP_SUFFIX)
    files.replace(target, text, backup=backup)
    return backup


def replace_as_root(path: Path, text: str, *, expected: str) -> None:
    """Run `replace` through sudo, which may prompt for a password. Also raises Refused if sudo is missing or fails."""
    sudo = shutil.which("sudo")
    if sudo is None:
        raise Refused(
            f"{path} may only be written by root, and there is no sudo; `--file -` prints the block"
        )
    step = [sys.executable, "-P", "-m", "nodegate.openstack.writefile", str(path), expected]
    done = subprocess.run([sudo, "--", *step], input=text.encode(), stderr=subprocess.PIPE, check=False)
    if done.returncode:
        message = done.stderr.decode(errors="replace").strip() or f"sudo exited with {done.returncode}"
        if done.returncode == Conflict.exit_code:
            raise Conflict(message)
        raise Refused(message)


def main(arguments: list[str]) -> int:
    """The privileged step: arguments are FILE and its expected digest; the new text comes on stdin."""
    path, expected = arguments
    text = sys.stdin.buffer.read().decode()
    try:
        replace(Path(path), text, expected=expected)
    except NodegateError as error:
        print(error, file=sys.stderr)
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
