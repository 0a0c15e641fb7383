"""What nodegate needs is declared, what is pinned is needed, and only the libraries' public names are used."""

from __future__ import annotations

import ast
import importlib
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
RUNTIME = [
    *PROJECT["dependencies"],
    *(each for extra in PROJECT["optional-dependencies"].values() for each in extra),
]
DIRECT = [*RUNTIME, *(each for group in PYPROJECT["dependency-groups"].values() for each in group)]
PINS = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]


IMPORT = re.compile(r"^ *((?:from [\w.]+ import (?:\((?:#.*|[^)#])*\)|.*))|import .*)", re.MULTILINE)


@cache
def imports() -> dict[Path, set[str]]:
    """By source file."""
    return {path: set(imported(path.read_text())) for path in SOURCE.rglob("*.py")}


def names(requirements: Iterable[str]) -> set[str]:
    return {canonicalize_name(Requirement(each).name) for each in requirements}


def imported(text: str) -> Iterator[str]:
    """Parses only the import statements: whole modules take twenty times as long."""
    for statement in IMPORT.findall(text):
        try:
            node = ast.parse(statement).body[0]
        except SyntaxError:  # a line of a docstring
            continue
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@cache
def third_party() -> set[str]:
    own = {"nodegate", *sys.stdlib_module_names}
    return {name for found in imports().values() for name in found if name.split(".")[0] not in own}


def provided_by(distribution: str) -> set[str]:
    """Its top-level packages and modules. `metadata.packages_distributions` takes seconds, because it lists all distributions."""
    try:
        record = metadata.distribution(distribution).read_text("RECORD") or ""
    except metadata.PackageNotFoundError:
        return {distribution.replace("-", "_")}
    return {re.split("[/.]", line, maxsplit=1)[0] for line in record.splitlines()}


def test_every_imported_package_is_declared() -> None:
    packages = {name.split(".")[0] for name in third_party()}
    assert packages - {each for name in names(RUNTIME) for each in provided_by(name)} == set()


def test_the_constraints_pin_each_requirement_once() -> None:
    assert len(names(PINS)) == len(PINS)
    assert names(DIRECT) - names(PINS) - {"ziglang"} == set()  # pyproject.toml pins ziglang itself


@pytest.mark.extended  # only the installed site generator tells what it requires
def test_the_constraints_pin_nothing_else() -> None:
    # Whatever the platform and the extras: the pins serve all of them.
    indirect = [each for installed in metadata.distributions() for each in installed.requires or ()]
    assert names(PINS) - names([*DIRECT, *indirect]) == set()


@pytest.mark.extended  # with the site generator
def test_the_pinned_versions_install_on_the_python_of_debian_12() -> None:
    pinned = (each for each in metadata.distributions() if canonicalize_name(each.name) in names(PINS))
    ranges = {each.name: SpecifierSet(each.metadata.get("Requires-Python") or "") for each in pinned}
    assert [name for name, pythons in ranges.items() if "3.11.2" not in pythons] == []


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("_")


def test_no_private_name_of_a_library_is_imported() -> None:
    assert {name for name in third_party() if any(map(is_private, name.split(".")))} == set()


def test_no_class_uses_or_overrides_a_private_name_of_aiohttp_or_ansible() -> None:
    found = set()
    for file, uses in imports().items():
        if {"aiohttp", "ansible"}.isdisjoint(name.split(".")[0] for name in uses):
            continue
        path = file.relative_to(SOURCE)
        tree = ast.parse(file.read_text())
        for node in (node for node in tree.body if isinstance(node, ast.ClassDef) and node.bases):
            module = importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
            own = getattr(module, node.name)
            bases = [base for base in own.__mro__ if base.__module__.split(".")[0] in {"aiohttp", "ansible"}]
            used = {*vars(own), *(each.attr for each in ast.walk(node) if isinstance(each, ast.Attribute))}
            inherited = {name for base in bases for name in vars(base) if is_private(name)}
            found |= {
                f"{path}: {name}" for name in (used & inherited) - {"_abc_impl", "_is_protocol"}
            }  # Python's own
    assert found == set()
