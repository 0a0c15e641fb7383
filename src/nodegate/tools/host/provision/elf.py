"""Reads which version of the C library a Linux program needs."""

from __future__ import annotations

import re
import struct
from pathlib import Path
from typing import BinaryIO

_ELF_64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
_SECTION_TABLE = struct.Struct("<40xQ10xHH")
"""The ELF header's fields for the section table: its offset, the size of an entry, and the number of entries."""

_SECTION = struct.Struct("<4xI16xQQI")
"""A section header's type, offset and size, and the index of the section's string table."""

_VERSIONS_NEEDED = 0x6FFFFFFE
_MAX_STRINGS_BYTES = 64 * 2**20
_GLIBC = re.compile(rb"\0GLIBC_(\d{1,3})\.(\d{1,3})")


def needed_glibc(path: Path) -> tuple[int, int] | None:
    """The glibc version that a program needs, as (major, minor). Raises OSError.

    Returns None for a script, a static program, or anything but a 64-bit little-endian ELF file."""
    with path.open("rb") as file:
        try:
            strings = _strings_of_versions(file)
        except (struct.error, IndexError, OverflowError, ValueError):
            return None
    return max(((int(major), int(minor)) for major, minor in _GLIBC.findall(strings)), default=None)


def _strings_of_versions(file: BinaryIO) -> bytes:
    header = file.read(_SECTION_TABLE.size)
    if not header.startswith(_ELF_64_LITTLE_ENDIAN):
        return b""
    table, entry_size, count = _SECTION_TABLE.unpack(header)
    sections = []
    for index in range(count):
        file.seek(table + index * entry_size)
        sections.append(_SECTION.unpack(file.read(_SECTION.size)))
    for kind, _, _, link in sections:
        if kind == _VERSIONS_NEEDED:
            _, offset, size, _ = sections[link]
            file.seek(offset)
            return file.read(min(size, _MAX_STRINGS_BYTES))
    return b""
