"""The split of the tests into suites, CI's core, and the tests that a change needs."""

from __future__ import annotations

import re
import subprocess
from fnmatch import fnmatch
from pathlib import Path

import pytest

from support.plugins.selection import BY_FOLDER, CORE, SOURCE, TABLES, changed_files, is_within, needed_by
from support.plugins.suites import CONSISTENCY, EXTENDED, QUICK_SCENARIOS, suite_of_file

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
    patterns = (*QUICK_SCENARIOS, *EXTENDED, *CONSISTENCY)
    assert [pattern for pattern in patterns if not any(fnmatch(file, pattern) for file in FILES)] == []


def test_no_quick_test_uses_a_helper_that_needs_root_or_system_packages() -> None:
    quick = [file for file in FILES if suite_of_file(file) == "quick"]
    assert [file for file in quick if NEEDS_MORE.search((TESTS / file).read_text("utf-8"))] == []


def exists(name: str) -> bool:
    file, _, test = name.partition("::")
    return (TESTS / file).exists() and (not test or f"def {test}(" in (TESTS / file).read_text("utf-8"))


def test_the_selection_names_tests_and_folders_that_exist() -> None:
    """A renamed test would leave CI silently."""
    changed = (name for names in BY_FOLDER.values() for name in names)
    names = {*CORE, *TABLES["documents"], *TABLES["otherwise"], *changed}
    assert sorted(name for name in names if not exists(name)) == []
    roots = (TESTS.parent, TESTS.parent / SOURCE)
    assert [folder for folder in BY_FOLDER if not any((root / folder).exists() for root in roots)] == []


def test_some_change_needs_each_folder_of_scenarios() -> None:
    named = {name for names in BY_FOLDER.values() for name in names}
    assert {file.rpartition("/")[0] for file in FILES if file.startswith("scenarios/")} - named == set()


@pytest.mark.parametrize(
    ("path", "needed", "not_needed"),
    [
        (
            "src/nodegate/chains/rebased_grpc/relay/proxy.py",
            "unit/chains/rebased_grpc/relay/test_proxy.py",
            "unit/cli/test_check.py",
        ),
        (
            "src/nodegate/chains/rebased_grpc/relay/proxy.py",
            "scenarios/chains/test_grpc.py",
            "scenarios/keys/test_api_keys.py",
        ),
        (
            "src/nodegate/chains/rebased_grpc/relay/proxy.py",
            "consistency/test_schedules.py",
            "scenarios/web/test_portal.py",
        ),
        ("src/nodegate/errors.py", "scenarios/trust/test_detours.py", "scenarios/web/test_portal.py"),
        ("docs/guides/community-pool.md", "scenarios/trust/test_community_pool.py", "unit/cli/test_check.py"),
        ("tests/unit/cli/test_check.py", "unit/cli/test_check.py", "unit/test_docs.py"),
        ("tests/support/gateway.py", "unit/cli/test_check.py", "scenarios/web/test_portal.py"),
    ],
)
def test_a_change_needs_the_tests_of_its_area(path: str, needed: str, not_needed: str) -> None:
    assert {needed, not_needed} <= set(FILES)
    names = needed_by(path)
    assert any(is_within(needed, name) for name in names)
    assert not any(is_within(not_needed, name) for name in names)


def test_committed_uncommitted_and_untracked_files_count_as_changed(tmp_path: Path) -> None:
    script = """
        commit() { git add . && git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -qm x; }
        git init -q && echo old > moved && touch edited same && echo ignored > .gitignore && commit
        git mv moved 'new name' && commit
        echo more > edited && touch untracked ignored
    """
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert sorted(changed_files(tmp_path, "HEAD~1")) == ["edited", "moved", "new name", "untracked"]
    with pytest.raises(pytest.UsageError, match=r"--since no-such-tag: .*revision"):
        changed_files(tmp_path, "no-such-tag")
