"""Builds the native guard with the Zig compiler from the build requirements, so no machine needs its own.

Hatchling runs it for each wheel, which gets one library and the matching platform tag. The library is built for this
machine, or cross-compiled for the architecture in GUARD_MACHINE (x86_64 or aarch64). On systems other than Linux, which
cannot run a gateway, an installation gets no library. After editing the sources, run `python scripts/build_guard.py`.

The libraries stay beside the sources, so that installing a checkout again does not compile them again.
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
GLIBC = "2.28"
"""The oldest supported glibc: Debian 10's."""


class NativeGuard(BuildHookInterface[Any]):
    """Adds the library to the wheel, and tags the wheel with its platform."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build before the files are collected. An editable install finds the library among the sources."""
        root = Path(self.root)
        self._temporary = tempfile.TemporaryDirectory()  # for read-only checkouts
        folder = root / SOURCES if os.access(root / SOURCES, os.W_OK) else Path(self._temporary.name)
        machine = os.environ.get("GUARD_MACHINE")
        if not machine and sys.platform != "linux":
            return
        machine = machine or platform.machine()
        library = _ensure_built(root, machine, folder)
        if version != "editable":
            build_data["force_include"][str(library)] = f"{SOURCES.removeprefix('src/')}/{library.name}"
            # The library is loaded with ctypes, so it fits every Python version.
            build_data["tag"] = f"py3-none-manylinux_{GLIBC.replace('.', '_')}_{machine}"
            build_data["pure_python"] = False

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
                sys.executable,
                "-m",
                "ziglang",
                "build-lib",
                "-dynamic",
                "-OReleaseSafe",
                "-fstrip",
                "-lc",
                "-fallow-shlib-undefined",
                *("-z", "nodelete"),  # HAProxy may still call `access_log.c` after closing Lua
                "-target",
                f"{machine}-linux-gnu.{GLIBC}",
                "-mcpu=baseline",
                f"-femit-bin={output}",
                "--cache-dir",
                cache,
                "--global-cache-dir",
                cache,
                str(root / SOURCES / "guard.zig"),
                *map(str, sorted((root / SOURCES).glob("*.c"))),
            ],
            check=True,
        )
    output.replace(library)
    return library


if __name__ == "__main__":
    checkout = Path(__file__).parent.parent
    print(build(checkout, platform.machine(), checkout / SOURCES))
