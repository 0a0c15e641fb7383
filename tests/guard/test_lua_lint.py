"""luacheck on the Lua programs as HAProxy loads them. The guard's parts share locals, so they are checked as one."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from nodegate import haproxy
from nodegate.haproxy.config.firewall import program

HAPROXY_GLOBALS = ("core", "act", "filter", "Map")
PREPENDED = ("Var", "Header", "Frontend", "USERS", "is_true")
"""Python writes their definitions before the smaller programs."""


@pytest.mark.skipif(not shutil.which("luacheck"), reason="needs luacheck (Debian: lua-check)")
def test_the_programs_have_no_undefined_unused_or_shadowed_names(tmp_path: Path) -> None:
    guard = tmp_path / "guard.lua"
    guard.write_text(program.PROGRAM.source)
    files = Path(haproxy.__file__).parent.rglob("*.lua")
    others = [each for each in files if each.read_text() not in program.PROGRAM.source]
    options = (
        "--std",
        "lua53",
        "--no-color",
        "--no-max-line-length",
        "--no-self",
        "--read-globals",
        *HAPROXY_GLOBALS,
        *PREPENDED,
    )
    result = subprocess.run(
        ["luacheck", guard, *others, *options], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout
