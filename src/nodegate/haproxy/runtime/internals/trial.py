"""Finds the internals that a build of HAProxy lacks, and remembers them by the build's digest. All functions block."""

from __future__ import annotations

import hashlib
import json
import logging
import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate import __version__
from nodegate.common.errors import Malformed, Refused, Unavailable
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.haproxy.contract.internals import Internal
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.internals.scratch import CutShort, Failed, scratch_haproxy

log = logging.getLogger("nodegate.dataplane")

ATTEMPTS = 3
"""The number of times that an inconclusive trial is attempted before the caller continues without a result."""

RECORDS = "haproxy-trials.json"
MAX_RECORDS = 32


@dataclass(frozen=True, kw_only=True)
class Build:
    """An HAProxy executable to be tested."""

    path: Path
    version: str
    environment: Mapping[str, str]
    report: str
    """The output of `haproxy -vv`, which also identifies the libraries, and the program behind a wrapper script."""
    state: Path | None = None
    """nodegate's state directory, used if the user's cache folder or the folder for temporary files is unusable."""


def lacking_in(build: Build) -> frozenset[Internal]:
    """Return the internals that fail in this build. Raises CutShort if that cannot be decided now."""
    digest = _digest(build)
    files = list(_record_files(build.state))
    for file in files:
        if (known := _read_records(file).get(digest)) is not None:
            return known
    lacking = _try_repeatedly(build)
    for file in files:
        with suppress(OSError, Unavailable):
            _record(file, digest, lacking)
            break
    return lacking


def _try_repeatedly(build: Build) -> frozenset[Internal]:
    for _ in range(ATTEMPTS - 1):
        with suppress(CutShort):
            return _try(build)
    return _try(build)


def _try(build: Build) -> frozenset[Internal]:
    """Return the private interfaces that fail in this build. All are first tested together and, if that fails, each in
    a separate process."""
    if _failure(build, list(Internal)) is None:
        return frozenset()
    # If HAProxy fails even with no internals turned on, the trial is inconclusive.
    if (failure := _failure(build, ())) is not None:
        raise CutShort(failure)
    lacking = set()
    for each in Internal:
        if _failure(build, [each]) is None:
            continue
        # Test again before the failure counts, because it is recorded permanently.
        if (failure := _failure(build, [each])) is not None:
            log.info("%s has failed the trial of `%s`: %s", build.path, each, failure)
            lacking.add(each)
    if (failure := _failure(build, set(Internal) - lacking)) is not None:
        raise CutShort(failure)
    return frozenset(lacking)


def _failure(build: Build, tried: Collection[Internal]) -> str | None:
    """Return what goes wrong with these internals turned on; None if nothing does."""
    # Imported lazily: most commands find a recorded result, and must start fast.
    from nodegate.haproxy.runtime.internals.exercises import exercise, files_for

    environment = {**build.environment, "LIBRARY": str(library.FILE)}
    files = files_for(tried, build.version)
    try:
        with scratch_haproxy(build.path, environment, files, build.state) as haproxy:
            exercise(haproxy, tried)
    except (Failed, Malformed, Refused) as error:
        return str(error)
    return None


def _digest(build: Build) -> str:
    """Return the key for a trial's result: a digest of the build, the guard's library and nodegate's version."""
    try:
        with build.path.open("rb") as program:
            digest = hashlib.file_digest(program, "sha256")
    except OSError:
        # Some systems let a program be executed, but not read.
        digest = hashlib.sha256()
    digest.update(library.content())
    for part in (build.report, __version__, *Internal):
        digest.update(part.encode())
    return digest.hexdigest()


def _record_files(state: Path | None) -> Iterator[Path]:
    """Yield the files in which test results may be cached, the preferred one first. Files in another user's folder are
    left out."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    for folder in filter(None, (cache / "nodegate", state and state / "haproxy")):
        with suppress(OSError):
            if folder.is_absolute() and folder.parent.stat().st_uid == os.geteuid():
                yield folder / RECORDS


def _read_records(file: Path) -> dict[str, frozenset[Internal]]:
    """Read the cached test results: the lacking interfaces by build digest, the oldest first. A missing or damaged file
    counts as empty, which only causes another test."""
    try:
        records = json.loads(read_private(file) or "{}")
        return {digest: frozenset(map(Internal, names)) for digest, names in records.items()}
    except (Unavailable, ValueError, TypeError, AttributeError):
        return {}


def _record(file: Path, digest: str, lacking: frozenset[Internal]) -> None:
    records = [*_read_records(file).items(), (digest, lacking)][-MAX_RECORDS:]
    file.parent.mkdir(mode=0o700, exist_ok=True)
    write_private(file, json.dumps({each: sorted(names) for each, names in records}))
