"""A real cgroup with a memory limit, which stands in for a small server."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from support import until_sync

ROOT = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Cgroup:
    directory: Path

    @property
    def prefix(self) -> tuple[str, ...]:
        """Runs the command that follows in this group."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.directory / "cgroup.procs"))

    def pids(self) -> list[int]:
        return [int(each) for each in (self.directory / "cgroup.procs").read_text().split()]


@contextmanager
def memory_limit(size: int) -> Iterator[Cgroup]:
    """A new group, whose processes are killed at the end. Skips the test where this user cannot create one."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    name = f"nodegate-test-{os.getpid()}"
    if "memory" in own:
        limit = ROOT / "memory" / own["memory"].lstrip("/") / name / "memory.limit_in_bytes"
    else:  # in version 2, a group with processes cannot have limited children
        limit = ROOT / Path(own[""].lstrip("/")).parent / name / "memory.max"
    group = Cgroup(limit.parent)
    try:
        group.directory.mkdir()
    except OSError as error:
        pytest.skip(f"no cgroup can be created: {error}")
    try:
        limit.write_text(str(size))
        yield group
    finally:
        for pid in group.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until_sync(lambda: not group.pids(), what="the cgroup is empty")
        group.directory.rmdir()
