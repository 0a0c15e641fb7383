"""Installs nodegate and third-party programs for tests."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest


def installed(program: str) -> str | None:
    """The path of a program that `scripts/setup` has put into the tests' environment, or that is in PATH."""
    return shutil.which(program, path=Path(sys.executable).parent) or shutil.which(program)


def needs_program(program: str) -> Callable[[Callable[..., object]], Callable[..., object]]:
    """Marks a unit test that runs a system program. `make test` installs none, so the test is in the extended suite."""
    skip = pytest.mark.skipif(shutil.which(program) is None, reason=f"needs {program}: run `make setup`")
    return lambda test: pytest.mark.extended(skip(test))
