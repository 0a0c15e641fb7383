"""System facts: identity, clock, upgrades, disk and memory."""

from __future__ import annotations

import ctypes
import os
import platform
import re
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, active, enabled, need_root, pairs, read, run

_TIME_UNITS = ("systemd-timesyncd.service", "chrony.service", "chronyd.service", "ntp.service", "ntpsec.service",
               "ntpd.service", "openntpd.service")  # fmt: skip
_DISK_FILESYSTEMS = {
    "ext2",
    "ext3",
    "ext4",
    "xfs",
    "btrfs",
    "zfs",
    "f2fs",
    "overlay",
    "vfat",
    "jfs",
    "bcachefs",
}
_SYSCTL = ("ipv4/tcp_syncookies", "ipv[46]/conf/*/accept_redirects", "ipv[46]/conf/*/accept_source_route")
_APT_TIMERS = ("apt-daily.timer", "apt-daily-upgrade.timer")
_DNF_TIMERS = ("dnf-automatic.timer", "dnf-automatic-install.timer", "dnf5-automatic.timer")
_ORIGINS = ("Unattended-Upgrade::Origins-Pattern::", "Unattended-Upgrade::Allowed-Origins::")
STA_UNSYNC = 0x0040


def identity(_params: Mapping[str, Any]) -> dict[str, Any]:
    """The OS name, whether this runs as root, the current time and the container type (or None)."""
    release = pairs(_optional_text("/etc/os-release"))
    try:
        container = run("systemd-detect-virt", "--container", ok=(0, 1)).strip()
    except Unknown:
        container = "none"
    return {
        "system": release.get("PRETTY_NAME", platform.system()).strip('"'),
        "root": os.geteuid() == 0,
        "now": time.time(),
        "container": None if container in {"", "none"} else container,
    }


def time_service(_params: Mapping[str, Any]) -> list[str]:
    return active(_TIME_UNITS)


def time_synchronized(_params: Mapping[str, Any]) -> dict[str, float | bool]:
    """The kernel's clock status from adjtimex (unprivileged)."""

    class Timex(ctypes.Structure):
        _fields_ = [("modes", ctypes.c_uint), ("offset", ctypes.c_long), ("freq", ctypes.c_long),
                    ("maxerror", ctypes.c_long), ("esterror", ctypes.c_long), ("status", ctypes.c_int),
                    ("rest", ctypes.c_byte * 256)]  # fmt: skip

    state = Timex()  # modes 0: only read
    if ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.byref(state)) < 0:
        raise Unknown(f"adjtimex: {os.strerror(ctypes.get_errno())}")
    return {"synchronized": not state.status & STA_UNSYNC, "max_error": state.maxerror / 1e6}


def upgrades(_params: Mapping[str, Any]) -> dict[str, Any]:
    """The state of automatic security upgrades: apt's unattended-upgrades or dnf-automatic."""
    if Path("/usr/bin/apt-config").exists():
        lines = run("apt-config", "dump").splitlines()
        periodic = {name: value.strip('";') for name, _, value in (line.partition(" ") for line in lines)}
        suites = run("apt-get", "indextargets", "--format", "$(SUITE)", "Created-By: Packages").split()
        return {
            "how": "unattended-upgrades",
            "installed": Path("/usr/bin/unattended-upgrade").exists(),
            "on": periodic.get("APT::Periodic::Unattended-Upgrade", "0") not in {"", "0"},
            "timer": len(enabled(_APT_TIMERS)) == len(active(_APT_TIMERS)) == len(_APT_TIMERS),
            "lists": periodic.get("APT::Periodic::Update-Package-Lists", "0") not in {"", "0"},
            "origins": any("security" in line.lower() for line in lines if line.startswith(_ORIGINS)),
            "source": any("security" in suite for suite in suites),
        }
    if Path("/usr/bin/dnf").exists():
        return _dnf_automatic()
    raise Unknown("neither apt nor dnf is here")


def _dnf_automatic() -> dict[str, Any]:
    timers = enabled(_DNF_TIMERS)
    config = _optional_text("/etc/dnf/automatic.conf")
    applies = pairs(config).get("apply_updates", "no").lower() in {"yes", "true", "on", "1"}
    return {
        "how": "dnf-automatic",
        "installed": bool(timers or config),
        "on": bool(timers),
        "timer": not timers or bool(active(tuple(timers))),
        "applies": not timers or applies or "dnf-automatic-install.timer" in timers,
    }


