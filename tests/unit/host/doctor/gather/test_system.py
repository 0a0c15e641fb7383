"""The machine: its disks, its upgrades, its clock."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from nodegate.host.doctor.gather import system
from nodegate.host.doctor.gather.base import Unknown
from support.hosts.fakehost import FakeHost

APT = """\
APT::Periodic::Unattended-Upgrade "{on}";
APT::Periodic::Update-Package-Lists "1";
Unattended-Upgrade::Origins-Pattern:: "origin=Debian,label=Debian-Security";
Unattended-Upgrade::Mail "security@example.org";"""


def test_each_disk_counts_once_and_what_cannot_be_written_never(
    fake_host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_host.files["/proc/self/mounts"] = "\n".join(
        f"dev {mount} {kind} {options} 0 0"
        for mount, kind, options in (
            ("/", "ext4", "rw"),
            ("/again", "ext4", "rw"),
            ("/with\\040blank", "xfs", "rw"),
            ("/cd", "ext4", "ro,noatime"),
            ("/proc", "proc", "rw"),
            ("/gone", "ext4", "rw"),
            ("/empty", "btrfs", "rw"),
        )
    )
    devices = {"/": 1, "/again": 1, "/with blank": 2, "/cd": 3, "/proc": 4, "/empty": 5}

    def statvfs(mount: str) -> SimpleNamespace:
        if mount not in devices:
            raise FileNotFoundError(mount)
        blocks = 0 if mount == "/empty" else 100
        files = 0 if mount == "/with blank" else 50
        return SimpleNamespace(f_blocks=blocks, f_bfree=40, f_bavail=20, f_files=files, f_favail=10)

    monkeypatch.setattr(os, "statvfs", statvfs)
    monkeypatch.setattr(system.os, "stat", lambda mount: SimpleNamespace(st_dev=devices[mount]))
    assert system.disks({}) == [
        {"mount": "/", "free": 0.25, "free_inodes": 0.2},
        {"mount": "/with blank", "free": 0.25, "free_inodes": None},
    ]
    fake_host.files["/proc/self/mounts"] = "proc /proc proc rw 0 0"
    with pytest.raises(Unknown, match="no file system on a disk"):
        system.disks({})


@pytest.mark.skipif(not Path("/usr/bin/apt-config").exists(), reason="needs apt")
def test_upgrades_need_a_switch_timers_lists_origins_and_a_source(fake_host: FakeHost) -> None:
    fake_host.prints("apt-config", APT.format(on=1))
    fake_host.prints("apt-get", "bookworm\nbookworm-security")
    for timer in ("apt-daily.timer", "apt-daily-upgrade.timer"):
        fake_host.unit(timer)
    found = system.upgrades({})
    assert {name for name, value in found.items() if value is True} >= {
        "on",
        "timer",
        "lists",
        "origins",
        "source",
    }
    fake_host.prints("apt-config", APT.format(on=0).replace("Debian-Security", "Debian"))
    fake_host.prints("apt-get", "bookworm")
    fake_host.unit("apt-daily.timer", ActiveState="inactive")
    found = system.upgrades({})
    assert {name for name, value in found.items() if value is False} >= {"on", "timer", "origins", "source"}
    assert found["lists"]


def test_memory_is_reported_in_bytes_and_the_journals_limit_as_configured(fake_host: FakeHost) -> None:
    fake_host.files["/proc/meminfo"] = "MemTotal:       2048 kB\nMemFree: 1 kB\nMemAvailable:    1024 kB\n"
    assert system.memory({}) == {"total": 2 << 20, "available": 1 << 20}
    fake_host.prints("systemd-analyze", "[Journal]\nSystemMaxUse=500M")
    assert system.journal({}) == "500M"
    fake_host.prints("systemd-analyze", "[Journal]\nSystemMaxUse=")
    assert system.journal({}) is None


def test_a_container_is_named_and_a_machine_is_none(fake_host: FakeHost) -> None:
    assert system.identity({})["container"] is None
    fake_host.prints("systemd-detect-virt", "none", code=1)
    assert system.identity({})["container"] is None
    fake_host.prints("systemd-detect-virt", "lxc")
    assert system.identity({})["container"] == "lxc"
    assert system.identity({})["root"] == (os.geteuid() == 0)


def test_clock_and_interface_settings_are_read_from_the_kernel(fake_host: FakeHost) -> None:
    assert set(system.time_synchronized({})) == {"synchronized", "max_error"}
    assert system.time_synchronized({})["max_error"] >= 0
    found = system.kernel({})
    assert found["net.ipv4.conf.all.accept_redirects"] in {"0", "1"}
    assert system.time_service({}) == []
    fake_host.unit("chrony.service")
    assert system.time_service({}) == ["chrony.service"]
