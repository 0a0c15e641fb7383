"""The contract's values match their names, and Zig and Lua take them from the generated files."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

from nodegate.haproxy.contract import headers
from nodegate.haproxy.contract.decision import LINES, Decision, DecisionField, Route
from nodegate.haproxy.contract.variables import Var

ROOT = Path(__file__).parents[4]
GENERATED = runpy.run_path(str(ROOT / "scripts" / "contract.py"))["files"]()
HAPROXY = ROOT / "src" / "nodegate" / "haproxy"
SOURCES = sorted(
    path for pattern in ("*.lua", "*.zig") for path in HAPROXY.rglob(pattern) if path not in GENERATED
)
HEADERS = {
    name: value
    for name, value in vars(headers).items()
    if name.isupper() and name not in {"PREFIX", "CALL", "STREAM"}
}


@pytest.mark.parametrize("path", GENERATED, ids=lambda path: path.name)
def test_the_generated_constants_are_current(path: Path) -> None:
    assert path.read_text(encoding="utf-8") == GENERATED[path], "run python scripts/contract.py"


def test_each_variable_has_its_name_as_its_value() -> None:
    for name, value in Var.__members__.items():
        scope = "sess" if name.startswith("SESS_") else "txn"
        assert value == f"{scope}.{name.removeprefix('SESS_').lower()}"


def test_each_header_has_its_name_as_its_value() -> None:
    for name, value in HEADERS.items():
        assert value == headers.PREFIX + name.lower().replace("_", "-")


def test_zig_and_lua_spell_out_no_variable_or_header() -> None:
    literal = re.compile(rf'"{headers.PREFIX}\w|["(,](?:{"|".join(map(re.escape, Var))})["),]')
    for path in SOURCES:
        code = re.sub(r"^ *(--|//).*", "", path.read_text(encoding="utf-8"), flags=re.MULTILINE)
        assert literal.findall(code) == [], path


def test_lua_uses_only_names_that_exist() -> None:
    """A misspelt one would be nil, and fail only when a request reaches it."""
    code = "".join(path.read_text(encoding="utf-8") for path in SOURCES if path.suffix == ".lua")
    assert set(re.findall(r"\bVar\.(\w+)", code)) <= Var.__members__.keys()
    assert set(re.findall(r"\bHeader\.(\w+)", code)) <= HEADERS.keys()


def test_a_decision_has_the_layout_that_released_workers_read() -> None:
    assert [field.value.start for field in DecisionField] == [
        2,
        12,
        22,
        32,
        33,
        34,
        35,
        36,
        52,
        62,
        69,
        73,
        83,
        93,
        103,
        113,
        114,
    ]
    call = '"key":"-","method":"-","class":"-","lane":"-","cost":0'
    lines = ["sp" + "9" * 30, "[", call, "192.0.2.1", Route.BATCH, "evm|192.0.2.1"]
    assert len(lines) == LINES
    assert Decision.parse("\n".join(lines)).serialize().split("\n") == lines
