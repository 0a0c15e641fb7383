"""The wheel that hosts get: the running nodegate, with a guard for each architecture of the fleet."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from packaging.utils import parse_wheel_filename

import nodegate
from nodegate.errors import BadDocument, Unavailable
from nodegate.haproxy.guard import library
from nodegate.host.provision.wheel import own_wheel

OTHER = "aarch64" if platform.machine() == "x86_64" else "x86_64"
OTHER_GUARD = f"nodegate/haproxy/guard/libguard-{OTHER}.so"
OTHER_WHEEL = f"nodegate-{nodegate.__version__}-py3-none-manylinux_2_28_{OTHER}.whl"


def release(folder: Path, module: bytes = Path(nodegate.__file__).read_bytes()) -> None:
    """Write a release's wheel for the other architecture."""
    with zipfile.ZipFile(folder / OTHER_WHEEL, "w") as wheel:
        wheel.writestr("nodegate/__init__.py", module)
        wheel.writestr(OTHER_GUARD, b"a library")


def machines(wheel: Path) -> set[str]:
    return {tag.platform.removeprefix("manylinux_2_28_") for tag in parse_wheel_filename(wheel.name)[3]}


def pip_install(wheel: Path, target: Path, *options: str) -> None:
    command = [
        sys.executable,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--no-compile",
        "--no-deps",
        "--no-index",
        *options,
    ]
    done = subprocess.run([*command, "--target", target, wheel], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_hosts_get_the_nodegate_that_runs_here_as_a_wheel_that_pip_takes(tmp_path: Path) -> None:
    one = tmp_path / "one"
    two = tmp_path / "two"
    target = tmp_path / "there"
    for folder in (one, two):
        folder.mkdir()
    wheel = own_wheel(one, releases=tmp_path)
    assert machines(wheel) == {platform.machine()}
    assert (
        wheel.read_bytes() == own_wheel(two, releases=one).read_bytes()
    )  # or each run would install it again
    pip_install(wheel, target)
    imported = subprocess.run(
        [sys.executable, "-c", "import nodegate; print(nodegate.__file__, nodegate.__version__)"],
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "PYTHONPATH": str(target)},
        cwd=target,
    )
    assert imported.stdout.split() == [str(target / "nodegate/__init__.py"), nodegate.__version__]
    assert (target / "nodegate/host/provision/role/site.yml").exists()


def test_a_release_wheel_adds_its_architecture(tmp_path: Path) -> None:
    release(tmp_path)
    wheel = own_wheel(tmp_path, releases=tmp_path)
    assert machines(wheel) == {"x86_64", "aarch64"}
    pip_install(wheel, tmp_path / "there", "--platform", f"manylinux_2_28_{OTHER}")
    assert (tmp_path / "there" / OTHER_GUARD).read_bytes() == b"a library"
    assert (tmp_path / "there" / OTHER_GUARD).with_name(library.FILE.name).read_bytes() == library.content()


def test_a_wheel_from_other_sources_or_a_broken_one_is_refused(tmp_path: Path) -> None:
    release(tmp_path, b"# another commit")
    with pytest.raises(BadDocument, match=f"{OTHER_WHEEL}: built from other sources"):
        own_wheel(tmp_path, releases=tmp_path)
    (tmp_path / OTHER_WHEEL).write_text("<html>Not Found</html>")
    with pytest.raises(BadDocument, match=f"{OTHER_WHEEL}: not a readable wheel"):
        own_wheel(tmp_path, releases=tmp_path)


def test_an_installation_without_a_guard_needs_a_release_wheel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a system other than Linux."""
    monkeypatch.setattr(library, "FILE", library.FILE.with_name("libguard-arm64.so"))
    with pytest.raises(Unavailable, match=r"no guard for Linux: .*_x86_64\.whl, next to the fleet file"):
        own_wheel(tmp_path, releases=tmp_path)
    release(tmp_path)
    assert machines(own_wheel(tmp_path, releases=tmp_path)) == {OTHER}
