"""The environment of the servers: apart from nodegate's own, made once for all checkouts from PyPI with pinned versions."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

from support.hosts.hostimage import CACHE
from support.shared import locked

PINS = Path(__file__).with_name("constraints.txt")


def environment() -> Path:
    """The folder of a virtual environment with the servers; made if it is not there (a minute, 550 MB).

    Raises CalledProcessError when the packages cannot be had.
    """
    python = f"{sys.base_prefix} {sys.version}"
    version = hashlib.sha256(PINS.read_bytes() + python.encode()).hexdigest()[:12]
    folder = CACHE / f"openstack-{version}"
    with locked(CACHE / "openstack.lock"):
        if (folder / "complete").exists():
            return folder
        shutil.rmtree(folder, ignore_errors=True)
        run(sys.executable, "-m", "venv", "--without-pip", str(folder))
        run(
            sys.executable,
            "-m",
            "pip",
            "--python",
            str(folder / "bin/python"),
            "install",
            "-q",
            "--disable-pip-version-check",
            "--no-compile",  # of 14,000 modules the servers import a part
            "--no-deps",  # the list has them all
            "-r",
            str(PINS),
        )
        (folder / "complete").touch()
    return folder


def run(*command: str, cwd: Path | None = None, env: dict[str, str] | None = None) -> str:
    """Run to the end and return standard output; raises RuntimeError with what it said when it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=cwd, env=env)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command[:4])}… ended with {done.returncode}: {done.stderr[-1500:]}")
    return done.stdout
