"""What stands between the clients and the nodes."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import psutil

from consistency import cache_server
from consistency.cache_server import CacheServer
from consistency.checks import delayed_ejections
from consistency.history import Ejection, HealthEvent
from consistency.schedule import Fault
from consistency.workload import Pool, Run
from nodegate.errors import NodegateError
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.reports import parse_info
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import free_port, is_running, remove_folder, until
from support.daemon.starting import Started, start

START_TIMEOUT = 180.0
"""Seconds for a gateway to become ready."""

_HEALTH_EVENTS = ("node-up", "node-degraded", "node-down", "withheld", "released")

_WRONG_DATA = re.compile(r"fork|wrong (?!chain)|missing|incomplete")
"""Matches the reasons for which comparisons eject a node."""

_LAG = re.compile(r"behind|stalled")

RunOnFork = Callable[[Callable[[Run], "Target"]], Awaitable[object]]
"""Runs clients against a target in front of a fork of the run's chain."""


def _nodes_of(event: dict[str, Any]) -> frozenset[str]:
    if event["subject"].startswith("node/"):
        return frozenset({event["subject"].removeprefix("node/")})
    return frozenset(reason.partition(":")[0] for reason in event["data"].get("withheld", ()))


class Target(ABC):
    def __init__(self, run: Run) -> None:
        self.run = run

    @abstractmethod
    def serve(self, pool: Pool) -> AbstractAsyncContextManager[str]:
        """Serve the pool inside this context, at the URL that it yields."""

    def faults(self) -> Sequence[Fault]:
        """The faults of the target's own processes. Called before `serve`."""
        return ()

    def fork_faults(self, run_on_fork: RunOnFork) -> Sequence[Fault]:
        """Further faults, for a workload that has a fork of its chain."""
        return ()

    async def ejections(self) -> Sequence[Ejection] | None:
        """The nodes taken out so far; None if the target does not report them."""
        return None

    async def delayed_ejections(self) -> Sequence[tuple[str, float]]:
        """See `Truth.delayed_ejections`."""
        return ()

    def drained(self, node: str) -> AbstractAsyncContextManager[object]:
        """See `Run.drained`."""
        return nullcontext()


class Direct(Target):
    """No gateway: all clients call the first node."""

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        yield next(iter(pool.nodes.values()))


