from __future__ import annotations

import math
import os
import resource
from pathlib import Path

import pytest

from nodegate.base.process.limits import resources_of
from nodegate.base.process.resources import Resources

VERSION_2 = "35 24 0:30 / {root} rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n"
DOCKER_VERSION_1 = """\
701 698 0:31 /docker/ab12 {root}/cpu,cpuacct ro,relatime master:12 - cgroup cgroup rw,cpu,cpuacct
702 698 0:34 /docker/ab12 {root}/memory ro,relatime master:15 - cgroup cgroup rw,memory
"""


def read(root: Path, mounts: str, groups: str, files: dict[str, str]) -> Resources:
    proc = {"proc/self/mountinfo": mounts.format(root=root), f"proc/{os.getpid()}/cgroup": groups}
    for name, text in (proc | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
    return resources_of(os.getpid(), root / "proc")


def test_a_service_has_the_lowest_limits_of_its_unit_and_its_slice(tmp_path: Path) -> None:
    files = {
        "a.slice/memory.max": "2000",
        "a.slice/cpu.max": "150000 100000",
        "a.slice/b.service/memory.max": "max",
        "a.slice/b.service/memory.high": "1000",
        "a.slice/b.service/cpu.max": "max 100000",
    }
    found = read(tmp_path, VERSION_2, "0::/a.slice/b.service", files)
    assert (found.memory, found.cpu_quota) == (1000, 1.5)


def test_a_container_finds_its_limits_at_the_root_of_its_mounts(tmp_path: Path) -> None:
    assert read(tmp_path / "2", VERSION_2, "0::/", {"memory.max": "1000"}).memory == 1000
    files = {
        "memory/memory.limit_in_bytes": "1000",
        "cpu,cpuacct/cpu.cfs_quota_us": "25000",
        "cpu,cpuacct/cpu.cfs_period_us": "100000",
    }
    found = read(tmp_path / "1", DOCKER_VERSION_1, "4:memory:/docker/ab12\n2:cpu,cpuacct:/docker/ab12", files)
    assert (found.memory, found.cpu_quota, found.usable_cores) == (1000, 0.25, 1)


def test_without_cgroups_the_machine_is_the_limit(tmp_path: Path) -> None:
    found = read(tmp_path, "", "", {})
    assert found.memory == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    assert found.cpu_quota == math.inf


@pytest.mark.parametrize(
    ("capabilities", "is_limited"), [("00000000a80425fb", True), ("000001ffffffffff", False)]
)
def test_only_a_privileged_process_can_raise_its_limit(
    tmp_path: Path, capabilities: str, is_limited: bool
) -> None:
    found = read(tmp_path, "", "", {f"proc/{os.getpid()}/status": f"CapEff:\t{capabilities}"})
    assert found.open_files == (resource.getrlimit(resource.RLIMIT_NOFILE)[1] if is_limited else None)
