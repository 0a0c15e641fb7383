"""What the data plane knows about a chain comes from its policy."""

from __future__ import annotations

import re
from pathlib import Path

import nodegate
from guard.policies import shipped


def test_no_zig_or_lua_code_names_a_method_of_a_chain() -> None:
    package = Path(nodegate.__file__).parent
    policies = [
        shipped(path.stem.replace("_", "-"))
        for path in (package / "chains").glob("*/*.toml")
        if path.stem == path.parent.name and "form = " in path.read_text()
    ]
    methods = {name for policy in policies if policy.form != "rest" for name in policy.methods}
    assert {"eth_getLogs", "getNodeInfo", "iota_getCheckpoint"} <= methods
    # Single words, such as `block` or `status`, have other meanings too.
    distinctive = {name for name in methods if re.search("^get|_|[A-Z]", name)}
    named = {}
    for path in (*package.rglob("*.zig"), *package.rglob("*.lua")):
        code = re.sub(r"(?m)(^|\s)(//|--).*", "", path.read_text())
        if found := distinctive.intersection(re.findall(r"""["'](\w+)(?=\\?["'])""", code)):
            named[path.name] = found
    assert named == {}
