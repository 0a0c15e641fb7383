"""Packages of any Debian release, unpacked beside the system with all that they depend on, once for all checkouts."""

from __future__ import annotations

import fcntl
import shutil
import subprocess
from pathlib import Path

import pytest

from support.hosts.hostimage import CACHE, mirror

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def unpacked(package: str, release: str) -> Path:
    """The folder below which `package` lies, fetched once for all test processes. Skips the test, with the reason,
    where it cannot be had."""
    folder = CACHE / f"{package}-{release}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "root").exists() and (reason := _fetch(folder, package, release)):
            pytest.skip(f"no {package} of Debian's {release}: {reason}")
    return folder / "root"


def _fetch(folder: Path, package: str, release: str) -> str:
    """Unpack the package below `folder`. Returns the reason if that fails."""
    if not shutil.which("apt-get") or not shutil.which("dpkg"):
        return "this system has no apt"
    uri = next(iter(mirror()), None)
    if not uri:
        return "no Debian mirror is set up on this system"
    work = folder / "apt"
    shutil.rmtree(work, ignore_errors=True)
    for part in ("lists/partial", "cache/archives/partial"):
        (work / part).mkdir(parents=True)
    suites = (release, "sid") if release == "experimental" else (release,)  # it is not a whole release
    (work / "sources.list").write_text(
        "".join(f"deb [signed-by={KEYRING}] {uri} {suite} main\n" for suite in suites)
    )
    (work / "status").touch()  # nothing is installed there: apt has to name all libraries
    options = [
        f"Dir::Etc::sourcelist={work}/sources.list",
        "Dir::Etc::sourceparts=-",
        f"Dir::State::lists={work}/lists",
        f"Dir::State::status={work}/status",
        f"Dir::Cache={work}/cache",
        f"APT::Default-Release={release}",
        "APT::Sandbox::User=root",
    ]
    apt = ["apt-get", "-qq", *(word for option in options for word in ("-o", option))]
    fetch = [*apt, "install", "--yes", "--no-install-recommends", "--download-only", package]
    draft = folder / "root.new"
    shutil.rmtree(draft, ignore_errors=True)
    try:
        for command in ([*apt, "update"], fetch):
            subprocess.run(command, check=True, capture_output=True, timeout=300)
        for archive in (work / "cache" / "archives").glob("*.deb"):
            subprocess.run(["dpkg", "-x", archive, draft], check=True, capture_output=True, timeout=120)
        draft.rename(folder / "root")
    except subprocess.CalledProcessError as error:
        return f"{' '.join(map(str, error.cmd[:1]))} fails: {error.stderr.decode(errors='replace').strip()[:300]}"
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"it cannot be fetched: {error}"
    finally:
        shutil.rmtree(work, ignore_errors=True)
    return ""
