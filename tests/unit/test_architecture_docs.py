"""docs/architecture.md names each folder in the order of the import law, and every package in it."""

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
(PURE,) = (
    contract["source_modules"] for contract in LAW if "asyncio" in contract.get("forbidden_modules", ())
)
FOLDERS = [
    name for layer in LAYERS[2:] for name in layer.split(" | ")
]  # below `__main__` and the released aliases
PACKAGES = sorted(
    file.parent.relative_to(SOURCE).as_posix()
    for file in SOURCE.rglob("__init__.py")
    if file.parent != SOURCE
)


def rows() -> dict[str, tuple[str, bool]]:
    """Each package of the map, as FOLDER/NAME, with what it does and whether it is documented as pure."""
    found: dict[str, tuple[str, bool]] = {}
    folder = ""
    for first, name, text in re.findall(r"^\| (\S*) ?\| (?:`(\w+)`)? ?\| (.+) \|$", MAP, re.MULTILINE):
        if first.startswith("`"):
            folder = first.strip("`")
        found[f"{folder}/{name}".rstrip("/")] = (text, text.endswith("; pure"))
    return found


def test_the_map_has_the_folders_in_the_order_of_the_import_law() -> None:
    assert list(dict.fromkeys(name.partition("/")[0] for name in rows())) == FOLDERS


def test_the_map_has_each_package_of_a_folder_and_no_other() -> None:
    there = {
        f"{folder}/{path.stem}"
        for folder in FOLDERS
        if folder not in {"cli", "context"}
        for path in (SOURCE / folder).iterdir()
        if not path.stem.startswith("__") and (path.suffix == ".py" or (path / "__init__.py").exists())
    }
    assert {name for name in rows() if "/" in name} == there


def test_packages_documented_as_pure_are_covered_by_the_purity_contract() -> None:
    held = {name.removeprefix("nodegate.").replace(".", "/") for name in PURE}
    for name, (_, pure) in rows().items():
        assert pure == (name in held or name.partition("/")[0] in held), name


@pytest.mark.parametrize("package", PACKAGES)
def test_each_package_says_in_a_sentence_what_it_is(package: str) -> None:
    text = ast.get_docstring(ast.parse((SOURCE / package / "__init__.py").read_text("utf-8")))
    assert text is not None
    assert re.match(r"\S.{15,}?[.:](\s|$)", text, re.DOTALL)
