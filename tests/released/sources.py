"""A release's code, from the repository's history. It is kept for all checkouts, and runs with this environment's libraries."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from configparser import ConfigParser
from pathlib import Path

import pytest

from released.records import releases_with, unpack
from support.hosts.hostimage import CACHE
from support.packages.checkout import ROOT
from support.shared import locked


def last_release() -> Path:
    return releases_with("commit")[-1]


def sources_of(release: Path) -> Path:
    """The folder for PYTHONPATH, with the release's guard. Its parent has the release's other files. Skips the test without that commit."""
    commit = (release / "commit").read_text().strip()
    checkout = CACHE / f"checkout-{commit}"
    with locked(CACHE / "release.lock"):
        if not checkout.exists():
            draft = checkout.with_suffix(".new")
            shutil.rmtree(draft, ignore_errors=True)
            draft.mkdir()
            _export(commit, draft)
            subprocess.run([sys.executable, ROOT / "scripts/build_guard.py", draft], check=True)
            subprocess.run([sys.executable, "-m", "compileall", "-q", draft / "src"], check=True)
            draft.rename(checkout)
        _add_entry_points(checkout)
    return checkout / "src"


def _add_entry_points(checkout: Path) -> None:
    """Give the release a copy of this environment's package metadata, but with the release's own entry points."""
    (installed,) = Path(sysconfig.get_path("purelib")).glob("nodegate-*.dist-info")
    target = checkout / "src/nodegate.dist-info"
    if target.exists():
        return
    project = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]
    points = ConfigParser()
    points.read_dict({"console_scripts": project["scripts"], **project["entry-points"]})
    draft = shutil.copytree(installed, checkout / "metadata", dirs_exist_ok=True)
    with (draft / "entry_points.txt").open("w") as file:
        points.write(file)
    draft.rename(target)


def program_of(release: Path) -> Path:
    """An executable that runs the release's command line."""
    sources = sources_of(release)
    # Each checkout of this repository has its own interpreter.
    program = Path(sys.executable).with_name(f"nodegate-{release.name}")
    with locked(CACHE / "release.lock"):
        if not program.exists():
            command = shlex.join(["env", f"PYTHONPATH={sources}", sys.executable, "-m", "nodegate"])
            program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            program.chmod(0o755)
    return program


def _export(commit: str, folder: Path) -> None:
    archive = folder / "files.tar"
    command = ["git", "archive", "--output", archive, commit]
    if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        pytest.skip(f"this checkout lacks the commit {commit}: run `git fetch --unshallow`")
    unpack(archive, folder)
    archive.unlink()
