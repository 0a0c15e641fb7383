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
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
RUNTIME = [
    *PROJECT["dependencies"],
    *(each for extra in PROJECT["optional-dependencies"].values() for each in extra),
]
DIRECT = [*RUNTIME, *(each for group in PYPROJECT["dependency-groups"].values() for each in group)]
PINS = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]


@cache
def modules() -> dict[Path, ast.Module]:
    return {
        path.relative_to(ROOT / "src"): ast.parse(path.read_text()) for path in (ROOT / "src").rglob("*.py")
    }


def names(requirements: Iterable[str]) -> set[str]:
    return {canonicalize_name(Requirement(each).name) for each in requirements}


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, but without the expressions, which are nine tenths of a tree."""
    yield node
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield from statements(child)


def imported(tree: ast.Module) -> Iterator[str]:
    for node in statements(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@cache
def third_party() -> set[str]:
    own = {"nodegate", *sys.stdlib_module_names}
    return {name for tree in modules().values() for name in imported(tree) if name.split(".")[0] not in own}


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
    for path, tree in modules().items():
        classes = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.bases]
        if not classes or {"aiohttp", "ansible"}.isdisjoint(name.split(".")[0] for name in imported(tree)):
            continue
        module = importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
        for node in classes:
            own = getattr(module, node.name)
            bases = [base for base in own.__mro__ if base.__module__.split(".")[0] in {"aiohttp", "ansible"}]
            used = {*vars(own), *(each.attr for each in ast.walk(node) if isinstance(each, ast.Attribute))}
            inherited = {name for base in bases for name in vars(base) if is_private(name)}
            found |= {
                f"{path}: {name}" for name in (used & inherited) - {"_abc_impl", "_is_protocol"}
            }  # Python's own
    assert found == set()
