"""Builds the native guard with the Zig compiler from the build requirements, so no machine needs its own.

Hatchling runs it for each wheel, which gets one library and the matching platform tag. The library is built for this
machine, or cross-compiled for the architecture in GUARD_MACHINE (x86_64 or aarch64). On systems other than Linux, which
cannot run a gateway, an installation gets no library. After editing the sources, run `python scripts/build_guard.py`.

Compiled libraries are cached by the content of their sources in ~/.cache/nodegate/guard, for all checkouts and installations.
A copy stays beside the sources, where an editable installation loads it.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCES = "src/nodegate/haproxy/guard"
GLIBC = "2.28"
"""The oldest supported glibc: Debian 10's."""
MAX_CACHED = 32
"""Libraries, of about 1 MB each."""


class NativeGuard(BuildHookInterface[Any]):
    """Adds the library to the wheel, and tags the wheel with its platform."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build before the files are collected. An editable install finds the library among the sources."""
        sources = Path(self.root) / SOURCES
        self._temporary = tempfile.TemporaryDirectory()  # for read-only checkouts
        machine = os.environ.get("GUARD_MACHINE")
        if not machine and sys.platform != "linux":
            return
        machine = machine or platform.machine()
        folder = sources if os.access(sources, os.W_OK) else Path(self._temporary.name)
        library = build(sources, machine, folder)
        if version != "editable":
            build_data["force_include"][str(library)] = f"{SOURCES.removeprefix('src/')}/{library.name}"
            # The library is loaded with ctypes, so it fits every Python version.
            build_data["tag"] = f"py3-none-manylinux_{GLIBC.replace('.', '_')}_{machine}"
            build_data["pure_python"] = False

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Clean up."""
        self._temporary.cleanup()


def _library_in(folder: Path, machine: str) -> Path:
    return folder / f"libguard-{machine}.so"


def is_current(sources: Path, machine: str) -> bool:
    """True if the library beside the sources was compiled from them, as its build id shows."""
    library = _library_in(sources, machine)
    return library.exists() and bytes.fromhex(_digest(sources, machine)) in library.read_bytes()


def build(sources: Path, machine: str, folder: Path) -> Path:
    """Return the library for `machine`: the one beside the sources if it is current, or else a new one in `folder`.

    A running HAProxy keeps the file that it has loaded."""
    if is_current(sources, machine):
        return _library_in(sources, machine)
    library = _library_in(folder, machine)
    draft = library.with_suffix(f".{os.getpid()}.new")
    digest = _digest(sources, machine)
    cached = _cache_folder() / f"libguard-{digest}.so"
    try:
        shutil.copy(cached, draft)
    except OSError:
        _compile(sources, [*_compiler_options(sources, machine), f"--build-id=0x{digest}"], draft)
        with suppress(OSError):  # a build user may have no home directory
            _store(draft, cached)
    draft.replace(library)
    return library


def _compiler_options(sources: Path, machine: str) -> list[str]:
    """Paths are relative to `sources`, so that all checkouts have the same options."""
    return [
        "build-lib",
        "-dynamic",
        "-OReleaseSafe",
        "-fstrip",
        "-lc",
        "-fallow-shlib-undefined",
        *("-z", "nodelete"),  # HAProxy may still call `half_close.zig` after closing Lua
        *("-target", f"{machine}-linux-gnu.{GLIBC}"),
        "-mcpu=baseline",
        "guard.zig",
        *sorted(path.name for path in sources.glob("*.c")),
    ]


def _compile(sources: Path, options: list[str], output: Path) -> None:
    print("· compiling the guard, nodegate's native library: one to two minutes, only once", file=sys.stderr)
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as cache:
        caches = ("--cache-dir", cache, "--global-cache-dir", cache)
        command = [
            sys.executable,
            "-P",
            "-m",
            "ziglang",
            *options,
            f"-femit-bin={output.absolute()}",
            *caches,
        ]
        subprocess.run(command, cwd=sources, check=True)
    print(f"· compiled the guard in {time.monotonic() - started:.0f} seconds", file=sys.stderr)


def _cache_folder() -> Path:
    home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(home) / "nodegate" / "guard"


def _digest(sources: Path, machine: str) -> str:
    """A hash of everything that the library depends on. It is the library's build id, and its key in the cache."""
    paths = sorted((*sources.rglob("*.zig"), *sources.glob("*.c")))
    files = [(path.relative_to(sources).as_posix(), path.read_bytes()) for path in paths]
    options = _compiler_options(sources, machine)
    return hashlib.sha256(repr((metadata.version("ziglang"), options, files)).encode()).hexdigest()


def _store(library: Path, cached: Path) -> None:
    """Add a library to the cache atomically, and drop the oldest ones."""
    cached.parent.mkdir(parents=True, exist_ok=True)
    draft = cached.with_suffix(f".{os.getpid()}.new")
    shutil.copy(library, draft)
    draft.replace(cached)
    oldest_first = sorted(cached.parent.iterdir(), key=lambda path: path.stat().st_mtime)
    for path in oldest_first[:-MAX_CACHED]:
        path.unlink()


if __name__ == "__main__" and sys.platform == "linux":
    # The argument is another checkout, such as that of a release.
    checkout = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent.parent
    build(checkout / SOURCES, platform.machine(), checkout / SOURCES)