class Nodegate(Target):
    """`nodegate up` with default settings. `executable` may be that of another version."""

    _ready_path = "/readyz"

    def __init__(self, run: Run, executable: str | None = None, cache: CacheServer | None = None) -> None:
        super().__init__(run)
        self._executable = executable
        self._cache = cache
        self._listen = f"127.0.0.1:{free_port()}"
        self._admin = f"127.0.0.1:{free_port()}"
        self._home = Path()
        self._pool = Pool("", {})
        self._reloads = 0
        self._daemon: asyncio.subprocess.Process | Started | None = None
        self._daemon_lock = asyncio.Lock()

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
            Fault("kill-relay", self._kill_relay, seconds=(1.5, 1.5)),
            Fault("kill-daemon", self._kill_daemon, seconds=(0.5, 3.0)),
        ]
        if cache_server.IS_INSTALLED:
            faults.append(Fault("cache-server", self._use_cache_server, seconds=None))
            faults.append(Fault("kill-cache-server", self._kill_cache_server))
        return faults

    def fork_faults(self, run_on_fork: RunOnFork) -> Sequence[Fault]:
        @asynccontextmanager
        async def share_cache(random: Random) -> AsyncIterator[None]:
            async with self._use_cache_server(random):
                await run_on_fork(partial(Nodegate, executable=self._executable, cache=self._cache))
                yield

        fault = Fault("fork-shares-cache", share_cache, seconds=None, excludes=("cache-server",))
        return [fault] if cache_server.IS_INSTALLED else []

    async def ejections(self) -> Sequence[Ejection]:
        document = await self._get("/api/v1/events?kind=node-down&limit=1000")
        origin = time.time() - self.run.now()
        return [
            Ejection(
                node=event["subject"].removeprefix("node/"),
                at=datetime.fromisoformat(event["at"]).timestamp() - origin,
                reason=event["text"],
                for_wrong_data=_WRONG_DATA.search(event["text"]) is not None,
                for_lag=_LAG.search(event["text"]) is not None,
            )
            for event in document["events"]
        ]

    async def delayed_ejections(self) -> Sequence[tuple[str, float]]:
        kinds = "&".join(f"kind={kind}" for kind in _HEALTH_EVENTS)
        document = await self._get(f"/api/v1/events?{kinds}&limit=1000")
        origin = time.time() - self.run.now()
        events = (
            HealthEvent(
                event["kind"], datetime.fromisoformat(event["at"]).timestamp() - origin, _nodes_of(event)
            )
            for event in document["events"]
        )
        return list(delayed_ejections(events))

    @asynccontextmanager
    async def drained(self, node: str) -> AsyncIterator[None]:
        await self._request("PATCH", f"/api/v1/nodes/{node}", {"intent": "drain"})
        yield
        await self._request("PATCH", f"/api/v1/nodes/{node}", {"intent": "serve"})

    def _write_settings(self) -> None:
        lines = ["[pools.main]", self._pool.settings]
        if self._pool.policy:
            (self._home / "policy.toml").write_text(self._pool.policy)
            lines.append('policy = "policy.toml"')
        if self._reloads:
            # HAProxy is reloaded only if its own configuration changes.
            lines.append(f"server_timeout = {60 + self._reloads}")
        if self._cache is not None:
            lines += ["[cache]", f'url = "{self._cache.url}"']
        for node, url in self._pool.nodes.items():
            lines += ["[[nodes]]", f'id = "{node}"', f'kind = "{self._pool.kind}"', f'url = "{url}"']
            lines.append('pool = "main"')
        (self._home / "nodegate.toml").write_text("\n".join(lines) + "\n")

    async def _start_daemon(self) -> None:
        files = ("--config", str(self._home / "nodegate.toml"), "--state", str(self._home / "s"))
        addresses = ("--listen", self._listen, "--admin", self._admin)
        arguments = ("up", *files, *addresses)
        with (self._home / "log").open("ab") as log:
            if self._executable is None:
                self._daemon = await start(*arguments, stdout=log, stderr=log)
            else:
                self._daemon = await asyncio.create_subprocess_exec(
                    self._executable, *arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log
                )
        await until(self._is_ready, what="the gateway is ready", within=START_TIMEOUT, every=0.1)

    async def _is_ready(self) -> bool:
        assert self._daemon is not None
        if self._daemon.returncode is not None:
            raise RuntimeError(f"nodegate has exited: {(self._home / 'log').read_text()}")
        try:
            await self._get(self._ready_path)
        except (aiohttp.ClientError, OSError):
            return False
        return True

    async def _get(self, path: str) -> Any:
        return await self._request("GET", path)

    async def _request(self, method: str, path: str, document: object = None) -> Any:
        token = (self._home / "s" / "token").read_text().strip()
        async with (
            aiohttp.ClientSession(headers={"Authorization": f"Bearer {token}"}) as session,
            session.request(
                method, f"http://{self._admin}{path}", json=document, raise_for_status=True
            ) as response,
        ):
            body = await response.read()
        return json.loads(body) if response.content_type == "application/json" else body

    def _processes(self) -> list[psutil.Process]:
        """HAProxy and the relay, which outlive the daemon. Their arguments name this gateway's directory."""
        return [
            process
            for process in psutil.process_iter(["cmdline"])
            if any(f"{self._home}/" in word for word in process.info["cmdline"] or ())
            and is_running(process.pid)
        ]

    async def _end_daemon(self) -> None:
        if self._daemon is not None:
            with suppress(ProcessLookupError):
                self._daemon.kill()
            await self._daemon.wait()

    async def _stop(self) -> None:
        await self._kill_all()
        await remove_folder(self._home)

    async def _kill_all(self) -> None:
        await self._end_daemon()
        while processes := await asyncio.to_thread(self._processes):
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            await asyncio.sleep(0.05)

    @asynccontextmanager
    async def _reload(self, _: Random) -> AsyncIterator[None]:
        async with self._daemon_lock:
            assert self._daemon is not None
            self._reloads += 1
            self._write_settings()
            old = await until(self._worker_pid, what="HAProxy responds", every=0.1)
            self._daemon.send_signal(signal.SIGHUP)

            async def is_replaced() -> bool:
                return await self._worker_pid() not in (None, old)

            await until(is_replaced, what="HAProxy has reloaded", every=0.1)
        yield

    @property
    def _socket(self) -> Path:
        return self._home / "s" / "haproxy" / "haproxy.sock"

    async def _worker_pid(self) -> int | None:
        try:
            (reply,) = await RuntimeSocket(self._socket).send([wire.SHOW_INFO])
            return parse_info(reply).pid
        except NodegateError:
            return None

    @asynccontextmanager
    async def _kill_relay(self, _: Random) -> AsyncIterator[None]:
        """Only the daemon restarts the relay, so it is left running meanwhile."""
        async with self._daemon_lock:
            processes = await asyncio.to_thread(self._processes)
            self.run.truth.relay_deaths.append(self.run.now())
            for process in processes:
                if any(word.startswith("nodegate.relay") for word in process.info["cmdline"]):
                    with suppress(psutil.NoSuchProcess):
                        process.kill()
            yield

    @asynccontextmanager
    async def _kill_daemon(self, _: Random) -> AsyncIterator[None]:
        async with self._daemon_lock:
            await self._end_daemon()
            yield
            await self._start_daemon()

    @asynccontextmanager
    async def _use_cache_server(self, _: Random) -> AsyncIterator[None]:
        self._cache = CacheServer()
        self._cache.start()
        try:
            yield
        finally:
            self._cache.kill()

    @asynccontextmanager
    async def _kill_cache_server(self, _: Random) -> AsyncIterator[None]:
        """Has no effect in a run whose cache is on disk."""
        if self._cache is None:
            yield
            return
        self._cache.kill()
        yield
        self._cache.start()
