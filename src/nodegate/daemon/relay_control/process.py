"""Supervises the relay: starts it, adopts a running one, and replaces it after an upgrade, a crash or a hang."""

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
from nodegate.base.files.reserve import release_inodes
from nodegate.base.pace import until_tick, wait_at_most
from nodegate.base.process.programs import spawn_detached
from nodegate.errors import Unavailable
from nodegate.haproxy.config.releases import is_too_old
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import alive, end_processes, find_processes, is_listening, until
from nodegate.haproxy.runtime.watchdog import HangDetector
from nodegate.relay import BACKLOG, REVISION

MODULE = "nodegate.relay"

KNOWN_MODULES = (MODULE, "nodegate.gateway.subscriptions")
"""The module names by which a relay's process is recognised. The second is its former name, under which an old
relay must still be found to be stopped."""

CHECK_INTERVAL = 1.0
"""Seconds between liveness checks."""

EXIT_DELAY = 0.01
"""Seconds to wait after a dying relay has closed its connections. By then its listening socket is closed too, so the
next liveness check finds it dead."""

LAZY_START_DELAY = 20.0
"""The relay normally starts on its first client. If a pool needs it, it starts after this many seconds even without
one, so that it is already running should the daemon go down."""

START_TIMEOUT = 30.0
"""Seconds for a new relay to respond."""

STOP_TIMEOUT = 8.0
"""Seconds that a stopping relay gets to notify all its clients."""

KILL_TIMEOUT = 1.0
"""Seconds to wait for a killed relay. One that is stuck in the kernel is replaced all the same."""

QUERY_TIMEOUT = 5.0
"""Seconds for a response to `query`."""


