"""The split of the tests into `make test` and the rest."""

from __future__ import annotations

import re
from fnmatch import fnmatch
from pathlib import Path

from support.plugins.suites import EXTENDED, QUICK_SCENARIOS, suite_of

TESTS = Path(__file__).parents[1]
FILES = [
    path.relative_to(TESTS).as_posix()
    for folder in ("consistency", "contract", "guard", "released", "scenarios", "unit")
    for path in (TESTS / folder).rglob("test_*.py")
]
NEEDS_MORE = re.compile(
    r"^from support\.\w+\.(anvil|browser|consul|hostlab|netlab|programs|terminal) import", re.MULTILINE
)


def test_the_lists_name_files_that_exist() -> None:
    assert [name for name in QUICK_SCENARIOS if not any(TESTS.glob(f"scenarios/*/test_{name}.py"))] == []
    assert [pattern for pattern in EXTENDED if not any(fnmatch(file, pattern) for file in FILES)] == []


def test_no_quick_test_uses_a_helper_that_needs_root_or_system_packages() -> None:
    quick = [file for file in FILES if suite_of(file) == "quick"]
    assert [file for file in quick if NEEDS_MORE.search((TESTS / file).read_text("utf-8"))] == []
