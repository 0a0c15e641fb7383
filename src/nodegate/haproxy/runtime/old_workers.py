"""Supervises the workers that reloads have replaced, and that still carry WebSockets or other streams.

HAProxy cannot pass a connection to the new worker, and an old worker gets no updates of servers or policies. So the
daemon closes an old worker's streams when their node leaves service, or their client may have lost access. The relay
does its own checks for the connections that end there. See docs/decisions/haproxy-process.md."""

from __future__ import annotations

import asyncio
import logging
import mmap
import signal
from collections.abc import Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path

from nodegate.base.pace import until_tick
from nodegate.base.process.resources import Resources
from nodegate.errors import NodegateError
from nodegate.haproxy.config.frontend.listeners import CLIENTS, RETIRED, RETIRED_ACL
from nodegate.haproxy.config.relay.subscriptions import FRONTEND
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.protocol.streams import (
    LIST_STREAMS,
    SHOW_STREAMS,
    StreamPath,
    end_stream,
    has_requests,
    parse_paths,
    parse_streams,
)
from nodegate.haproxy.runtime.alive import send_signal
from nodegate.haproxy.runtime.changes import Key
from nodegate.haproxy.runtime.release import HANDOVER_TIMEOUT
from nodegate.haproxy.runtime.retention import Access, WorkerLoad, workers_to_stop
from nodegate.haproxy.runtime.socket import RuntimeSocket, WorkerSocket
from nodegate.model import Server, ServerState
from nodegate.model.lanes import BACKEND_PREFIX, backend_name, pool_and_lane

log = logging.getLogger("nodegate.dataplane")

CHECK_INTERVAL = 1.0
"""Seconds between checks of the HAProxy workers that reloads have replaced."""

GRACE_SECONDS = 600.0
"""Seconds that a worker gets to finish its requests after a reload has replaced it. Afterwards the worker is *retired*:
it accepts no further requests."""

LIST_INTERVAL = 30.0
"""Seconds between two listings of a worker's streams, which may be thousands and seldom change."""

QUIET_SECONDS = 2.0
"""Seconds that a replaced worker must have been without requests before its memory counts towards the limit for all old
workers. The worker frees its stick tables in this time, so an earlier measurement would be too high."""

MAX_TIMEOUTS = 2
"""The number of consecutive command timeouts at which an old worker is killed. Each timeout leaves one of the master
socket's ten connections occupied."""


@dataclass(slots=True)
class _OldWorker:
    """The daemon's record of one worker that a reload has replaced. Times are on the event loop's clock."""

    pid: int
    replaced_at: float
    listed_at: float = -inf
    """When the daemon last listed the worker's streams."""
    quiet_since: float = inf
    """The time since which the worker has had only long-lived streams, and no requests or idle client connections. It
    is infinity until then."""
    streams: int = 0
    paths: Set[StreamPath] = frozenset()
    """The frontend, backend and server of each of the worker's streams that leads to a node."""
    drained_at: dict[StreamPath, float] = field(default_factory=dict)
    """For streams to a drained or removed node: when the daemon first noticed the drain."""
    is_retired: bool = False
    timeouts: int = 0

    @property
    def is_quiet(self) -> bool:
        return self.listed_at - self.quiet_since >= QUIET_SECONDS

    def is_finishing(self, now: float) -> bool:
        """Whether the worker was replaced only recently and may still have requests. Such a worker is exempt from the
        limits on old workers, because it will probably exit by itself soon."""
        return now - self.replaced_at < LIST_INTERVAL and not self.is_quiet


