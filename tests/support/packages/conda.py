"""Programs that Debian does not have, from conda-forge. They are kept for all checkouts in ~/.cache/nodegate-tests."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from support.hosts.hostimage import CACHE
from support.shared import locked


def conda_program(program: str, environment: str, *packages: str) -> Path:
    """The path of `program`, installed with `packages` on first use. Skips the test where that is not possible."""
    prefix = CACHE / environment
    binary = prefix / "bin" / program
    with locked(CACHE / f"{environment}.lock"):
        if not binary.exists():
            create = [
                "micromamba",
                "create",
                "--yes",
                "--quiet",
                "--channel",
                "conda-forge",
                "--prefix",
                str(prefix),
            ]
            try:
                subprocess.run([*create, *packages], check=True, capture_output=True, timeout=900)
            except (OSError, subprocess.SubprocessError) as error:
                pytest.skip(f"{program} cannot be installed with micromamba: {error}")
    return binary


def actionlint() -> Path:
    """The path of `actionlint`, with `shellcheck` beside it."""
    return conda_program("actionlint", "actionlint-1.7", "actionlint=1.7", "shellcheck=0.11")