def reboot(_params: Mapping[str, Any]) -> list[str]:
    """The packages that require a reboot."""
    if Path("/run/reboot-required").exists():
        return sorted(set(_optional_text("/run/reboot-required.pkgs").split())) or ["unnamed"]
    if not _is_rhel_family():
        return []
    # The exit status is 1 for a pending reboot, and also for errors such as a missing plugin.
    text = run("dnf", "--disablerepo=*", "needs-restarting", "-r", ok=(0, 1))
    if "Reboot is required" in text:
        return re.findall(r"(?m)^\s+\* (\S+)", text) or ["unnamed"]
    if "Reboot should not be necessary" in text:
        return []
    raise Unknown("`dnf needs-restarting -r` gave no result; it is in the package dnf-plugins-core")


def selinux(_params: Mapping[str, Any]) -> dict[str, str] | None:
    """SELinux's `mode` now and `at_boot`; None if it is off on a system that does not use it by default."""
    enforce = _optional_text("/sys/fs/selinux/enforce").strip()
    if not enforce and not _is_rhel_family():
        return None
    at_boot = pairs(_optional_text("/etc/selinux/config")).get("SELINUX", "disabled").strip('"').lower()
    return {"mode": {"1": "enforcing", "0": "permissive"}.get(enforce, "disabled"), "at_boot": at_boot}


def selinux_ssh_ports(_params: Mapping[str, Any]) -> list[list[int]]:
    """The first and last port of each range that is labelled ssh_port_t."""
    need_root("semanage reads the policy store")
    found = re.search(r"(?m)^ssh_port_t\s+tcp\s+(.*)", run("semanage", "port", "-l"))
    if found is None:
        raise Unknown("`semanage port -l` does not list ssh_port_t")
    return [[int(low), int(high or low)] for low, high in re.findall(r"(\d+)(?:-(\d+))?", found[1])]


def _is_rhel_family() -> bool:
    release = pairs(_optional_text("/etc/os-release"))
    names = f"{release.get('ID')} {release.get('ID_LIKE')}".replace('"', "").split()
    return "rhel" in names or "fedora" in names


def _optional_text(path: str) -> str:
    try:
        return read(path)
    except FileNotFoundError:
        return ""


def disks(_params: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Mount point and free fractions of bytes and inodes (None: no fixed count) per disk-backed file system."""
    found: dict[int, dict[str, Any]] = {}
    for line in read("/proc/self/mounts").splitlines():
        _, mount, kind, options = line.split()[:4]
        mount = mount.encode().decode("unicode_escape")
        if kind not in _DISK_FILESYSTEMS or "ro" in options.split(","):
            continue
        try:
            state = os.statvfs(mount)
            device = os.stat(mount).st_dev
        except OSError:
            continue
        if state.f_blocks and device not in found:
            usable = state.f_blocks - state.f_bfree + state.f_bavail
            free = 0.0
            if usable:
                free = state.f_bavail / usable
            free_inodes = None
            if state.f_files:
                free_inodes = state.f_favail / state.f_files
            found[device] = {
                "mount": mount,
                "free": free,
                "free_inodes": free_inodes,
            }
    if not found:
        raise Unknown("no file system on a disk is mounted")
    return list(found.values())


def memory(_params: Mapping[str, Any]) -> dict[str, int]:
    """`total` and `available` in bytes."""
    facts = pairs(read("/proc/meminfo"), ":")
    total, available = (int(facts[name].split()[0]) * 1024 for name in ("MemTotal", "MemAvailable"))
    return {"total": total, "available": available}


def kernel(_params: Mapping[str, Any]) -> dict[str, str]:
    """Security-related network sysctls by name, including per-interface ones."""
    root = Path("/proc/sys")
    found = (path for pattern in _SYSCTL for path in root.glob(f"net/{pattern}"))
    return {str(path.relative_to(root)).replace("/", "."): read(path).strip() for path in found}


def journal_kept(_params: Mapping[str, Any]) -> bool:
    """True if the journal is persistent or a syslog service runs."""
    return Path("/var/log/journal").is_dir() or bool(active(("rsyslog.service", "syslog-ng.service")))


def journal(_params: Mapping[str, Any]) -> str | None:
    """journald's SystemMaxUse, or None if unset."""
    text = run("systemd-analyze", "cat-config", "systemd/journald.conf")
    return pairs(text).get("SystemMaxUse") or None
