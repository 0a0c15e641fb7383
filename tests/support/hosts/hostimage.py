"""The root file system of the hosts of `hostlab`, made once by mmdebstrap and mounted below an overlay for each host.

It is kept for all checkouts and runs in ~/.cache/nodegate-tests, under a name that its content decides.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support import until_sync
from support.shared import locked

SUITE, NEXT = "bookworm", "trixie"
"""Debian 12 and 13."""
PACKAGES = (
    "systemd", "systemd-sysv", "libpam-systemd", "dbus", "netbase", "openssh-server", "nftables", "python3",
    "iproute2", "procps", "sudo", "dnsmasq-base",
)  # fmt: skip
USER = "ops"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "nodegate-tests"


def base(suite: str = SUITE, more: tuple[str, ...] = ()) -> Path:
    """The root file system that all hosts of a suite with `more` packages share, made at the first use (about a minute)."""
    packages = (*PACKAGES, *more)
    place = CACHE / f"base-{_digest(suite, *packages)}"
    with locked(place.with_suffix(".lock")):  # its own: making all takes longer than most tests may wait
        if not place.is_dir():
            _make_base(place, suite, packages)
    return place


def _make_base(place: Path, suite: str, packages: tuple[str, ...]) -> None:
    part = place.with_suffix(".part")
    _unmount_below(part)  # a run that was killed leaves mmdebstrap's mounts, which nothing can remove
    shutil.rmtree(part, ignore_errors=True)
    CACHE.mkdir(parents=True, exist_ok=True)
    run(
        "mmdebstrap",
        "--variant=minbase",
        "--dpkgopt=force-unsafe-io",
        "--dpkgopt=path-exclude=/usr/share/man/*",
        "--dpkgopt=path-exclude=/usr/share/doc/*",
        "--dpkgopt=path-exclude=/usr/share/locale/*",
        "--essential-hook=mkdir -p $1/usr/share/man/man1",  # Java's packages link pages into it
        f"--include={','.join(packages)}",
        "--format=directory",
        suite,
        str(part),
        *mirror(),
        timeout=900,
    )
    run("chroot", str(part), "useradd", "-m", "-s", "/bin/bash", USER)
    (part / "etc/hostname").unlink(missing_ok=True)
    (part / "etc/machine-id").write_text("")
    part.rename(place)


def mirror() -> list[str]:
    """Where this machine's own apt finds Debian; nothing, for mmdebstrap's own choice, where it does not say."""
    for source in sorted(Path("/etc/apt/sources.list.d").glob("*.sources")):
        fields: dict[str, str] = {}
        for line in source.read_text().splitlines():
            name, colon, value = line.partition(":")
            if colon and not line.startswith(("#", " ")):
                fields.setdefault(name.strip().lower(), value.strip())
        if {SUITE, NEXT} & set(fields.get("suites", "").split()):
            return [fields["uris"].split()[0]]
    for line in (
        Path("/etc/apt/sources.list").read_text().splitlines()
        if Path("/etc/apt/sources.list").exists()
        else ()
    ):
        words = [word for word in line.split() if not word.startswith("[") and not word.endswith("]")]
        if len(words) > 2 and words[0] == "deb" and words[2] in {SUITE, NEXT}:
            return [words[1]]
    return []


@contextmanager
def overlay(place: Path, lower: Path) -> Iterator[Path]:
    """A writable file system over `lower`; what was written is lost at the end.

    `place` has the files, and is mounted elsewhere: while a host of a run that was killed lives on, nobody could remove
    the mount's folder, and pytest fails later runs in which it tries to.
    """
    home = Path(tempfile.mkdtemp(prefix="nodegate-test-", dir="/run"))
    up = place / "up"
    work = place / "work"
    mount = home / "mnt"
    for folder in (up, work, mount):
        folder.mkdir(parents=True)
    run("mount", "-t", "overlay", "-o", f"lowerdir={lower},upperdir={up},workdir={work}", "none", str(mount))
    try:
        yield mount
    finally:
        until_sync(lambda: _unmounted(mount), what=f"{mount} is free")
        for folder in (place, home):
            shutil.rmtree(folder, ignore_errors=True)


def _unmount_below(folder: Path) -> None:
    mounts = [Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines()]
    for mount in reversed([mount for mount in mounts if mount.is_relative_to(folder)]):
        run("umount", str(mount))


def _unmounted(mount: Path) -> bool:
    return subprocess.run(["umount", str(mount)], capture_output=True, check=False).returncode == 0


def _digest(*parts: str) -> str:
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:12]


def run(*command: str, timeout: float = 60) -> None:
    try:
        subprocess.run(command, capture_output=True, text=True, check=True, timeout=timeout)
    except subprocess.CalledProcessError as error:
        raise AssertionError(f"{' '.join(command[:4])} …: {(error.stderr or error.stdout)[-800:]}") from error
