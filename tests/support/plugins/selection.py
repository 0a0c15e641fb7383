"""A pytest plug-in: `--core` keeps only the scenarios of CI, and `--since REV` only the tests that a change needs.

Both are defined in `tests/selection.toml`. A *name* there is a folder, a file or `FILE::TEST`, relative to `tests`.
"""

from __future__ import annotations

import subprocess
import tomllib
from collections.abc import Collection, Iterable
from pathlib import Path, PurePosixPath

import pytest

from support.plugins.suites import TESTS

TABLES = tomllib.loads((TESTS / "selection.toml").read_text())
CORE: list[str] = TABLES["core"]
BY_FOLDER: dict[str, list[str]] = TABLES["changed"]
SOURCE = "src/nodegate/"

_SELECTED = pytest.StashKey[Collection[str]]()


def is_within(name: str, outer: str) -> bool:
    return name == outer or name.startswith((f"{outer}/", f"{outer}::"))


def needed_by(path: str) -> set[str]:
    """The names of the tests that a change of this file needs. The path is relative to the repository."""
    file = PurePosixPath(path)
    if is_within(path, "tests") and file.match("test_*.py"):
        return {path.removeprefix("tests/")}
    rows = [tests for folder, tests in BY_FOLDER.items() if is_within(path.removeprefix(SOURCE), folder)]
    names = {name for tests in rows for name in tests}
    if file.suffix == ".md":
        return names | _files_that_mention(file.name) | set(TABLES["documents"])
    if not rows:
        return {*TABLES["otherwise"], *CORE}
    if path.startswith(SOURCE):
        return names | {f"unit/{file.parts[2]}", *TABLES["documents"]}
    return names


def _files_that_mention(page: str) -> set[str]:
    """Scenarios follow the guides word for word."""
    files = (path for folder in ("scenarios", "unit") for path in (TESTS / folder).rglob("test_*.py"))
    return {path.relative_to(TESTS).as_posix() for path in files if page in path.read_text("utf-8")}


def changed_files(checkout: Path, revision: str) -> list[str]:
    """The files that differ from `revision`, including uncommitted and untracked ones."""
    commands = (
        ("diff", "-z", "--name-only", "--no-renames", revision, "--"),
        ("ls-files", "-z", "--others", "--exclude-standard"),
    )
    paths = []
    for command in commands:
        done = subprocess.run(["git", *command], cwd=checkout, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise pytest.UsageError(f"--since {revision}: {done.stderr.strip()}")
        paths += filter(None, done.stdout.split("\0"))
    return paths


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--core", action="store_true", help="only the scenarios that CI runs")
    parser.addoption("--since", metavar="REV", help="only the tests that the changes since REV need")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("core"):
        config.stash[_SELECTED] = CORE
    elif revision := config.getoption("since"):
        paths = changed_files(config.rootpath, revision)
        config.stash[_SELECTED] = {name for path in paths for name in needed_by(path)}


def _is_selected(name: str, selected: Iterable[str]) -> bool:
    return any(is_within(name, each) for each in selected)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if _SELECTED not in config.stash or not collection_path.match("test_*.py"):
        return None
    files = (name.partition("::")[0] for name in config.stash[_SELECTED])
    return not _is_selected(collection_path.relative_to(TESTS).as_posix(), files) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if _SELECTED in config.stash:
        items[:] = [item for item in items if _is_selected(_name_of(item), config.stash[_SELECTED])]


def _name_of(item: pytest.Function) -> str:
    return f"{item.path.relative_to(TESTS).as_posix()}::{item.originalname}"


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Most changes need no test of some suite."""
    if session.config.getoption("since") and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK
