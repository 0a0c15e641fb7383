"""Loads the Lua program that sets up the guard's use of HAProxy's private interfaces."""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.firewall.program import library_name
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words

PROGRAM = LuaProgram("internals", ("guard/internals/enable.lua",))


def process_line(directory: Path) -> Words:
    """Return the `global` line that loads the program from `directory`. It must precede the guard's Lua program."""
    return words("lua-load", directory / PROGRAM.file_name, directory / library_name())
