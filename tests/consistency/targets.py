"""What stands between the clients and the nodes."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from datetime import datetime
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import psutil

from consistency.history import Ejection
from consistency.schedule import Fault
from consistency.workload import Pool, Run
from support import free_port, is_running, remove_folder, until
from support.valkey import BINARY as CACHE_SERVER

START_TIMEOUT = 180.0
"""Seconds for a gateway to become ready."""

_WRONG_DATA = re.compile(r"fork|wrong (?!chain)|missing|incomplete")
"""Matches the reasons for which comparisons eject a node."""


class Target(ABC):
    def __init__(self, run: Run) -> None:
        self.run = run

    @abstractmethod
    def serve(self, pool: Pool) -> AbstractAsyncContextManager[str]:
        """Serve the pool inside this context, at the URL that it yields."""

    def faults(self) -> Sequence[Fault]:
        """The faults of the target's own processes. Called before `serve`."""
        return ()

    async def ejections(self) -> Sequence[Ejection] | None:
        """The nodes taken out so far; None if the target does not report them."""
        return None


class Direct(Target):
    """No gateway: all clients call the first node."""

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        yield next(iter(pool.nodes.values()))


class Nodegate(Target):
    """`nodegate up` with default settings. `executable` may be that of another version."""

    def __init__(self, run: Run, executable: str | None = None) -> None:
        super().__init__(run)
        self._command = (executable,) if executable else (sys.executable, "-m", "nodegate")
        self._listen = f"127.0.0.1:{free_port()}"
        self._admin = f"127.0.0.1:{free_port()}"
        self._home = Path()
        self._pool = Pool("", {})
        self._reloads = 0
        self._daemon: subprocess.Popen[bytes] | None = None
        self._daemon_lock = asyncio.Lock()
        self._cache_port: int | None = None
        self._cache_server: subprocess.Popen[bytes] | None = None

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        self._pool = pool
        self._home = Path(tempfile.mkdtemp(prefix="ngc-"))
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._stop)
            self._write_settings()
            await self._start_daemon()
            yield f"http://{self._listen}"

    def faults(self) -> Sequence[Fault]:
        faults = [
            Fault("reload", self._reload, seconds=(0.0, 0.0)),
            Fault("kill-relay", self._kill_relay, seconds=(0.0, 0.0)),
            Fault("kill-daemon", self._kill_daemon, seconds=(0.5, 3.0)),
        ]
        if CACHE_SERVER is not None:
            faults.append(Fault("cache-server", self._use_cache_server, seconds=None))
            faults.append(Fault("kill-cache-server", self._kill_cache_server))
        return faults

    async def ejections(self) -> Sequence[Ejection]:
        document = await self._get("/api/v1/events?kind=node-down&limit=1000")
        origin = time.time() - self.run.now()
        return [
            Ejection(
                node=event["subject"].removeprefix("node/"),
                at=datetime.fromisoformat(event["at"]).timestamp() - origin,
                reason=event["text"],
                for_wrong_data=_WRONG_DATA.search(event["text"]) is not None,
            )
            for event in document["events"]
        ]

    def _write_settings(self) -> None:
        lines = ["[pools.main]"]
        if self._pool.policy:
            (self._home / "policy.toml").write_text(self._pool.policy)
            lines.append('policy = "policy.toml"')
        if self._reloads:
            # HAProxy is reloaded only if its own configuration changes.
            lines.append(f"server_timeout = {60 + self._reloads}")
        if self._cache_port is not None:
            lines += ["[cache]", f'url = "redis://127.0.0.1:{self._cache_port}/0"']
        for node, url in self._pool.nodes.items():
            lines += ["[[nodes]]", f'id = "{node}"', f'kind = "{self._pool.kind}"', f'url = "{url}"']
            lines.append('pool = "main"')
        (self._home / "nodegate.toml").write_text("\n".join(lines) + "\n")

    async def _start_daemon(self) -> None:
        files = ("--config", str(self._home / "nodegate.toml"), "--state", str(self._home / "s"))
        addresses = ("--listen", self._listen, "--admin", self._admin)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("NODEGATE_")}
        with (self._home / "log").open("ab") as log:
            self._daemon = subprocess.Popen(  # noqa: ASYNC220
                [*self._command, "up", *files, *addresses],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
            )
        await until(self._is_ready, what="the gateway is ready", within=START_TIMEOUT, every=0.1)

    async def _is_ready(self) -> bool:
        assert self._daemon is not None
        if self._daemon.poll() is not None:
            raise RuntimeError(f"nodegate has exited: {(self._home / 'log').read_text()}")
        try:
            await self._get("/readyz")
        except (aiohttp.ClientError, OSError):
            return False
        return True

    async def _get(self, path: str) -> Any:
        token = (self._home / "s" / "token").read_text().strip()
        async with (
            aiohttp.ClientSession(headers={"Authorization": f"Bearer {token}"}) as session,
            session.get(f"http://{self._admin}{path}", raise_for_status=True) as response,
        ):
            body = await response.read()
        return json.loads(body) if response.content_type == "application/json" else body

    def _processes(self) -> list[psutil.Process]:
        """This gateway's processes, which all name its directory. HAProxy and the relay outlive the daemon."""
        return [
            process
            for process in psutil.process_iter(["cmdline"])
            if any(f"{self._home}/" in word for word in process.info["cmdline"] or ())
            and is_running(process.pid)
        ]

    async def _stop(self) -> None:
        if self._daemon is not None:
            _kill(self._daemon)
        while processes := self._processes():
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            await asyncio.sleep(0.05)
        await remove_folder(self._home)

    @asynccontextmanager
    async def _reload(self, _: Random) -> AsyncIterator[None]:
        async with self._daemon_lock:
            assert self._daemon is not None
            self._reloads += 1
            self._write_settings()
            self._daemon.send_signal(signal.SIGHUP)
        yield

    @asynccontextmanager
    async def _kill_relay(self, _: Random) -> AsyncIterator[None]:
        for process in self._processes():
            if any(word.startswith("nodegate.relay") for word in process.info["cmdline"]):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
        yield

    @asynccontextmanager
    async def _kill_daemon(self, _: Random) -> AsyncIterator[None]:
        async with self._daemon_lock:
            assert self._daemon is not None
            _kill(self._daemon)
            yield
            await self._start_daemon()

    @asynccontextmanager
    async def _use_cache_server(self, _: Random) -> AsyncIterator[None]:
        self._cache_port = free_port()
        self._start_cache_server()
        try:
            yield
        finally:
            assert self._cache_server is not None
            _kill(self._cache_server)

    def _start_cache_server(self) -> None:
        assert CACHE_SERVER is not None
        command = [CACHE_SERVER, "--port", str(self._cache_port), "--bind", "127.0.0.1", "--save", ""]
        self._cache_server = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    @asynccontextmanager
    async def _kill_cache_server(self, _: Random) -> AsyncIterator[None]:
        """Has no effect in a run whose cache is on disk."""
        if self._cache_server is None:
            yield
            return
        _kill(self._cache_server)
        yield
        self._start_cache_server()


def _kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()