class OldWorkers:
    """Supervises the workers that reloads have replaced, through HAProxy's master socket."""

    def __init__(self, master: RuntimeSocket) -> None:
        self.granted_bytes = Resources().memory
        """The memory that HAProxy may use in total."""
        self._master = master
        self._workers: dict[int, _OldWorker] = {}
        self._admitted_by: dict[int, Access] = {}
        """For each worker's pid, the settings under which it admitted its clients, such as listen addresses and policy
        versions. A worker that was replaced before the daemon started has no entry."""
        self._access: Access | None = None
        self._servers: Mapping[Key, Server] = {}
        self._pid: int | None = None
        self._checked_pid: int | None = None

    def inherit(self, previous: OldWorkers) -> None:
        self._workers = previous._workers
        self._admitted_by = previous._admitted_by
        self._access = previous._access

    def observe(self, pid: int, servers: Mapping[Key, Server], access: Access | None) -> None:
        """Record the current worker's pid and servers, against which old workers' streams are checked.

        - `access`: the settings that decide which clients this worker admits. None if they are unknown, because the
          worker does not run the daemon's current configuration."""
        self._pid = pid
        self._servers = servers
        if access is not None:
            self._access = access
            self._admitted_by[pid] = access

    async def run(self) -> None:
        while True:
            await asyncio.sleep(until_tick(CHECK_INTERVAL))
            if self._pid is not None and (self._workers or self._pid != self._checked_pid):
                # HAProxy's master drops its connections at a reload. The next check tries again.
                with suppress(NodegateError):
                    await self.check(asyncio.get_running_loop().time())

    async def check(self, now: float) -> None:
        """Close the old workers' streams whose node is out of service or whose client may have lost access. Stop some
        old workers if there are too many, or they use too much memory. Raises NodegateError if the master does not
        respond."""
        current = self._pid
        known = {*self._workers, *self._admitted_by}
        found = reports.parse_processes(await self._master.ask(wire.SHOW_PROCESSES))
        self._checked_pid = current
        for pid in known.difference(found.workers, found.old_workers):
            self._workers.pop(pid, None)
            self._admitted_by.pop(pid, None)
        for pid in found.old_workers:
            await self._supervise(self._workers.setdefault(pid, _OldWorker(pid, now)), now)
        loads = (
            WorkerLoad(each.pid, each.is_retired, each.is_quiet, each.streams, _private_bytes(each.pid))
            for each in self._workers.values()
            if not each.is_finishing(now)
        )
        for pid in workers_to_stop(loads, self.granted_bytes):
            _stop(self._workers[pid], "the old workers exceed their limit in number or memory")

    async def _supervise(self, worker: _OldWorker, now: float) -> None:
        socket = WorkerSocket(self._master, worker.pid)
        try:
            await self._update(worker, socket, now)
            await self._release(worker, socket, now)
        # Only timeouts count towards killing an old worker as hung. Any other failed command usually means that the
        # worker has just exited.
        except NodegateError as error:
            worker.timeouts += isinstance(error.__cause__, TimeoutError)
            if worker.timeouts >= MAX_TIMEOUTS:
                _stop(worker, "it does not respond", signal.SIGKILL)
            return
        worker.timeouts = 0
        old = self._admitted_by.get(worker.pid)
        if worker.is_retired and old and self._access and not self._access.keeps_listeners(old):
            _stop(worker, "a listen address or a trusted proxy was removed")

    async def _update(self, worker: _OldWorker, socket: WorkerSocket, now: float) -> None:
        if now - worker.listed_at < LIST_INTERVAL and not worker.is_finishing(now):
            return
        if not worker.is_retired and now - worker.replaced_at >= GRACE_SECONDS:
            # Adding to this ACL makes the old worker accept no further requests. The ACL is read back to confirm it,
            # because a command that a reload interrupts has the same empty reply as a successful one.
            _, patterns = await socket.send([f"add acl #{RETIRED_ACL} {RETIRED}", f"show acl #{RETIRED_ACL}"])
            worker.is_retired = RETIRED in patterns
        frontends, reply = await socket.send([wire.SHOW_FRONTENDS, LIST_STREAMS])
        paths = parse_paths(reply)
        worker.streams = len(paths)
        worker.paths = {each for each in paths if each.backend.startswith(BACKEND_PREFIX)}
        worker.listed_at = now
        is_busy = has_requests(reply)
        # An old worker may be stopped early to save memory once it has no requests. It must have no idle client
        # connections either, because a request may arrive on one at any moment, and would be lost.
        connections = reports.frontend_counts(frontends, "scur").get(CLIENTS, inf)
        has_idle = connections > sum(each.frontend == CLIENTS for each in paths)
        worker.quiet_since = inf if is_busy or has_idle else min(worker.quiet_since, now)
        if not (is_busy and worker.is_finishing(now)):
            # An old worker no longer needs its head cache, so it is purged to save memory. The purge also returns all
            # free heap memory to the system, including that of the stick tables which the worker has dropped.
            await socket.send([wire.purge_cache_entries("", "")])

    async def _release(self, worker: _OldWorker, socket: WorkerSocket, now: float) -> None:
        """Close an old worker's streams if their node is out of service, or if the current configuration might no
        longer admit their client."""
        states = {path: self._state_of(path) for path in worker.paths}
        drained = (path for path, state in states.items() if state is ServerState.DRAIN)
        worker.drained_at = {path: worker.drained_at.get(path, now) for path in drained}
        ending = {
            (path.backend, path.server, path.frontend == FRONTEND)
            for path, state in states.items()
            if state is ServerState.MAINT or self._has_expired(worker, path, now)
        }
        if not ending:
            return
        (reply,) = await socket.send([SHOW_STREAMS])
        streams = await asyncio.to_thread(parse_streams, reply, {each[:2] for each in ending})
        concerned = (each for each in streams if (each.backend, each.server, each.internal) in ending)
        await socket.send([end_stream(each) for each in concerned if each.long_lived or worker.is_retired])
        worker.listed_at = -inf

    def _has_expired(self, worker: _OldWorker, path: StreamPath, now: float) -> bool:
        pool, _ = pool_and_lane(path.backend)
        drained_seconds = now - worker.drained_at.get(path, inf)
        if self._access is not None and drained_seconds >= self._access.settings.pool(pool).drain_timeout:
            return True
        if path.frontend == FRONTEND:
            return drained_seconds >= HANDOVER_TIMEOUT
        if self._access is None:
            return worker.is_retired
        old = self._admitted_by.get(worker.pid)
        return worker.is_retired and (old is None or not self._access.keeps_pool(old, pool))

    def _state_of(self, path: StreamPath) -> ServerState:
        """Return the current state (ready, drain or maintenance) of the node to which an old worker's stream leads. If
        the node is no longer in the stream's lane, its state in the pool's default lane is used. A removed node counts
        as drained."""
        backends = (path.backend, backend_name(pool_and_lane(path.backend)[0]))
        for backend in backends:
            if server := self._servers.get((backend, path.server)):
                return server.state
        for server in self._servers.values():
            if server.host == path.server and server.backend in backends:
                return server.state
        return ServerState.DRAIN


def _stop(worker: _OldWorker, reason: str, number: signal.Signals = signal.SIGTERM) -> None:
    log.warning("stopping the old HAProxy worker %d with %d streams: %s", worker.pid, worker.streams, reason)
    send_signal([worker.pid], number)


def _private_bytes(pid: int) -> int:
    """Resident memory without files and shared segments; 0 if the process is gone."""
    try:
        _, resident, shared, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    except OSError:
        return 0
    return (resident - shared) * mmap.PAGESIZE
