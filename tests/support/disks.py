"""Small disks that fill up, and a gateway that has every kind of file on one."""

from __future__ import annotations

import os
import shutil
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from itertools import count
from pathlib import Path

import aiohttp
import psutil
import pytest

from support.certificates import Authority
from support.clients.keys import add_key, outcome
from support.daemon.starting import Started, start
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import STEADY, TRUSTING, Gateway, poll, processes_with, quick_lab

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")

_GROWING_FILE = """
import os, sys, time
file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
while True:
    try:
        os.write(file, bytes(4096))
    except OSError:
        time.sleep(0.0005)
"""
_READER = """
import sqlite3, sys
connections = [sqlite3.connect(f"file:{path}?mode=ro", uri=True, isolation_level=None) for path in sys.argv[1:]]
for db in connections:
    db.execute("BEGIN")
    db.execute("SELECT * FROM sqlite_schema").fetchall()
print("reading", flush=True)
sys.stdin.read()
"""


@contextmanager
def small_disk(place: Path, *, ext4: bool = False) -> Iterator[None]:
    """32 MB and 1,024 inodes at `place`, which are gone with all that they hold."""
    place.mkdir()
    source = ["-t", "tmpfs", "-o", "size=32m,nr_inodes=1024,mode=700", "none"]
    if ext4:
        image = place.with_suffix(".image")
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-N", "1024", image, "32M"], check=True)
        source = ["-o", "loop", str(image)]
    if subprocess.run(["mount", *source, place], check=False).returncode:
        pytest.skip("such a disk cannot be mounted here")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)


def fill(file: Path) -> None:
    """Use up all remaining space."""
    with suppress(OSError), file.open("ab", buffering=0) as stuffing:
        while True:
            stuffing.write(b"\0" * 4096)


def use_up_inodes(folder: Path) -> None:
    with suppress(OSError):
        for number in count(len(os.listdir(folder))):
            (folder / f"empty-{number}").touch()


@contextmanager
def kept_full(file: Path) -> Iterator[None]:
    """Fill the disk, and take any space that becomes free, as a node does."""
    fill(file)
    with subprocess.Popen([sys.executable, "-c", _GROWING_FILE, file]) as node:
        try:
            yield
        finally:
            node.kill()


@contextmanager
def reading(*databases: Path) -> Iterator[None]:
    """Hold a read transaction on each database in another process, as a slow export does."""
    command = [sys.executable, "-c", _READER, *databases]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as reader:
        assert reader.stdout.readline() == "reading\n"
        yield


class Furnished:
    """A gateway with TLS, a stored policy, the persistent cache, registry nodes, API keys and a ban. `as_service` runs
    HAProxy as its own unit does."""

    BANNED = "192.0.2.1"

    def __init__(self, gateway: Gateway, session: aiohttp.ClientSession, *, as_service: bool) -> None:
        self.gateway = gateway
        self.session = session
        self.as_service = as_service
        self.urls: dict[str, str] = {}
        """With each key, by its name."""
        self._service: Started | None = None

    async def start_haproxy(self) -> None:
        """Start HAProxy alone, and wait until it listens."""
        options = ("--config", self.gateway.config, "--state", self.gateway.state)
        with (self.gateway.home / "log").open("ab") as log:
            service = self._service = await start("haproxy", *map(str, options), stdout=log, stderr=log)

        async def listens() -> bool:
            assert service.returncode is None, "HAProxy does not start"
            return await self.outcome(self.gateway.url) != "unreachable"

        await poll(listens, what="HAProxy listens")

    async def start(self) -> None:
        if self.as_service:
            await self.start_haproxy()
        await self.gateway.start()

    async def crash(self) -> None:
        """Kill all of the gateway's processes, as a power cut does."""
        if self.gateway.alive:
            await self.gateway.kill()
        for process in processes_with(f"\0{self.gateway.state}/"):
            with suppress(psutil.Error):
                if {_GROWING_FILE, _READER}.isdisjoint(process.cmdline()):
                    process.kill()
        self.gateway.kill_haproxy()
        if self._service is not None:
            await self._service.wait()

    async def stop(self) -> None:
        assert await self.gateway.interrupt() == 0
        await self.crash()  # what is a service's to stop

    def save_state(self) -> Callable[[], None]:
        """Copy the state directory of the stopped gateway. Returns a function that puts the copy back."""
        state, copy = self.gateway.state, self.gateway.home / "saved"
        subprocess.run(["cp", "-a", state, copy], check=True)

        def restore() -> None:
            shutil.rmtree(state)
            subprocess.run(["cp", "-a", copy, state], check=True)

        return restore

    async def outcome(self, url: str, body: object = NONCE) -> str:
        try:
            return await outcome(self.session, url, body)
        except aiohttp.ClientError:
            return "unreachable"

    async def until_served(self, key: str) -> None:
        """Wait until this key's calls are served: by a node, with the persistent cache, and by the relay."""
        url = self.urls[key]

        async def is_served() -> bool:
            calls = (NONCE, rpc("eth_getBlockByNumber", "0x1", False), rpc("eth_newBlockFilter"))
            return not any([await self.outcome(url, call) for call in calls])

        await poll(is_served, what=f"the key {key} is served")
        async with self.session.ws_connect(url) as socket:
            await socket.send_json(rpc("eth_subscribe", "newHeads"))
            assert "result" in await socket.receive_json()

    async def banned(self) -> set[str]:
        return {ban["client"] for ban in (await self.gateway.api("GET", "/api/v1/bans"))["bans"]}


@asynccontextmanager
async def furnished(
    *, disk: str | None = None, as_service: bool = False, nodes: int = 2, keys: int = 2
) -> AsyncIterator[Furnished]:
    """A running one with the nodes evm-1, evm-2, … and the keys key-1, key-2, …. `disk` is a small one's file system."""
    authority = Authority()
    context = ssl.create_default_context(cadata=authority.pem)
    context.check_hostname = False
    connector = aiohttp.TCPConnector(ssl=context, force_close=True)
    async with (
        quick_lab() as lab,
        Gateway(start=False, tls=True) as gateway,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        (gateway.home / "tls.pem").write_text(authority.issue("localhost"))
        gateway.config.write_text(
            f'[gateway]\nlisten = ["{gateway.listen}"]\ntls_certificate = "tls.pem"\nkey_required = true\n'
            f'start_haproxy = {str(not as_service).lower()}\n{STEADY}kind = "evm"\n'
        )
        rig = Furnished(gateway, session, as_service=as_service)
        with small_disk(gateway.state, ext4=disk == "ext4") if disk else nullcontext():
            try:
                await rig.start()
                await gateway.api("PUT", "/api/v1/policies/evm", {"toml": TRUSTING.format(kind="evm")})
                for node in await lab.start(nodes, kind="evm"):
                    await gateway.api(
                        "POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "evm"}
                    )
                for name in (f"key-{number + 1}" for number in range(keys)):
                    rig.urls[name] = await add_key(gateway, name, calls_per_month=10**6)
                await gateway.api("POST", "/api/v1/bans", {"client": rig.BANNED, "seconds": 3600})
                await gateway.until_serving(*(node.id for node in lab.nodes))
                await rig.until_served("key-1")
                yield rig
            finally:
                await rig.crash()
