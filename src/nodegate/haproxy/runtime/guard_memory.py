"""Hands the guard's shared memory over to a new library at an upgrade, so that clients' reads stay monotonic.

The guard keeps its memory's handle in a file beside its library (`guard.lua`). A new library has another name, and
would start with empty memory.
"""

from __future__ import annotations

import logging
import re
from pathlib import Path

from nodegate.base.files.private import write_private
from nodegate.base.files.reserve import Purpose
from nodegate.errors import Unavailable

log = logging.getLogger("nodegate.dataplane")

HANDLE_SUFFIX = ".shm"

_LAYOUT = re.compile(rb"memory layout ([0-9a-f]{16})")


def layout_of(library: bytes) -> str | None:
    """Return the digest of the shared memory's layout (`shared.zig`), given the content of a guard's library. Return
    None if it states none."""
    found = _LAYOUT.search(library)
    return found[1].decode() if found else None


def hand_over_memory(library: Path) -> None:
    """Let the guard in `library` take over the shared memory of the guard that ran last, by copying that guard's handle
    file. This is done only if both have the same memory layout. A failure is only logged. The guard ignores a handle
    whose memory no longer exists."""
    own_handle = library.with_name(library.name + HANDLE_SUFFIX)
    try:
        handles = library.parent.glob(f"*.so{HANDLE_SUFFIX}")
        newest = max(handles, key=lambda path: path.stat().st_mtime_ns, default=own_handle)
        if newest == own_handle:
            return
        layout = layout_of(newest.with_suffix("").read_bytes())
        if layout is not None and layout == layout_of(library.read_bytes()):
            write_private(own_handle, newest.read_bytes(), reserve=Purpose.SERVING)
    except (OSError, Unavailable) as error:
        log.warning("the new guard does not learn what clients have seen and sent: %s", error)
