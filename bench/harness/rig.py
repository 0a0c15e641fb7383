"""A gateway in a child process, and CPU and memory measurement."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self, TypeVar

import aiohttp
import psutil

from bench.harness.environment import clean_environment, free_port
from nodegate.daemon.wiring import shut_down
from nodegate.errors import NodegateError, Unavailable
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.reports import parse_info
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.relay.cache.state import cache_directory
from nodegate.relay.cache.unconfirmed import Markers

TRUSTING_POLICY = """\
kind = "iri"
[client]
trusted = ["127.0.0.0/8"]
[methods.getNodeInfo]
cache = 0
"""
"""The default policy with full validation, but no limits for the benchmark's single client address, and no response
cache, so that every request reaches a node."""

T = TypeVar("T")

START_TIMEOUT = 180.0
"""Seconds; 10,000 nodes take a minute on a busy machine."""

QUIET_SECONDS, QUIET_CORES = 0.2, 0.1
"""A proxy has finished its background work once it uses less than this share of a core for that long."""

NODEGATE = (sys.executable, "-m", "nodegate")


async def until(
    check: Callable[[], Awaitable[T]], *, what: str, timeout: float = 60.0, interval: float = 0.05
) -> T:
    """Poll until the result is truthy, and return it. Raises Unavailable after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := await check()):
        if time.monotonic() > deadline:
            raise Unavailable(f"not within {timeout:g} s: {what}")
        await asyncio.sleep(interval)
    return result


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Resource use of a group of processes: total CPU seconds (user and system), resident bytes, bytes read from disks,
    and monotonic time."""

    cpu: float
    memory: int
    disk_reads: int
    at: float

    @classmethod
    def of(cls, *pids: int) -> Usage:
        """The usage of these processes now. Raises Unavailable when one has ended."""
        try:
            found = [psutil.Process(pid) for pid in pids]
            cpu = sum(map(_cpu_seconds, found))
            disk_reads = sum(map(_disk_reads, found))
            memory = sum(process.memory_info().rss for process in found)
        except psutil.NoSuchProcess as error:
            raise Unavailable(f"process {error.pid} has ended before it was measured") from error
        return cls(cpu=cpu, memory=memory, disk_reads=disk_reads, at=time.monotonic())

    @classmethod
    def of_family(cls, pid: int) -> Usage:
        """The usage of a process and its descendants. Raises Unavailable if one has exited."""
        try:
            children = psutil.Process(pid).children(recursive=True)
        except psutil.NoSuchProcess as error:
            raise Unavailable(f"process {pid} has ended before it was measured") from error
        return cls.of(pid, *(child.pid for child in children))

    def cores_since(self, before: Usage) -> float:
        """CPU seconds per second since `before`."""
        return (self.cpu - before.cpu) / (self.at - before.at)


def proportional_memory(pid: int) -> int:
    """The bytes of a process and its descendants, with each shared page divided among those that share it."""
    process = psutil.Process(pid)
    return sum(each.memory_full_info().pss for each in (process, *process.children(recursive=True)))


async def until_quiet(pid: int) -> Usage:
    """Wait until a process and its descendants have finished their background work, and return their usage."""

    async def has_finished() -> Usage | None:
        before = Usage.of_family(pid)
        await asyncio.sleep(QUIET_SECONDS)
        after = Usage.of_family(pid)
        return after if after.cores_since(before) < QUIET_CORES else None

    usage = await until(has_finished, what=f"process {pid} is idle", interval=0)
    assert usage is not None
    return usage


def _cpu_seconds(process: psutil.Process) -> float:
    """Including its children that have ended. Its own time comes from its CPU clock, since /proc counts in steps of
    10 ms. Raises NoSuchProcess."""
    times = process.cpu_times()
    clock = ~process.pid << 3 | 2  # as clock_getcpuclockid(3) makes it on Linux
    try:
        return time.clock_gettime(clock) + float(times.children_user + times.children_system)
    except OSError as error:
        raise psutil.NoSuchProcess(process.pid) from error


def _disk_reads(process: psutil.Process) -> int:
    with suppress(psutil.AccessDenied):  # another user's, or a zombie
        return int(process.io_counters().read_bytes)
    return 0


class Daemon:
    """`nodegate up` in a child process, with its own directory, ports and HAProxy. Use it as an async context manager,
    which always cleans up."""

    def __init__(self, directory: Path, settings: str) -> None:
        directory.mkdir(exist_ok=True)
        self.state = directory / "s"
        self.url = f"http://127.0.0.1:{free_port()}"
        self._admin = f"127.0.0.1:{free_port()}"
        self._log = directory / "log"
        self._config = directory / "nodegate.toml"
        self._config.write_text(settings, encoding="utf-8")
        self._process: asyncio.subprocess.Process | None = None

    @property
    def pid(self) -> int:
        """nodegate's process id."""
        assert self._process is not None
        return self._process.pid

    @property
    def admin_url(self) -> str:
        """The base URL of its admin API and dashboard."""
        return f"http://{self._admin}"

    @property
    def runtime(self) -> RuntimeSocket:
        """The runtime socket of its HAProxy."""
        return RuntimeSocket(self.state / "haproxy" / "haproxy.sock")

    async def haproxy_pid(self) -> int:
        """The process that carries the traffic."""
        return await worker_pid(self.runtime)

    async def __aenter__(self) -> Self:
        try:
            await self._start()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._process is not None:
            with suppress(NodegateError):
                await shut_down(self.state)
            if self._process.returncode is None:
                with suppress(ProcessLookupError):
                    self._process.kill()
            await self._process.wait()
            with suppress(NodegateError):
                await shut_down(self.state)

    async def _start(self) -> None:
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *NODEGATE,
                "up",
                "-c",
                str(self._config),
                "--state",
                str(self.state),
                "--listen",
                self.url.removeprefix("http://"),
                "--admin",
                self._admin,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=clean_environment(),
            )
        await until(self._ready, what="nodegate is ready", timeout=START_TIMEOUT, interval=0.2)

    async def _ready(self) -> bool:
        assert self._process is not None
        if self._process.returncode is not None:
            last = self.read_log().strip().splitlines()[-1:]
            raise Unavailable(f"nodegate did not start: {last[0] if last else 'no output'}")
        try:
            await self.get("/readyz")
        except Unavailable:
            return False
        return True

    def read_log(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")

    async def get(self, path: str) -> bytes:
        """GET a path of the admin API and return the body. Raises Unavailable."""
        try:
            headers = {"Authorization": f"Bearer {(self.state / 'token').read_text().strip()}"}
            async with (
                aiohttp.ClientSession(headers=headers) as session,
                session.get(f"http://{self._admin}{path}") as response,
            ):
                body = await response.read()
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable(f"{path}: {error}") from error
        if response.status != 200:
            raise Unavailable(f"{path}: status {response.status}")
        return body

    async def command(self, *arguments: str) -> str:
        """Run a `nodegate` command on this gateway and return its output. Raises Unavailable."""
        process = await asyncio.create_subprocess_exec(
            *NODEGATE,
            *arguments,
            "--state",
            str(self.state),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=clean_environment(),
        )
        output, errors = await process.communicate()
        if process.returncode:
            raise Unavailable(f"nodegate {' '.join(arguments)}: {errors.decode().strip()}")
        return output.decode()

    async def status(self) -> dict[str, Any]:
        """What `nodegate status --json` prints."""
        document: dict[str, Any] = json.loads(await self.get("/api/v1/status"))
        return document

    async def serves(self, pool: str, count: int) -> bool:
        """True if HAProxy reports at least `count` of the pool's servers as running and administratively enabled."""
        (reply,) = await self.runtime.send([f"{wire.SHOW_SERVERS} pool_{pool}"])
        rows = [line.split() for line in reply.splitlines()]
        header = next((row[1:] for row in rows if row[:1] == ["#"]), [])
        if not header:
            return False  # HAProxy does not know the pool yet
        running = header.index("srv_op_state")
        administrative = header.index("srv_admin_state")
        return (
            sum(len(row) > 6 and (row[running], row[administrative]) == ("2", "0") for row in rows) >= count
        )

    async def until_confirmed(self) -> None:
        """Wait until a second node has had the calls of the last backfill."""

        async def has_no_backlog() -> bool:
            return not Markers(cache_directory(self.state)).pools()

        await until(has_no_backlog, what="the cache's entries are confirmed")

    async def metrics(self) -> dict[str, float]:
        """The daemon's metrics, by name with labels as they are written."""
        text = (await self.get("/metrics")).decode()
        return {match[1]: float(match[2]) for match in re.finditer(r"^([^#\s].*) (\S+)$", text, re.MULTILINE)}


async def worker_pid(runtime: RuntimeSocket) -> int:
    """The process id of the HAProxy that listens there."""
    (reply,) = await runtime.send([wire.SHOW_INFO])
    return parse_info(reply).pid
