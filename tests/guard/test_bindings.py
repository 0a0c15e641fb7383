"""The guard's Lua binding offers what the native one does."""

from __future__ import annotations

import re

from nodegate.haproxy.guard import library


def test_the_lua_binding_has_a_converter_for_each_part_of_a_decision() -> None:
    zig = "".join(path.read_text() for path in library.FILE.parent.glob("*.zig"))
    [parts] = re.findall(r"pub const Part = enum\(usize\) \{(.*?)\}", zig, re.DOTALL)
    [listed] = re.findall(
        r"local parts = \{(.*?)\}", library.FILE.with_name("guard.lua").read_text(), re.DOTALL
    )
    assert re.findall(r'"(\w+)"', listed) == re.findall(r"^ +(\w+)(?: = 1)?,$", parts, re.MULTILINE)
