"""Reads the memory, CPU and open files that the machine, its cgroups and its limits grant to a process."""

from __future__ import annotations

import math
import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from nodegate.base.process.resources import Resources

CAP_SYS_RESOURCE = 1 << 24
"""With this capability, a process can raise its own hard limits."""

_MEMORY_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")
_MOUNT = re.compile(
    r"^(?:\S+ ){3}(?P<root>\S+) (?P<point>\S+) .* - (?P<type>cgroup2?) \S+ (?P<options>\S+)$", re.MULTILINE
)
_CAPABILITIES = re.compile(r"^CapEff:\s+(\w+)$", re.MULTILINE)


def resources_of(pid: int, proc: Path = Path("/proc")) -> Resources:
    """The resource limits of a process. Raises OSError if the process is gone, or belongs to another user."""
    # Fall back to this process's own cgroups, because the mount option `hidepid` may hide other processes in /proc.
    memberships = _text(proc / f"{pid}/cgroup") or _text(proc / "self/cgroup")
    groups = list(_cgroups(memberships, _text(proc / "self/mountinfo")))
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    memory_limits = (_text(group / name) for group in groups for name in _MEMORY_FILES)
    return Resources(
        memory=min([memory, *(int(each) for each in memory_limits if each.isdigit())]),
        cores=len(os.sched_getaffinity(pid)),
        cpu_quota=min(map(_cpu_quota, groups), default=math.inf),
        open_files=_file_limit(pid, _text(proc / f"{pid}/status")),
    )


def own_resources() -> Resources:
    return resources_of(os.getpid())


def raise_open_file_limit() -> None:
    """Raise this process's limit of open files to its hard limit, because each connection needs one."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def _cgroups(memberships: str, mounts: str) -> Iterator[Path]:
    """The directories of a process's cgroups, of version 1 or 2, and of their ancestors, whose limits apply too."""
    paths: dict[str, PurePosixPath] = {}
    for line in memberships.splitlines():
        _, controllers, path = line.split(":", 2)
        paths |= dict.fromkeys(controllers.split(","), PurePosixPath(path))
    for mount in _MOUNT.finditer(mounts):
        names = {""} if mount["type"] == "cgroup2" else {"cpu", "memory"} & {*mount["options"].split(",")}
        for name in names & paths.keys():
            for group in (paths[name], *paths[name].parents):
                # Skip ancestor cgroups that are outside the mount. A container has only its own cgroup mounted.
                if group.is_relative_to(mount["root"]):
                    yield Path(mount["point"]) / group.relative_to(mount["root"])


def _cpu_quota(group: Path) -> float:
    quota, _, period = _text(group / "cpu.max").partition(" ")
    if not quota:
        quota = _text(group / "cpu.cfs_quota_us")
        period = _text(group / "cpu.cfs_period_us")
    if quota.isdigit() and period.isdigit():
        return int(quota) / int(period)
    return math.inf


def _file_limit(pid: int, status: str) -> int | None:
    capabilities = _CAPABILITIES.search(status)
    if capabilities and int(capabilities[1], 16) & CAP_SYS_RESOURCE:
        return None
    _, hard_limit = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    return hard_limit


def _text(path: Path) -> str:
    """The stripped content of a file; empty if it cannot be read."""
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