class RelayProcess:
    """Starts, supervises and stops the relay process of one HAProxy. A running relay is found through its Unix socket.

    The relay starts when its first client connects, or some time after the callback `needed` returns True."""

    def __init__(self, paths: Paths, needed: Callable[[], bool]) -> None:
        self._paths = paths
        self._needed = needed
        self._socket_path = paths.subscriptions_socket
        self._log = paths.relay_log
        self._is_deferred = False  # the start waits for the first client
        self._child: int | None = None

    async def upgrade(self) -> None:
        """Replace a running relay that runs other code than this daemon. Call this before HAProxy gets new policies,
        because the old relay's copy of the guard may reject them. After a failure, `run` tries again and reports
        why."""
        if (state := await self.state()) is None:
            return
        if is_too_old(state["version"]):
            # It has outlived its HAProxy, as after `systemctl stop`, and cannot hand anything over.
            await self.stop()
        elif _is_outdated(state):
            with suppress(Unavailable):
                await self._start(lazily=False)

    async def run(self, restarted: Callable[[str], None] = lambda _: None) -> None:
        """Replace a dead or hung relay, calling `restarted` with the reason. Raises Unavailable if it cannot start."""
        async with self._session(None) as session:
            hang = await self._kill_if_hung(session)
            if hang:
                state = None
                restarted(hang)
            else:
                state = await self.state()
            if state is None or _is_outdated(state):
                await self._start(lazily=not hang)
            while True:
                await self._wait_for_next_check()
                hang = await self._kill_if_hung(session)
                if hang or not is_listening(self._socket_path):
                    restarted(hang or "the relay died; restarting it")
                    await self._start(lazily=False)

    async def stop(self) -> None:
        """Stop the relay. It notifies its clients, unless it hangs."""
        pids = await asyncio.to_thread(find_processes, KNOWN_MODULES, self._paths.directory)
        await end_processes(pids, [signal.SIGTERM, signal.SIGKILL], STOP_TIMEOUT)

    async def query(self, path: str = "/") -> Any:
        """Fetch the relay's state; None if it is not running. Raises Unavailable if it hangs."""
        if self._is_deferred:
            return None
        try:
            async with self._session(QUERY_TIMEOUT) as session, session.get(path) as response:
                return await response.json()
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if _is_backlog_full(error) or isinstance(error, TimeoutError):
                raise Unavailable("the relay does not respond") from error
            return None

    async def state(self) -> Any:
        """Fetch the relay's state; None if the relay is not running or hangs."""
        with suppress(Unavailable):
            return await self.query()
        return None

    def _session(self, timeout: float | None) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            "http://subscriptions",
            connector=aiohttp.UnixConnector(str(self._socket_path)),
            timeout=aiohttp.ClientTimeout(total=timeout),
        )

    async def _wait_for_next_check(self) -> None:
        """Sleep until the next liveness check, but return early if the relay dies. Until the daemon takes over the dead
        relay's socket, every request that HAProxy sends there fails."""
        with socket.socket(socket.AF_UNIX) as client:
            client.setblocking(False)
            if client.connect_ex(str(self._socket_path)) != 0:
                await asyncio.sleep(CHECK_INTERVAL)
            elif await _readable(client, until_tick(CHECK_INTERVAL)):
                await asyncio.sleep(EXIT_DELAY)

    async def _kill_if_hung(self, session: aiohttp.ClientSession) -> str | None:
        """Wait for the relay to answer one request. If it turns out to hang, kill it, which fails its open requests,
        and return a message that says why. Otherwise return None."""
        probe = asyncio.create_task(_probe(session))
        detector = None
        try:
            while not (await asyncio.wait([probe], timeout=CHECK_INTERVAL))[0]:
                if detector is None:
                    detector = HangDetector(
                        await asyncio.to_thread(find_processes, KNOWN_MODULES, self._paths.directory)
                    )
                if symptom := await asyncio.to_thread(detector.sample):
                    await end_processes(detector.pids, [signal.SIGKILL], KILL_TIMEOUT)
                    return f"the relay hangs: it does not respond and {symptom.value}; it is replaced"
            return None
        finally:
            probe.cancel()

    async def _start(self, *, lazily: bool) -> None:
        """Start a relay process. A running relay keeps serving until the new one takes over.

        If none runs, the daemon opens the socket first, so that connections queue. With `lazily`, it then delays the
        start until a client connects. Raises Unavailable if the relay does not come up."""
        if self._child is not None:
            # Reap the previous relay's process, which would otherwise stay a zombie.
            alive(self._child)
        new = self._paths.new_subscriptions_socket
        new.unlink(missing_ok=True)
        release_inodes(new)
        replaces = is_listening(self._socket_path)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(new))
            listener.listen(BACKLOG)
            if not replaces:
                self._paths.ready_socket.unlink(missing_ok=True)
                # Point the path of the requests socket at the subscriptions socket, so that HAProxy's requests queue
                # there until the relay opens a socket of its own for them.
                self._paths.new_requests_socket.unlink(missing_ok=True)
                self._paths.new_requests_socket.symlink_to(self._socket_path.name)
                self._paths.new_requests_socket.replace(self._paths.requests_socket)
                new.replace(self._socket_path)
            if lazily and not replaces:
                # Before the very first start, show the relay as ready, so that requests wait for it. During later
                # restarts, the requests that can do without the relay bypass it.
                if self._child is None:
                    self._paths.ready_socket.symlink_to(self._paths.requests_socket.name)
                self._is_deferred = True
                try:
                    # Keep listening even while no pool needs the relay: the first client may come right after the first
                    # node is added.
                    while not await _readable(listener, LAZY_START_DELAY) and not self._needed():
                        pass
                finally:
                    self._is_deferred = False
            self._child = pid = self._spawn(listener)

        async def settled() -> bool:
            state = await self.state()
            return not alive(pid) or (state is not None and state["pid"] == pid)

        if not await until(settled, START_TIMEOUT) or not alive(pid):
            raise Unavailable(f"the relay failed to start: see {self._log}")

    def _spawn(self, listener: socket.socket) -> int:
        with suppress(OSError):
            # Keep the old log: it may show why the last relay ended.
            self._log.replace(self._log.with_suffix(".log.1"))
        # Free reserved inodes for the log file now. Those freed for the socket may be gone, because a deferred start
        # can come much later.
        release_inodes(self._log)
        command = [sys.executable, "-m", MODULE, str(self._paths.directory)]
        return spawn_detached(command, stdin=listener.fileno(), log=self._log)


def _is_outdated(state: Any) -> bool:
    return (state["version"], state["revision"]) != (__version__, REVISION)


async def _probe(session: aiohttp.ClientSession) -> None:
    """Wait until the relay answers a request, or is gone. The `session` keeps its connection open, so that later probes
    do not queue behind clients' new connections."""
    while True:
        try:
            async with session.get("/") as response:
                await response.read()
            return
        except (aiohttp.ClientError, OSError) as error:
            if not _is_backlog_full(error):
                return
        await asyncio.sleep(CHECK_INTERVAL)


def _is_backlog_full(error: Exception) -> bool:
    """Whether a connection failed because the relay's listen backlog is full, which means that it has accepted none for
    a long time."""
    return isinstance(error, aiohttp.ClientConnectorError) and error.os_error.errno == errno.EAGAIN


async def _readable(watched: socket.socket, seconds: float) -> bool:
    """Wait up to `seconds` for a listener's next connection, or for a connection's end. Return whether that came."""
    readable = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(watched, readable.set)
    try:
        await wait_at_most(seconds, readable.wait())
        return readable.is_set()
    finally:
        loop.remove_reader(watched)
