"""Passes HAProxy the list of private interfaces (internals) that the guard may use.

The list is a separate file, so that haproxy.cfg is the same for every build of HAProxy.
"""

from __future__ import annotations

from collections.abc import Collection

from nodegate.haproxy.config.firewall.program import library_name
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.internals import Internal
from nodegate.haproxy.contract.paths import Paths

PROGRAM = LuaProgram("internals", ("guard/internals/enable.lua",))


def process_line(paths: Paths) -> Words:
    """Return the `global` line that enables the HAProxy internals which are listed in the file `paths.internals`. It
    must precede the guard's Lua program."""
    directory = paths.directory
    return words("lua-load", directory / PROGRAM.file_name, directory / library_name(), paths.internals)


def list_text(version: str, internals: Collection[Internal]) -> str:
    """Return the content of the file that allows the guard to use `internals` with the HAProxy version `version`."""
    return "".join(f"{line}\n" for line in (version, *sorted(internals)))
