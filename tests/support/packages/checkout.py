"""Copies of this checkout, to install nodegate from."""

from __future__ import annotations

import shutil
from pathlib import Path

from support.hosts import hostimage, hostlab

ROOT = Path(__file__).parents[3]


def copy_checkout(folder: Path, *more: str) -> None:
    """Copy what an installation needs, and the files in `more`. The guard that is already built is not compiled again."""
    for name in ("pyproject.toml", "README.md", "LICENSE", "scripts/build_guard.py", *more):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, folder / name)
    shutil.copytree(ROOT / "src", folder / "src", ignore=shutil.ignore_patterns("__pycache__", "*.new"))


def bring_checkout(host: hostlab.Debian) -> None:
    """Make the home directory of the host's user a checkout."""
    home = f"home/{hostimage.USER}"
    copy_checkout(host.root / home)
    host.must("chown", "-R", f"{hostimage.USER}:", f"/{home}")
