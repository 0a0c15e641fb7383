"""The repair after a new Python. A real upgrade is in tests/scenarios/packaging/test_used_host.py."""

from __future__ import annotations

import json
import subprocess
import sys
from importlib.metadata import Distribution
from pathlib import Path

from nodegate.host import repair

COMPILED = "cp311-cp311-linux_x86_64"


def package(folder: Path, name: str, tag: str = "py3-none-any", url: str = "") -> Distribution:
    info = folder / f"{name}-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n")
    (info / "WHEEL").write_text(f"Tag: {tag}\n")
    if url:
        (info / "direct_url.json").write_text(json.dumps({"url": url}))
    return Distribution.at(info)


def test_only_what_came_from_an_index_is_requested_by_name(tmp_path: Path) -> None:
    packages = [
        package(tmp_path, "nodegate", "py3-none-linux_x86_64"),
        package(tmp_path, "plugin", url="file:///plugin"),
        package(tmp_path, "native", COMPILED, url="file:///native"),
        package(tmp_path, "uvloop", COMPILED),
        package(tmp_path, "cryptography", "cp311-abi3-linux_x86_64"),
    ]
    assert [each.name for each in packages if repair.is_compiled(each)] == ["native", "uvloop"]
    assert repair.requirements(packages, "==") == [
        "native @ file:///native",
        "uvloop==1.0",
        "cryptography==1.0",
    ]


def test_a_failed_repair_changes_nothing_and_can_be_repeated(tmp_path: Path) -> None:
    former = tmp_path / "lib/python3.1/site-packages"
    package(former, "nodegate")
    (tmp_path / "pyvenv.cfg").write_text("version = 3.1\n")
    python = tmp_path / "bin/python3.1"
    python.parent.mkdir()
    python.symlink_to("missing")
    command = [sys.executable, "-I", repair.__file__, tmp_path]
    before = set(tmp_path.rglob("*"))
    assert subprocess.run(command, check=False).returncode == 1
    assert set(tmp_path.rglob("*")) == before

    (former / "nodegate/daemon").mkdir(parents=True)
    (former / "nodegate/daemon/wiring.py").write_text("print('moved')")
    for _ in range(2):
        subprocess.run(command, check=True)
    assert subprocess.check_output([python, "-I", "-m", "nodegate.daemon.wiring"]) == b"moved\n"
