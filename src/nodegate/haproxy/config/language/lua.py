"""The Lua programs that HAProxy loads, and the names of their files beside the configuration."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from importlib import resources


@dataclass(frozen=True)
class LuaProgram:
    """One Lua file for HAProxy to load, concatenated from source files of this package."""

    name: str
    """The start of the file's name."""
    parts: tuple[str, ...]
    """The source files in order, relative to `nodegate/haproxy`. Each may use the locals of the earlier ones."""
    preamble: str = ""
    """Generated Lua code that precedes the source files."""

    @cached_property
    def source(self) -> str:
        root = resources.files("nodegate.haproxy")
        return self.preamble + "".join((root / part).read_text(encoding="utf-8") for part in self.parts)

    @cached_property
    def file_name(self) -> str:
        return hashed_file_name(self.name, self.source.encode(), ".lua")


def hashed_file_name(name: str, content: bytes, suffix: str) -> str:
    """Return a file name that includes a digest of the file's content, such as `guard-0123456789ab.lua`.

    New content thus changes the configuration, which causes a reload. An HAProxy that re-executes itself with its old
    configuration still finds its old file.
    """
    return f"{name}-{sha256(content).hexdigest()[:12]}{suffix}"
