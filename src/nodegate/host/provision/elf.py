"""Reads which version of the C library a Linux program needs."""

from __future__ import annotations

import re
from pathlib import Path

_GLIBC = re.compile(r"GLIBC_(\d{1,3})\.(\d{1,3})")


def needed_glibc(path: Path) -> tuple[int, int] | None:
    """The glibc version that a program needs, as (major, minor). Raises OSError.

    Returns None for a script, a static program, or a damaged file."""
    from elftools.common.exceptions import ELFError
    from elftools.elf.elffile import ELFFile
    from elftools.elf.gnuversions import GNUVerNeedSection

    with path.open("rb") as file:
        try:
            names = [
                version.name
                for section in ELFFile(file).iter_sections()
                if isinstance(section, GNUVerNeedSection)
                for _, versions in section.iter_versions()
                for version in versions
            ]
        except (ELFError, OverflowError, ValueError):
            return None
    return max(((int(found[1]), int(found[2])) for found in map(_GLIBC.match, names) if found), default=None)
