"""Compares this nodegate with the one that the services run, and with the installation that it was copied from."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from nodegate import __version__
from nodegate.common.errors import read_origin
from nodegate.core.health.formats import parse_version


def is_older(version: str, than: str = __version__) -> bool:
    own, other = parse_version(version), parse_version(than)
    return own is not None and other is not None and own < other


def original_program() -> Path | None:
    """The program of uv or pipx from which `install` has copied this nodegate; None if this is no copy."""
    origin = read_origin()
    return origin[1] if origin else None


def upgrade_advice(command: str) -> str | None:
    """Say how to run `command` with the newer nodegate, if this one is the services' copy of an upgraded installation.

    That program is not run from here, because another user may be able to change it."""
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
