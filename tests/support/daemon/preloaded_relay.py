"""The fork server for relays. It has only the relay's modules, so that a relay's memory is as in production.

Its one argument is padding: room for the command line of a relay."""

from __future__ import annotations

import ctypes
import gc
import os
import sys
from pathlib import Path

from support.daemon.forking import serve


def show_command_line(*arguments: str) -> None:
    """Appear in the process list as Python with these arguments, by which the daemon and tests find a relay."""
    start, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:47])
    line = os.fsencode("\0".join((sys.executable, *arguments, "")))
    assert len(line) <= end - start
    # The line's length is fixed. Further slashes before Python's path change nothing, unlike empty arguments.
    ctypes.memmove(start, line.rjust(end - start, b"/"), end - start)


if __name__ == "__main__":
    gc.disable()
    from nodegate import relay
    from nodegate.base.chains import parts
    from nodegate.relay import __main__ as program

    for name in ("relay", "routing", "cache_proofs"):
        parts(name)
    serve(relay.__name__)
    os.setsid()
    show_command_line("-m", *sys.argv)
    program.run(program.serve)
