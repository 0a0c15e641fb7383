from __future__ import annotations

import sys
from functools import cache
from pathlib import Path
from types import CodeType, ModuleType, SimpleNamespace
from typing import Any

import pytest

from support.hosts.rolefiles import FILES, MODULES


@cache
def compiled(module: str) -> CodeType:
    return compile((FILES / f"{module}.py").read_text(), module, "exec")


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """All that the role's modules define, looking below `tmp_path`."""
    monkeypatch.setitem(sys.modules, "nodehost", package := ModuleType("nodehost"))
    package.__path__ = [str(FILES)]
    found: dict[str, Any] = {}
    for name in MODULES:
        monkeypatch.setitem(sys.modules, f"nodehost.{name}", module := ModuleType(f"nodehost.{name}"))
        module.__package__ = "nodehost"
        exec(compiled(name), module.__dict__)
        if name == "facts":
            monkeypatch.setattr(module, "ROOT", str(tmp_path))
        found |= vars(module)
    return SimpleNamespace(**found)
