"""The HAProxy process: validate, start, reload, stop. It runs in its own session with its output in a file, so that
neither a signal to nodegate nor a closed terminal affects it."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import signal
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

from nodegate.base.process.programs import spawn_detached
from nodegate.errors import Conflict, Malformed, NodegateError, Refused, Unavailable, Unsafe
from nodegate.haproxy.config.frontend.listeners import CLIENTS
from nodegate.haproxy.config.frontend.log_format import DESCRIPTOR
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.protocol import reports, streams, wire
from nodegate.haproxy.protocol.reports import summarize_errors
from nodegate.haproxy.runtime import logpipe
from nodegate.haproxy.runtime.alive import alive, end_processes, gone, send_signal, until
from nodegate.haproxy.runtime.binary import Binary, needs_second_trip
from nodegate.haproxy.runtime.listeners import LISTEN_ERRORS, Listeners, offered_addresses, wait_for_addresses
from nodegate.haproxy.runtime.socket import RuntimeSocket

START_TIMEOUT = 30.0
"""Seconds to wait for HAProxy to respond after a start or reload. With 10,000 servers, a busy machine needs 2
seconds."""

VALIDATE_TIMEOUT = 120.0
"""The timeout in seconds for validating a configuration with `haproxy -c`. The daemon applies no change meanwhile."""

TERM_TIMEOUT = 5.0
"""Seconds between SIGTERM and SIGKILL."""

IDLE_GRACE = 3.0
"""Seconds that a stopping HAProxy keeps idle connections open after its last request, because a client may be about to
use one."""

SOCKET_PATH_LIMIT = 97
"""The longest path of a UNIX socket that HAProxy can bind: the kernel's 108 bytes, less the suffix of the temporary
name under which HAProxy binds it first."""

REEXEC_TIMEOUT = 1.0
"""Seconds for which dropped connections to HAProxy's master socket are retried. The master drops them when it
re-executes itself, after each change of workers."""

_POLL_INTERVAL = 0.02
_IN_USE = re.compile(r"\(Address already in use\)(?: for)? \[(?P<place>[^\]]+(?:\]:\d+)?)\]")
_HINTS = {
    "Cannot raise FD limit": "lower gateway.maxconn, or allow this user more open files (ulimit -n)",
    "Cannot create receiving socket": "HAProxy may not open sockets here",
}


class HaproxyProcess:
    """One HAProxy, identified by the sockets in `paths.directory` regardless of who started it."""

    def __init__(self, binary: Binary, paths: Paths) -> None:
        self.binary = binary
        self.paths = paths
        self.runtime = RuntimeSocket(paths.runtime_socket)
        self.master = RuntimeSocket(paths.master_socket)
        self.listeners = Listeners(paths.runtime_socket, paths.listeners_socket)
        self._children: tuple[int, ...] = ()

    async def validate(self, file: Path) -> None:
        """Have HAProxy check the configuration `file`. Raises Unsafe with its message, Unavailable if it hangs."""
        process = await asyncio.create_subprocess_exec(
            self.binary.path,
            "-c",
            "-f",
            file,
            env=self.binary.full_environment(),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            output, _ = await asyncio.wait_for(process.communicate(), VALIDATE_TIMEOUT)
        except TimeoutError:
            process.kill()
            await process.wait()
            raise Unavailable(
                f"HAProxy did not finish checking {file} within {VALIDATE_TIMEOUT:g} s"
            ) from None
        except BaseException:
            process.kill()
            raise
        if process.returncode != 0:
            raise Unsafe(f"HAProxy rejected {file}: {summarize_errors(output.decode(errors='replace'))}")

    async def processes(self) -> reports.Processes | None:
        """Return the pids of HAProxy's master and workers, or None if no master runs. Raises Unavailable if the master
        hangs."""
        loop = asyncio.get_running_loop()
        deadline: float | None = None
        while True:
            try:
                return reports.parse_processes(await self.master.ask(wire.SHOW_PROCESSES))
            except (Unavailable, Malformed) as error:
                cause = error.__cause__
                if isinstance(cause, FileNotFoundError | ConnectionRefusedError):
                    return None
                # HAProxy's master drops connections while it re-executes itself, so the query is retried for a while.
                # That time counts from the first failure, which may itself come late if the master is busy.
                if deadline is None:
                    deadline = loop.time() + REEXEC_TIMEOUT
                if isinstance(cause, TimeoutError) or loop.time() > deadline:
                    raise Unavailable(f"HAProxy's master does not respond: {error}") from error
            await asyncio.sleep(_POLL_INTERVAL)

    async def start(self, listen: Iterable[str]) -> int:
        """Start HAProxy on `paths.config`, wait until it responds, and return the master's pid. Raises Conflict if an
        address in `listen` is in use, Unsafe if HAProxy rejects the configuration, Unavailable if it does not come
        up."""
        for path in (self.paths.runtime_socket, self.paths.master_socket, self.paths.exporter_socket):
            if len(os.fsencode(path)) > SOCKET_PATH_LIMIT:
                raise Unsafe(f"{path} is too long for a UNIX socket: choose a shorter --state directory")
        try:
            return await self._launch(listen)
        except (Conflict, Unavailable):
            # HAProxy has failed to start. If its configuration is the cause, `haproxy -c` now yields a more specific
            # error. That check is not run before every start, because it takes as long as the start itself.
            await self.validate(self.paths.config)
            raise

    async def _launch(self, listen: Iterable[str]) -> int:
        await wait_for_addresses(listen, self.listeners.addresses)
        inherits = bool(self.listeners.addresses)
        offset = self.paths.log.stat().st_size if self.paths.log.exists() else 0
        # This call reaps the previous HAProxy and its log writer, if they have died.
        await gone(self._children)
        pid = self._spawn(inherits=inherits)

        async def settled() -> bool:
            return not alive(pid) or (await self.responds() and await self.processes() is not None)

        try:
            if not await until(settled, START_TIMEOUT):
                raise Unavailable(f"HAProxy does not respond {START_TIMEOUT:g} s after its start")
            if not alive(pid):
                raise self._failure(offset)
        except BaseException:
            await end_processes([pid], [signal.SIGKILL], TERM_TIMEOUT)
            raise
        return pid

    async def reload(self) -> None:
        """Reload `paths.config` seamlessly. Raises Refused with HAProxy's message; the old worker then keeps
        serving."""
        try:
            reports.parse_reload(await self.master.ask(wire.RELOAD))
        except Refused as error:
            raise Refused(summarize_errors(str(error))) from error
        except Malformed as error:
            raise Unavailable(str(error)) from error
        if not await until(self.responds, START_TIMEOUT):
            raise Unavailable(f"HAProxy does not respond {START_TIMEOUT:g} s after a reload")

    async def stop(self, grace: float) -> bool:
        """Stop HAProxy, cutting in-flight requests after `grace` seconds. Keep-alive clients get a moment to receive
        `Connection: close` with their next response. Returns False if HAProxy was not running."""
        self.listeners.release()
        found = await self.processes()
        if found is None:
            return False
        workers = [*found.workers, *found.old_workers]
        pids = [found.master, *workers]

        async def idle() -> bool:
            return await gone(pids) or not await self._busy(workers)

        await self._drain_second_trips(grace / 2)
        send_signal([found.master], signal.SIGUSR1)
        await until(idle, grace)
        await until(partial(gone, pids), min(grace, IDLE_GRACE))
        await end_processes(pids, [signal.SIGTERM, signal.SIGKILL], TERM_TIMEOUT)

        async def is_log_written() -> bool:
            return not logpipe.has_writer(self.paths.lost_lines)

        await until(is_log_written, TERM_TIMEOUT)
        return True

    async def _drain_second_trips(self, seconds: float) -> None:
        """Refuse new clients and wait for the requests in flight, if this HAProxy version may pass ordinary requests
        through its internal rewriting frontend. A soft stop would close that frontend's listener, and so fail the
        requests that have not reached their node yet."""

        async def is_idle() -> bool:
            (listing,) = await self.runtime.send([streams.LIST_STREAMS])
            return not streams.has_requests(listing)

        with suppress(NodegateError):
            (reply,) = await self.runtime.send([wire.SHOW_INFO])
            if needs_second_trip(reports.parse_info(reply).version, http2=True):
                await self.runtime.send([f"disable frontend {CLIENTS}"])
                await until(is_idle, seconds)

    async def _busy(self, workers: Iterable[int]) -> bool:
        """Whether requests are in flight. A worker that cannot be queried counts as busy."""
        try:
            replies = [await self.master.ask(wire.worker_command(pid, wire.SHOW_STAT)) for pid in workers]
            return any(reports.parse_sessions(reply) > 0 for reply in replies)
        except (Unavailable, Malformed):
            return True

    async def responds(self) -> bool:
        """Whether a worker that is not stopping responds on the runtime socket."""
        try:
            (reply,) = await self.runtime.send([wire.SHOW_INFO])
            return not reports.parse_info(reply).stopping
        except (Unavailable, Malformed, Refused):
            return False

    def become(self) -> NoReturn:
        """Replace this process with HAProxy's master, on `paths.config`. It inherits standard output and error."""
        inherits = bool(offered_addresses(self.paths.listeners_socket))
        os.dup2(logpipe.start_detached_writer(self.paths), DESCRIPTOR)
        os.execve(self.binary.path, self._command(inherits=inherits), self.binary.full_environment())  # noqa: S606 -- no shell is meant

    def _command(self, *, inherits: bool) -> list[str]:
        """Return HAProxy's command line. With `inherits`, HAProxy takes over the listening sockets that the daemon
        holds."""
        master = f"{self.paths.master_socket},mode,600,level,admin"
        inherited = ["-x", str(self.paths.listeners_socket)] if inherits else []
        return [str(self.binary.path), "-W", "-S", master, *inherited, "-f", str(self.paths.config)]

    def _spawn(self, *, inherits: bool) -> int:
        lines, writer = logpipe.start_child_writer(self.paths)
        self._children = (writer,)
        try:
            # Spawning can assign only the three standard descriptors. So the access log's pipe is passed as standard
            # input, and a shell moves it to the descriptor that HAProxy logs to.
            shell = ["/bin/sh", "-c", f'exec "$@" {DESCRIPTOR}>&0 </dev/null', "sh"]
            pid = spawn_detached(
                [*shell, *self._command(inherits=inherits)],
                stdin=lines,
                log=self.paths.log,
                environ=self.binary.full_environment(),
            )
        finally:
            os.close(lines)
        self._children = (pid, writer)
        return pid

    def _failure(self, offset: int) -> Conflict | Unavailable:
        """Return the error for a failed start, from what HAProxy has logged after byte `offset` of its log."""
        logged = self.paths.log.read_bytes() if self.paths.log.exists() else b""
        was_rotated = len(logged) < offset
        output = logged[0 if was_rotated else offset :].decode(errors="replace")
        if (taken := _IN_USE.search(output)) is not None:
            return Conflict(f"{taken['place']} {LISTEN_ERRORS[errno.EADDRINUSE]}")
        errors = summarize_errors(output)
        hint = next((hint for text, hint in _HINTS.items() if text in errors), f"see {self.paths.log}")
        return Unavailable(f"HAProxy exited at startup: {errors}: {hint}")
