"""An import contract for the modules that call themselves pure. `pyproject.toml` lists what they must not import."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from grimp import ImportGraph
from importlinter import ContractCheck
from importlinter.contracts.forbidden import ForbiddenContract

SOURCE = Path(__file__).parents[1] / "src"


class PurityContract(ForbiddenContract):
    """A `forbidden` contract whose source modules come from the docstrings, so that no list can fall behind."""

    def __init__(self, name: str, session_options: dict[str, Any], contract_options: dict[str, Any]) -> None:
        self._modules = dict(_pure_modules())
        super().__init__(name, session_options, {**contract_options, "source_modules": list(self._modules)})

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        # The Ansible role's scripts are in no package, so the linter has not read them.
        for module in self._modules.keys() - graph.modules:
            graph.add_module(module)
            for line, package in _imported_packages(self._modules[module]):
                graph.add_import(importer=module, imported=package, line_number=line, line_contents=package)
        return super().check(graph, verbose)


def _pure_modules() -> Iterator[tuple[str, ast.Module]]:
    """Yield each module whose docstring has the word "Pure". A package's docstring speaks for all of its modules."""
    for file in sorted(SOURCE.rglob("*.py")):
        tree = ast.parse(file.read_bytes())
        if re.search(r"\bPure\b", ast.get_docstring(tree) or ""):
            parts = file.relative_to(SOURCE).with_suffix("").parts
            yield ".".join(parts).removesuffix(".__init__"), tree


def _imported_packages(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and the top-level package of each absolute import."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, each.name.partition(".")[0]) for each in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.lineno, node.module.partition(".")[0]
