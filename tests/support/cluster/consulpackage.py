"""Debian's package of Consul, unpacked beside the system."""

from __future__ import annotations

import shutil
from functools import cache
from pathlib import Path

from support.packages.debianpackages import unpacked

RELEASE = "bullseye"
"""The only Debian release that has a Consul; its 1.8.7 needs nothing but libc."""


@cache
def consul_binary() -> Path:
    """The path of `consul`. Skips the test, with the reason, where it cannot be had."""
    if found := shutil.which("consul"):
        return Path(found)
    return unpacked("consul", RELEASE) / "usr" / "bin" / "consul"
