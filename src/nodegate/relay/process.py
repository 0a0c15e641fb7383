"""The service as a process beside HAProxy: nodegate starts it, takes over one that runs, and replaces it after an upgrade,
or when it has died or hangs."""

from __future__ import annotations

import asyncio
import errno
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import aiohttp

from nodegate import __version__
from nodegate.common.errors import Unavailable
from nodegate.common.programs import spawn_detached
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.runtime.alive import alive, end_processes, find_processes, until
from nodegate.haproxy.runtime.watchdog import HangDetector

MODULE = "nodegate.relay"

KNOWN_MODULES = (MODULE, "nodegate.gateway.subscriptions")
"""A relay of 0.3.0 or earlier, which may still run after an upgrade, has the second on its command line."""

EVERY = 1.0
"""Seconds between two looks whether it runs and responds."""

LATEST = 20.0
"""Seconds after which it starts without a client: from then on it works without nodegate, too."""

START_TIMEOUT = 30.0
"""Seconds until a started service answers."""

STOP_TIMEOUT = 8.0
"""Seconds for telling all clients."""

KILL_TIMEOUT = 1.0
"""Seconds to wait for a killed relay. One that is stuck in the kernel is replaced all the same."""

BACKLOG = 4096
"""Connections of HAProxy that wait for the service."""

PATIENCE = 5.0
"""Seconds for an answer."""


class SubscriptionService:
    """The service for the HAProxy in `paths`, found again by its socket. It starts with its first client, or some time
    after `needed` says that there may be one."""

    def __init__(self, paths: Paths, needed: Callable[[], bool]) -> None:
        self._paths = paths
        self._needed = needed
        self._place, self._log = paths.subscriptions_socket, paths.directory / "subscriptions.log"
        self._waits = False  # for the first client
        self._child: int | None = None

    async def run(self, restarted: Callable[[str], None] = lambda _: None) -> None:
        """Keep it running, for ever; `restarted` gets the reason whenever one that died or hung is replaced. Raises
        Unavailable when it does not start."""
        async with self._session(None) as session:
            hang = await self._kill_if_hung(session)
            state = None if hang else await self.state()
            if hang:
                restarted(hang)
            if state is None or (state["version"], state.get("module")) != (__version__, MODULE):
                await self._start(lazily=not hang)
            while True:
                await asyncio.sleep(EVERY)
                hang = await self._kill_if_hung(session)
                if hang or not self._listens():
                    restarted(hang or "the relay has died, and is started again")
                    await self._start(lazily=False)

    async def stop(self) -> None:
        """End it; its clients are told, unless it hangs."""
        pids = await asyncio.to_thread(find_processes, KNOWN_MODULES, self._paths.directory)
        await end_processes(pids, [signal.SIGTERM, signal.SIGKILL], STOP_TIMEOUT)

    async def ask(self, path: str = "/") -> Any:
        """What it says of itself, None when it does not run. Raises Unavailable when it hangs."""
        if self._waits:
            return None
        try:
            async with self._session(PATIENCE) as session, session.get(path) as response:
                return await response.json()
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if _is_backlog_full(error) or isinstance(error, TimeoutError):
                raise Unavailable("the service for WebSockets does not answer") from error
            return None

    async def state(self) -> Any:
        """The same, None also when it hangs."""
        with suppress(Unavailable):
            return await self.ask()
        return None

    def _session(self, timeout: float | None) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            "http://subscriptions", connector=aiohttp.UnixConnector(str(self._place)),
            timeout=aiohttp.ClientTimeout(total=timeout),
        )  # fmt: skip

    async def _kill_if_hung(self, session: aiohttp.ClientSession) -> str | None:
        """Wait for one response, for as long as the relay is merely slow. If it hangs, kill it, which fails the requests
        that wait for it, and return the reason."""
        probe = asyncio.create_task(_probe(session))
        detector = None
        try:
            while not (await asyncio.wait([probe], timeout=EVERY))[0]:
                if detector is None:
                    detector = HangDetector(
                        await asyncio.to_thread(find_processes, KNOWN_MODULES, self._paths.directory)
                    )
                if found := await asyncio.to_thread(detector.sample):
                    await end_processes(detector.pids, [signal.SIGKILL], KILL_TIMEOUT)
                    return f"the relay hangs: it does not respond and {found.value}; it is replaced"
            return None
        finally:
            probe.cancel()

    async def _start(self, *, lazily: bool) -> None:
        """One that runs serves until the new one takes its place. Where none does, nodegate listens itself, and `lazily` starts it
        only when a client comes. Raises Unavailable when it does not come up."""
        if self._child is not None:
            alive(self._child)  # or one that was killed stays as a zombie
        new = self._paths.new_subscriptions_socket
        new.unlink(missing_ok=True)
        replaces = self._listens()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(new))
            listener.listen(BACKLOG)
            if not replaces:
                new.replace(self._place)
            if lazily and not replaces:
                self._waits = True
                try:
                    # Whether it is needed or not: the first client may come right after the first node.
                    while not await _readable(listener, LATEST) and not self._needed():
                        pass
                finally:
                    self._waits = False
            self._child = pid = self._spawn(listener)

        async def settled() -> bool:
            state = await self.state()
            return not alive(pid) or (state is not None and state["pid"] == pid)

        if not await until(settled, START_TIMEOUT) or not alive(pid):
            raise Unavailable(f"the service for subscriptions does not start: see {self._log}")

    def _listens(self) -> bool:
        with socket.socket(socket.AF_UNIX) as client:
            client.setblocking(False)
            return client.connect_ex(str(self._place)) in {0, errno.EAGAIN}  # or so many are waiting

    def _spawn(self, listener: socket.socket) -> int:
        with suppress(OSError):
            self._log.replace(self._log.with_suffix(".log.1"))  # it may say why the last one ended
        command = [sys.executable, "-m", MODULE, str(self._paths.directory)]
        return spawn_detached(command, stdin=listener.fileno(), log=self._log)


async def _probe(session: aiohttp.ClientSession) -> None:
    """Return once the relay has responded, or is gone. The connection is kept, so that the next probe does not queue
    behind clients."""
    while True:
        try:
            async with session.get("/") as response:
                await response.read()
            return
        except (aiohttp.ClientError, OSError) as error:
            if not _is_backlog_full(error):
                return
        await asyncio.sleep(EVERY)


def _is_backlog_full(error: Exception) -> bool:
    """Whether nobody has accepted a connection for a long time."""
    return isinstance(error, aiohttp.ClientConnectorError) and error.os_error.errno == errno.EAGAIN


async def _readable(listener: socket.socket, patience: float) -> bool:
    """Whether somebody connects within `patience` seconds."""
    came = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(listener, came.set)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(patience):
                await came.wait()
        return came.is_set()
    finally:
        loop.remove_reader(listener)
