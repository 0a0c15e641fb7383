"""Compares this nodegate with the one that the services run, and with the installation that it was copied from."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from nodegate import __version__
from nodegate.errors import read_origin
from nodegate.health.formats import parse_version


def is_older(version: str, than: str = __version__) -> bool:
    own, other = parse_version(version), parse_version(than)
    return own is not None and other is not None and own < other


def original_program() -> Path | None:
    """The path of the uv or pipx installation's `nodegate`, if the running one was copied from it; else None."""
    origin = read_origin()
    return origin[1] if origin else None


def upgrade_advice(command: str) -> str | None:
    """Advise the operator to run `command` with a newer nodegate that is installed here; None if there is none.

    This applies if the running nodegate is the copy made for the services, and the original was upgraded since. The
    original is not started automatically, because another user may be able to modify it."""
    if (program := original_program()) is None:
        return None
    folders = program.parents[1].glob("lib/python*/site-packages/nodegate-*.dist-info")
    versions = (re.sub(r"^nodegate-|\.dist-info$", "", folder.name) for folder in folders)
    newer = next((version for version in versions if is_older(__version__, version)), None)
    if newer is None:
        return None
    return (
        f"nodegate {newer} is installed, but this command is the services' copy, {__version__}. "
        f"To upgrade them, run: sudo {shlex.quote(str(program))} {command}"
    )
