"""Builds the native guard with the Zig compiler from the build requirements, so no machine needs its own.

Hatchling runs it for every server architecture, so that one wheel fits all. An editable install, or `python
scripts/build_guard.py` after editing the sources, builds for this machine only. The libraries stay beside the sources,
because pipx installs a checkout twice, first only to learn its name.
"""

from __future__ import annotations

import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCES = "src/nodegate/haproxy/guard"
MACHINES = ("x86_64", "aarch64")
GLIBC = "2.28"
"""The oldest supported glibc: Debian 10's."""


class NativeGuard(BuildHookInterface[Any]):
    """Adds the libraries to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build before the files are collected. An editable install finds the library among the sources."""
        root = Path(self.root)
        self._temporary = tempfile.TemporaryDirectory()  # for read-only checkouts
        folder = root / SOURCES if os.access(root / SOURCES, os.W_OK) else Path(self._temporary.name)
        if version == "editable":
            _ensure_built(root, platform.machine(), folder)
            return
        for machine in sorted({platform.machine(), *MACHINES}):
            library = _ensure_built(root, machine, folder)
            build_data["force_include"][str(library)] = f"{SOURCES.removeprefix('src/')}/{library.name}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Clean up."""
        self._temporary.cleanup()


def _ensure_built(root: Path, machine: str, folder: Path) -> Path:
    """The library for `machine`, rebuilt in `folder` unless it is newer than its sources and this file."""
    library = root / SOURCES / f"libguard-{machine}.so"
    sources = (Path(__file__), *(root / SOURCES).rglob("*.zig"), *(root / SOURCES).glob("*.c"))
    if library.exists() and library.stat().st_mtime > max(each.stat().st_mtime for each in sources):
        return library
    return build(root, machine, folder)


def build(root: Path, machine: str, folder: Path) -> Path:
    """Build the library for `machine` in `folder`. A running HAProxy keeps the file that it has loaded."""
    library = folder / f"libguard-{machine}.so"
    output = library.with_suffix(".new")
    with tempfile.TemporaryDirectory() as cache:
        subprocess.run(
            [
                sys.executable, "-m", "ziglang", "build-lib", "-dynamic", "-OReleaseSafe", "-fstrip", "-lc",
                "-fallow-shlib-undefined", "-target", f"{machine}-linux-gnu.{GLIBC}", "-mcpu=baseline",
                f"-femit-bin={output}", "--cache-dir", cache, "--global-cache-dir", cache,
                str(root / SOURCES / "guard.zig"), str(root / SOURCES / "shim.c"),
            ],
            check=True,
        )  # fmt: skip
    output.replace(library)
    return library


if __name__ == "__main__":
    checkout = Path(__file__).parent.parent
    print(build(checkout, platform.machine(), checkout / SOURCES))
