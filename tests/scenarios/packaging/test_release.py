"""Releases: the files of `make dist`, installations outside the checkout, and the hosted workflows."""

from __future__ import annotations

import asyncio
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import yaml

from nodegate import __version__
from nodegate.cli import COMMANDS
from nodegate.haproxy.guard import library
from nodegate.host.provision.wheel import own_wheel
from support import TEST_TIMEOUT, until
from support.cluster.helm import needs_helm
from support.gateway import QUICK, Gateway, ids, quick_lab
from support.hosts.wayout import uv_environment
from support.manual import Page
from support.packages.bytecode import LIST_UNCOMPILED
from support.packages.checkout import ROOT, copy_checkout
from support.packages.conda import actionlint, conda_program

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(1500)]

TOOLS = Path(sys.executable).parent
MACHINES = ("aarch64", "x86_64")
GIT_URL = "https://git.example.org/nodegate.git"
EXTRAS = tuple(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"])


def shell(script: str, folder: Path, **variables: str) -> str:
    """The output of a script that must succeed. The tools of the tests' environment are in its PATH."""
    environ = {**os.environ, "PATH": f"{TOOLS}:{os.environ['PATH']}", **variables}
    done = subprocess.run(
        ["bash", "-e", "-o", "pipefail", "-c", script],
        cwd=folder,
        env=environ,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"
    return done.stdout


def wheel_name(machine: str) -> str:
    return f"nodegate-{__version__}-py3-none-manylinux_2_28_{machine}.whl"


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A Git repository with the working tree's sources, and the guards that are already built."""
    folder = tmp_path_factory.mktemp("repository")
    copy_checkout(folder, "Makefile", ".gitignore")
    identity = "-c user.name=test -c user.email=test@example.org -c commit.gpgsign=false"
    shell(f"git init --quiet && git add . && git {identity} commit --quiet --message release", folder)
    return folder


@pytest.fixture(scope="module")
def dist(repository: Path) -> Path:
    shell(f"make --old-file .venv/.ready-check VENV='{TOOLS}' dist", repository)
    return repository / "dist"


@pytest.mark.system
def test_each_wheel_has_one_guard_and_a_tag_that_auditwheel_confirms(dist: Path) -> None:
    sdist = f"nodegate-{__version__}.tar.gz"
    assert {path.name for path in dist.iterdir()} == {*map(wheel_name, MACHINES), sdist}
    for machine in MACHINES:
        with zipfile.ZipFile(dist / wheel_name(machine)) as wheel:
            assert [Path(name).name for name in wheel.namelist() if name.endswith(".so")] == [
                f"libguard-{machine}.so"
            ]
        report = " ".join(shell(f"auditwheel show {wheel_name(machine)}", dist).split())
        oldest = re.search(rf'following platform tag: "manylinux_2_(\d+)_{machine}"', report)
        assert oldest is not None, report
        assert int(oldest[1]) <= 28
    with tarfile.open(dist / sdist) as archive:
        names = {Path(name).name for name in archive.getnames()}
    assert {"build_guard.py", "guard.zig", "shim.c"} <= names
    assert not [name for name in names if name.endswith(".so")]


@pytest.mark.system
def test_provisioning_takes_the_guards_for_a_mixed_fleet_from_these_wheels(
    dist: Path, tmp_path: Path
) -> None:
    assert own_wheel(tmp_path, releases=tmp_path).name == wheel_name(platform.machine())
    with zipfile.ZipFile(own_wheel(tmp_path, releases=dist)) as wheel:
        guards = sorted(Path(name).name for name in wheel.namelist() if name.endswith(".so"))
    assert guards == [f"libguard-{machine}.so" for machine in MACHINES]


@pytest.mark.parametrize("python", ["default", "portable"])
@pytest.mark.system
async def test_a_gateway_works_when_installed_from_a_wheel(dist: Path, tmp_path: Path, python: str) -> None:
    """conda-forge's Python stands in for those that uv downloads: it is new, and built against an old C library."""
    shutil.copy(dist / wheel_name(platform.machine()), tmp_path)
    command = install_command(".whl")
    if python == "portable":
        command += f" --python '{conda_program('python', 'python-3.14', 'python=3.14')}'"
    await serves_and_refuses(install(command, tmp_path))


@pytest.mark.system
async def test_a_gateway_works_when_installed_from_a_git_url(repository: Path, tmp_path: Path) -> None:
    program = install(install_command(GIT_URL).replace(GIT_URL, repository.as_uri()), tmp_path)
    assert guards_in(tmp_path) == {library.FILE.name}, "no other guard was compiled, also not in uv's cache"
    await serves_and_refuses(program)


@pytest.mark.parametrize("resolution", ["lowest-direct", "highest"])
@pytest.mark.parametrize("extras", [(), EXTRAS], ids=["bare", "all-extras"])
@pytest.mark.system
async def test_a_gateway_works_with_the_oldest_and_the_newest_permitted_libraries(
    repository: Path, tmp_path: Path, resolution: str, extras: tuple[str, ...]
) -> None:
    """uv resolves only the requirements that it reads itself to their lowest versions, so nodegate follows them."""
    options = " ".join(f"--extra {name}" for name in extras)
    script = f"""
        uv venv --python '{sys.executable}' .venv
        uv pip install --compile-bytecode --resolution {resolution} --requirement '{repository}/pyproject.toml' {options}
        uv pip install --compile-bytecode --no-deps '{repository}'
    """
    shell(script, tmp_path, **uv_environment(), UV_NO_CONFIG="1", UV_PYTHON=str(tmp_path / ".venv"))
    program = tmp_path / ".venv/bin/nodegate"
    for command in COMMANDS:  # each imports its own modules
        assert "Usage:" in shell(f"'{program}' {command} --help", tmp_path)
    await serves_and_refuses(program, has_dashboard=bool(extras))


def guards_in(folder: Path) -> set[str]:
    return {path.name for path in folder.rglob("libguard-*.so")}


def install_command(word: str) -> str:
    commands = Page.read("guides/install.md").commands()
    return next(line for line in commands if line.startswith("uv tool install") and word in line)


def install(command: str, folder: Path) -> Path:
    """Install into `folder`, with the newest dependencies that the bounds allow, and return the program."""
    places = {f"UV_{name}_DIR": str(folder / name.lower()) for name in ("TOOL", "TOOL_BIN", "CACHE")}
    shell(command, folder, **places, **uv_environment(), UV_NO_CONFIG="1", UV_PYTHON_DOWNLOADS="never")
    assert shell(shlex.join(["tool/nodegate/bin/python", *LIST_UNCOMPILED]), folder) == ""
    return folder / "tool_bin/nodegate"


async def serves_and_refuses(program: Path, *, has_dashboard: bool = True) -> None:
    """The main job: a gateway in front of two nodes serves a request, refuses a forbidden one, shows its dashboard, and
    runs a command for an alert."""
    toml = f'{QUICK}\n[alerts.channels.command]\nkind = "command"\ncommand = ["true"]\ntimeout = {TEST_TIMEOUT}\n'
    async with quick_lab() as lab:
        nodes = await lab.start(2, kind="evm")
        async with Gateway(nodes, toml=toml, start=False) as gateway, aiohttp.ClientSession() as client:

            async def is_ready_or_ended() -> bool:
                return not gateway.alive or await gateway.readyz() == 200

            with (gateway.home / "log").open("wb") as log:
                gateway.process = await asyncio.create_subprocess_exec(
                    program,
                    *gateway.command,
                    cwd=gateway.home,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            await until(is_ready_or_ended, what="the gateway is ready")
            assert gateway.alive, gateway.log
            await gateway.until_serving(*ids(nodes))

            async def call(method: str) -> tuple[int, Any]:
                request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": []}
                async with client.post(gateway.url, json=request) as response:
                    return response.status, await response.json()

            status, body = await call("eth_blockNumber")
            assert (status, body["result"][:2]) == (200, "0x")
            _, body = await call("admin_peers")
            assert "(rule method-unknown)" in body["error"]["message"]
            if has_dashboard:
                async with client.get(f"http://{gateway.admin}/ui/login") as response:
                    assert response.status == 200
            (delivery,) = (await gateway.api("POST", "/api/v1/alerts/test", {"channel": None}))["results"]
            assert delivery["ok"], delivery
            assert await gateway.interrupt() == 0


def test_the_workflows_pass_actionlint() -> None:
    program = actionlint()
    shell(f"'{program}' -shellcheck '{program.with_name('shellcheck')}' .github/workflows/*.yml", ROOT)


def release_step(name: str) -> str:
    steps = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]["build"]["steps"]
    return next(step["run"] for step in steps if step.get("name") == name)


def test_a_release_needs_a_tag_that_matches_every_version(tmp_path: Path) -> None:
    step = release_step("Check the version")
    output = tmp_path / "output"
    github = {
        "GITHUB_OUTPUT": str(output),
        "GITHUB_REPOSITORY": "Owner/nodegate",
        "REGISTRY": "registry.example.org",
    }
    shell(step, ROOT, **github, GITHUB_REF_NAME=f"v{__version__}")
    assert output.read_text() == f"version={__version__}\nimage=registry.example.org/owner/nodegate\n"
    with pytest.raises(AssertionError, match=r"::error::src/nodegate/__init__\.py lacks the line"):
        shell(step, ROOT, **github, GITHUB_REF_NAME="v99.0.0")


@needs_helm
def test_the_released_chart_uses_the_released_image(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "deploy/chart", tmp_path / "deploy/chart")
    shutil.copy(ROOT / "CHANGELOG.md", tmp_path)
    image = "registry.example.org/owner/nodegate"
    chart = f"nodegate-{__version__}.tgz"
    shell(release_step("Package the chart"), tmp_path, IMAGE=image)
    assert f"{image}:{__version__}" in shell(f"helm template gateway dist/{chart}", tmp_path)
    shell(release_step("Write the checksums and the release notes"), tmp_path, VERSION=__version__)
    assert shell("sha256sum --check SHA256SUMS", tmp_path / "dist") == f"{chart}: OK\n"
    notes = Page.read("../CHANGELOG.md").section(__version__).text
    assert (tmp_path / "notes.md").read_text().strip() == notes.strip()
