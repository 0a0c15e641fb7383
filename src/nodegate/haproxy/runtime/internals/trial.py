"""Tries a build of HAProxy, and remembers by its digest that it has passed. All functions block."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate import __version__
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.internals.scratch import CutShort, Failed, scratch_haproxy

ATTEMPTS = 3
"""How often a build is tried before its failure counts."""

PASSED = "passed-trials"
"""The folder with an empty file for each build that has passed, named by its digest."""


@dataclass(frozen=True, kw_only=True)
class Build:
    """An HAProxy executable to be tested."""

    path: Path
    environment: Mapping[str, str]
    report: str
    """The output of `haproxy -vv`, which also identifies the libraries, and the program behind a wrapper script."""
    state: Path | None = None
    """nodegate's state directory, used if the user's cache folder or the folder for temporary files is unusable."""


def try_once(build: Build) -> None:
    """Try the build, unless it has passed before. Raises Failed, or CutShort if the machine allows no verdict now."""
    digest = _digest(build)
    marks = [folder / PASSED / digest for folder in _own_folders(build.state)]
    if any(map(os.path.exists, marks)):
        return
    _try_repeatedly(build)
    for mark in marks:
        with suppress(OSError):
            mark.parent.parent.mkdir(mode=0o700, exist_ok=True)
            mark.parent.mkdir(exist_ok=True)
            mark.touch()
            return


def _try_repeatedly(build: Build) -> None:
    for _ in range(ATTEMPTS - 1):
        with suppress(Failed, CutShort):
            return _try(build)
    return _try(build)


def _try(build: Build) -> None:
    # Imported lazily: most commands find that the build has passed, and must start fast.
    from nodegate.haproxy.runtime.internals import exercises, sample_gateway

    files = exercises.files() | sample_gateway.files()
    with scratch_haproxy(build.path, build.environment, files, build.state) as haproxy:
        exercises.run(haproxy)
        haproxy.validate(sample_gateway.CONFIG)


def _digest(build: Build) -> str:
    """Return a digest of the build, the guard's library and nodegate's version."""
    try:
        with build.path.open("rb") as program:
            digest = hashlib.file_digest(program, "sha256")
    except OSError:
        # Some systems let a program be executed, but not read.
        digest = hashlib.sha256()
    digest.update(library.content())
    digest.update(f"{build.report}{__version__}".encode())
    return digest.hexdigest()


def _own_folders(state: Path | None) -> Iterator[Path]:
    """Yield the folders in which results may be kept, the preferred one first. Another user's are left out."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    for folder in filter(None, (cache / "nodegate", state and state / "haproxy")):
        with suppress(OSError):
            if folder.is_absolute() and folder.parent.stat().st_uid == os.geteuid():
                yield folder
