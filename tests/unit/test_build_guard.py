"""The guard is compiled once per content of its sources."""

from __future__ import annotations

import platform
import runpy
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from nodegate.haproxy.guard import library

SCRIPT = runpy.run_path(str(Path(__file__).parents[2] / "scripts/build_guard.py"))

Build = Callable[..., str]


@pytest.fixture
def build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Build:
    """Builds with a compiler that numbers its libraries, and returns the library's text."""
    runs = []

    def compiler(command: list[str], **_: object) -> None:
        runs.append(command)
        (output,) = (word.removeprefix("-femit-bin=") for word in command if word.startswith("-femit-bin="))
        Path(output).write_text(f"library {len(runs)}")

    monkeypatch.setattr(subprocess, "run", compiler)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return lambda sources, machine="x86_64": SCRIPT["build"](sources, machine, sources).read_text()


@pytest.fixture
def sources(tmp_path: Path) -> Path:
    folder = tmp_path / "first"
    (folder / "keys").mkdir(parents=True)
    for name in ("guard.zig", "keys/key.zig", "shim.c"):
        (folder / name).write_text(name)
    return folder


def test_another_checkout_gets_the_library_without_compiling(
    build: Build, sources: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    clone = shutil.copytree(sources, sources.with_name("second"))
    assert build(sources) == "library 1"
    assert "compiling the guard" in capsys.readouterr().err
    assert build(clone) == "library 1"
    assert capsys.readouterr().err == ""
    assert build(clone, "aarch64") == "library 2"


@pytest.mark.parametrize("name", ["guard.zig", "keys/key.zig", "shim.c"])
def test_a_change_is_compiled_and_its_reversal_is_not(build: Build, sources: Path, name: str) -> None:
    build(sources)
    (sources / name).write_text("changed")
    assert build(sources) == "library 2"
    (sources / name).write_text(name)
    assert build(sources) == "library 1"


@pytest.mark.parametrize("name", ["guard.zig", "shim.c"])
@pytest.mark.usefixtures("build")
def test_a_library_is_kept_until_the_content_of_a_source_changes(tmp_path: Path, name: str) -> None:
    sources = shutil.copytree(library.FILE.parent, tmp_path / "guard")
    built = sources / library.FILE.name
    inode = built.stat().st_ino
    (sources / name).touch()
    for folder in (sources, tmp_path):
        assert SCRIPT["build"](sources, platform.machine(), folder) == built
        assert built.stat().st_ino == inode
    (sources / name).write_text("changed")
    assert not SCRIPT["is_current"](sources, platform.machine())


def test_the_cache_is_bounded(build: Build, sources: Path, tmp_path: Path) -> None:
    for number in range(SCRIPT["MAX_CACHED"] + 3):
        (sources / "guard.zig").write_text(str(number))
        build(sources)
    assert len(list((tmp_path / "cache/nodegate/guard").iterdir())) == SCRIPT["MAX_CACHED"]


def test_a_user_without_a_writable_cache_gets_a_library(build: Build, sources: Path, tmp_path: Path) -> None:
    (tmp_path / "cache").touch()
    assert [build(sources), build(sources)] == ["library 1", "library 2"]
