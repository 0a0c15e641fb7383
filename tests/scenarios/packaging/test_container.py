"""The container image: built by buildah on a bare Debian 13, and a gateway in it."""

from __future__ import annotations

import asyncio
import os
import resource
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from nodegate.haproxy.guard import library
from nodegate.lab.lab import Lab
from support import free_port, until
from support.hosts.hostimage import NEXT, base, overlay
from support.hosts.wayout import way_out
from support.packages.bytecode import LIST_UNCOMPILED

ROOT = Path(__file__).parents[3]
BASE = "docker.io/library/debian:trixie-slim"

LIMITS = (
    "--ulimit", "nofile={0}:{0}".format(resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
    "--ulimit", "nproc=4096:4096",
)  # fmt: skip
"""buildah gives a process 1,024 open files, Docker as many as it wants. Its own number of processes, up to 1,048,576, is more
than a machine may grant."""

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(
        os.geteuid() != 0 or shutil.which("buildah") is None,
        reason="needs root and the Debian package buildah",
    ),
]


@dataclass(frozen=True)
class Buildah:
    """buildah with a store of its own."""

    home: Path

    def command(self, *words: str) -> tuple[str, ...]:
        store = (
            "--storage-driver",
            "overlay",
            "--root",
            f"{self.home}/store",
            "--runroot",
            f"{self.home}/run",
        )
        return ("buildah", *store, *words)

    def __call__(self, *words: str) -> str:
        done = subprocess.run(self.command(*words), capture_output=True, text=True, check=False, timeout=900)
        assert done.returncode == 0, done.stderr[-3000:]
        return done.stdout.strip()


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Buildah]:
    """The image `nodegate`, with a base of the name that the Dockerfile uses."""
    home = tmp_path_factory.mktemp("buildah")
    buildah = Buildah(home)
    with way_out("127.0.0.1") as way:
        with overlay(home / "base", base(NEXT)) as root:
            way.show(root)
            container = buildah("from", "scratch")
            buildah("add", "--quiet", container, str(root), "/")
            buildah("commit", "--quiet", "--rm", container, BASE)
        options = ("--isolation", "chroot", "--pull-never", "--quiet", "--tag", "nodegate")
        buildah("build", *LIMITS, *options, str(ROOT))
    yield buildah
    shutil.rmtree(home)


async def test_a_gateway_in_a_container_serves_and_keeps_its_state(image: Buildah, tmp_path: Path) -> None:
    clients, admin = (f"127.0.0.1:{free_port()}" for _ in range(2))
    state = tmp_path / "state"
    state.mkdir()
    os.chown(state, 14267, 14267)
    container = image("from", "--pull-never", *LIMITS, "nodegate")

    def inside(*words: str) -> tuple[str, ...]:
        volume = f"{state}:/var/lib/nodegate"
        return image.command(
            "run", "--isolation", "chroot", "--volume", volume, container, "--", "nodegate", *words
        )

    async def answers(method: str, url: str, **more: Any) -> bool:
        async with aiohttp.ClientSession() as client:
            try:
                async with client.request(method, url, **more) as answer:
                    return answer.status == 200
            except aiohttp.ClientError:
                return False

    async def is_up_or_ended() -> bool:
        return gateway.returncode is not None or await answers("GET", f"http://{admin}/healthz")

    async def serves() -> bool:
        asked = {"command": "getNodeInfo"}
        return await answers("POST", f"http://{clients}", json=asked, headers={"X-IOTA-API-Version": "1"})

    async with Lab() as lab:
        (node,) = await lab.start(1)
        for is_new in (True, False):
            gateway = await asyncio.create_subprocess_exec(
                *inside("up", "--listen", clients, "--admin", admin)
            )
            try:
                await until(is_up_or_ended, what="nodegate is up")
                if is_new:  # the second time it knows the node
                    added = inside("nodes", "add", node.url, "--kind", "iri")
                    await asyncio.to_thread(subprocess.run, added, check=True)
                await until(serves, what="the gateway serves")
            finally:
                for process in psutil.Process(gateway.pid).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):  # an old HAProxy ends when it likes
                        if process.name() == "nodegate":
                            process.send_signal(signal.SIGINT)  # as the container's runtime does
                assert await gateway.wait() == 0


def test_the_image_has_debians_haproxy(image: Buildah) -> None:
    container = image("from", "--pull-never", *LIMITS, "nodegate")
    assert "+deb13" in image("run", "--isolation", "chroot", container, "--", "nodegate", "version")


def test_the_image_has_a_numeric_user_and_only_the_guard_of_its_architecture(image: Buildah) -> None:
    assert (
        image("inspect", "--type", "image", "--format", "{{.OCIv1.Config.User}}", "nodegate") == "14267:14267"
    )
    container = image("from", "--pull-never", *LIMITS, "nodegate")
    find = ("find", "/opt/nodegate", "-name", "libguard-*.so", "-printf", "%f\n")
    libraries = image("run", "--isolation", "chroot", container, "--", *find)
    assert libraries.split() == [library.FILE.name]


def test_the_image_has_bytecode(image: Buildah) -> None:
    container = image("from", "--pull-never", *LIMITS, "nodegate")
    assert (
        image("run", "--isolation", "chroot", container, "--", "/opt/nodegate/bin/python", *LIST_UNCOMPILED)
        == ""
    )


def test_a_container_with_a_read_only_state_directory_exits_with_an_error(
    image: Buildah, tmp_path: Path
) -> None:
    os.chown(tmp_path, 14267, 14267)
    container = image("from", "--pull-never", *LIMITS, "nodegate")
    volume = f"{tmp_path}:/var/lib/nodegate:ro"
    said = subprocess.run(
        image.command("run", "--isolation", "chroot", "--volume", volume, container, "--", "nodegate", "up"),
        capture_output=True,
        text=True,
        check=False,
    )
    assert said.returncode == 4
    assert "nodegate: state directory /var/lib/nodegate is on a read-only file system" in said.stderr
