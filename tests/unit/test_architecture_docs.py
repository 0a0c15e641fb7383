"""docs/architecture.md names the layers and the files of a request. Each package describes itself."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "nodegate"
MAP = (ROOT / "docs" / "architecture.md").read_text("utf-8")
LAW = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
(LAYERS,) = (contract["layers"] for contract in LAW if contract.get("containers") == ["nodegate"])
FOLDERS = [name for layer in LAYERS[1:] for name in layer.split(" | ")]  # below `__main__`
PACKAGES = sorted(
    file.parent.relative_to(SOURCE).as_posix()
    for file in SOURCE.rglob("__init__.py")
    if file.parent != SOURCE
)


def test_the_page_has_the_layers_in_the_order_of_the_import_contract() -> None:
    assert re.findall(r"^\| `(\w+)` \|[^|]*\|$", MAP, re.MULTILINE) == FOLDERS


def test_every_file_that_the_page_names_is_there() -> None:
    named = re.findall(r"`(?!src/|tests/|chains/NAME)(\w+/[\w/.]+)`", MAP)
    assert named
    assert [path for path in named if not (SOURCE / path).exists()] == []


@pytest.mark.parametrize("package", PACKAGES)
def test_each_package_says_in_a_sentence_what_it_is(package: str) -> None:
    text = ast.get_docstring(ast.parse((SOURCE / package / "__init__.py").read_text("utf-8")))
    assert text is not None
    assert re.match(r"\S.{15,}?[.:](\s|$)", text, re.DOTALL)


def test_the_example_plug_ins_import_only_names_that_last() -> None:
    code = "".join(file.read_text("utf-8") for file in ROOT.glob("examples/*/src/*/*.py"))
    assert set(re.findall(r"(?:from|import) nodegate\.(\w+)", code)) == {"errors", "model", "ports"}
