"""Installs nodegate and third-party programs for tests."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path


def installed(program: str) -> str | None:
    """The path of a program that `scripts/setup` has put into the tests' environment, or that is in PATH."""
    return shutil.which(program, path=Path(sys.executable).parent) or shutil.which(program)
