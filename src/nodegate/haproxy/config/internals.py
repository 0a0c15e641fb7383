"""How HAProxy learns which of its internals the guard may use.

The list is in a file of its own, so that the configuration is the same for every build."""

from __future__ import annotations

from collections.abc import Collection

from nodegate.haproxy.config.firewall.program import library_name
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.internals import Internal
from nodegate.haproxy.contract.paths import Paths

PROGRAM = LuaProgram("internals", ("guard/internals/enable.lua",))


def process_line(paths: Paths) -> Words:
    """Return the `global` line that turns the listed internals on. It must precede the guard's Lua program."""
    directory = paths.directory
    return words("lua-load", directory / PROGRAM.file_name, directory / library_name(), paths.internals)


def list_text(version: str, internals: Collection[Internal]) -> str:
    """Format the file that allows these internals for this version of HAProxy."""
    return "".join(f"{line}\n" for line in (version, *sorted(internals)))
