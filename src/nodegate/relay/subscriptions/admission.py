"""Rechecks open WebSockets and event streams after bans, policy changes and reloads of HAProxy."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from math import ceil
from pathlib import Path
from typing import NamedTuple, Protocol

import aiohttp

from nodegate.base.pace import until_tick
from nodegate.haproxy.contract.headers import ROUTE
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.clients import is_key_client

CHECK_INTERVAL = 1.0
"""Seconds between checks for new bans, policy changes and reloads of HAProxy."""

UNCONFIRMED_GRACE_SECONDS = 480.0
"""Seconds for which a client's connection stays open after a reload, if the new HAProxy worker has neither allowed nor
refused it, for example because its pool is gone."""
UNCONFIRMED_SPREAD_SECONDS = 60.0
"""Seconds over which the relay spreads the closing of connections that HAProxy has not allowed again after a reload, so
that their clients do not all reconnect at once."""

MAX_CONCURRENT_RECHECKS = 20

RELOADED = "HAProxy was reloaded, connect again"

_BAN = re.compile(r"key=(?P<client>\S+) .* gpc0=(?P<origin>\d+)")
_BAN_TABLES = ("st_bans", "st_key_bans")
_PID = re.compile(r"^Pid: (\d+)$", re.MULTILINE)


class Admitted(Protocol):
    """A client's open WebSocket or event stream, with what is needed to ask HAProxy whether it is still allowed."""

    client_id: str
    pool: str
    policy: str
    policy_version: str
    worker: str
    target: str
    headers: Mapping[str, str]
    dropped: bool

    @property
    def network(self) -> str: ...

    def drop(self, reason: str, code: int = ...) -> None: ...


class AdmissionState(NamedTuple):
    """The HAProxy worker, policy version and ban status that apply to an open connection. When one of them changes,
    HAProxy is asked whether the connection is still allowed."""

    worker: str
    """The process id of the HAProxy worker."""
    version: str
    """The version of the connection's policy."""
    banned: bool
    """Whether a ban matches the connection. That alone does not close it, because the client may be exempt from bans;
    HAProxy decides."""


class Bans(NamedTuple):
    """The active bans in HAProxy's stick tables."""

    clients: frozenset[str]
    """The ids of all banned clients."""
    by_operator: frozenset[str]
    """The clients that an operator has banned. An operator's ban of an address also covers its requests with API
    keys."""

    @classmethod
    def parse(cls, reply: str) -> Bans:
        found = _BAN.findall(reply)
        by_operator = frozenset(client for client, origin in found if origin == "0")
        return cls(frozenset(client for client, _ in found), by_operator)

    def concern(self, connection: Admitted) -> bool:
        """Return whether any ban matches the connection's client."""
        if connection.client_id in self.clients:
            return True
        return (
            bool(self.by_operator)
            and is_key_client(connection.client_id)
            and connection.network in self.by_operator
        )


def count_to_drop(connections: int, seconds_left: float) -> int:
    """Return how many connections to drop in this check, so that the drops are spread evenly over the time left."""
    return ceil(connections * min(1.0, CHECK_INTERVAL / max(CHECK_INTERVAL, seconds_left)))


@dataclass(eq=False)
class Admission:
    """Periodically closes the open connections that HAProxy would no longer admit."""

    paths: Paths
    connections: Callable[[], Iterable[Admitted]]
    recheck: Callable[[Admitted], Awaitable[int]]
    """Repeats a connection's first request to HAProxy, and returns the status: 204 if still allowed. Raises OSError."""
    policy_of: Callable[[str], str]
    """Returns the name of a pool's current policy."""
    _worker: str = ""
    """The process id of HAProxy's worker at the last check."""
    _versions: dict[str, str] = field(default_factory=dict)
    """Each policy's version at the last check, by the policy's name."""
    _admitted: dict[Admitted, AdmissionState] = field(default_factory=dict)
    """The worker, policy version and ban status with which HAProxy last admitted each connection."""
    _replaced_at: dict[str, float] = field(default_factory=dict)
    """The event loop's time at which each old HAProxy worker was first seen to be replaced, by process id."""

    def __post_init__(self) -> None:
        connector = aiohttp.UnixConnector(str(self.paths.exporter_socket))
        self._exporter = aiohttp.ClientSession(connector=connector)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(until_tick(CHECK_INTERVAL))
            if connections := [each for each in self.connections() if not each.dropped]:
                # HAProxy may be unreachable during a reload. The next check tries again.
                with suppress(OSError, aiohttp.ClientError, TimeoutError):
                    await self._check(connections)

    async def close(self) -> None:
        await self._exporter.close()

    async def _check(self, connections: list[Admitted]) -> None:
        commands = ["show info"]
        commands += (f"show table {table} data.gpt0 gt {int(time.time())}" for table in _BAN_TABLES)
        reply = await _run_commands(self.paths.runtime_socket, "; ".join(commands))
        if (worker := _PID.search(reply)) is None:
            return
        is_reloading = self._worker not in {"", worker[1]}
        self._worker = worker[1]
        # HAProxy has just been reloaded. Wait one interval before asking it whether the open connections are still
        # allowed, because the old worker could still respond.
        if is_reloading:
            return
        changed = await self._changed(connections, worker[1], Bans.parse(reply))
        self._drop_unconfirmed(worker[1])
        for start in range(0, len(changed), MAX_CONCURRENT_RECHECKS):
            await asyncio.gather(
                *(self._readmit(*each) for each in changed[start : start + MAX_CONCURRENT_RECHECKS])
            )

    def _drop_unconfirmed(self, current: str) -> None:
        """Gradually close the connections that the current HAProxy worker still has not allowed several minutes after a
        reload, for example because their pool is gone. `current` is that worker's process id."""
        now = asyncio.get_running_loop().time()
        workers = {state.worker for state in self._admitted.values()} - {current}
        self._replaced_at = {worker: self._replaced_at.get(worker, now) for worker in workers}
        for worker, replaced_at in self._replaced_at.items():
            old = [each for each, state in self._admitted.items() if state.worker == worker]
            seconds_left = replaced_at + UNCONFIRMED_GRACE_SECONDS + UNCONFIRMED_SPREAD_SECONDS - now
            if seconds_left >= UNCONFIRMED_SPREAD_SECONDS:
                continue
            for each in old[: count_to_drop(len(old), seconds_left)]:
                each.drop(RELOADED, code=aiohttp.WSCloseCode.SERVICE_RESTART)

    async def _changed(
        self, connections: list[Admitted], worker: str, bans: Bans
    ) -> list[tuple[Admitted, AdmissionState]]:
        """Return the connections whose HAProxy worker, policy version or ban status has changed since they were
        admitted, each with the new values."""
        versions = {policy: await self._version(policy) for policy in {each.policy for each in connections}}
        states = {
            each: AdmissionState(worker, versions[each.policy], bans.concern(each)) for each in connections
        }
        self._admitted = {
            each: self._admitted.get(each) or AdmissionState(each.worker, each.policy_version, banned=False)
            for each in connections
        }
        self._versions |= versions
        return [(each, state) for each, state in states.items() if state != self._admitted[each]]

    async def _version(self, policy: str) -> str:
        async with self._exporter.get(f"http://haproxy/policy/{policy}") as response:
            # HAProxy has no policy for a pool while that has no nodes. Keep the last known version, so that this does
            # not count as a policy change.
            if response.status != 200:
                return self._versions.get(policy, "")
            return await response.text()

    async def _readmit(self, connection: Admitted, state: AdmissionState) -> None:
        """Ask HAProxy whether an open connection is still allowed, and close it if not. After a server error or a rate
        limit, it stays open, and is checked again in the next interval."""
        if state.worker != self._admitted[connection].worker and not self._follow_pool(connection):
            return
        try:
            status = await self.recheck(connection)
        except (OSError, aiohttp.ClientError, TimeoutError):
            return
        if status == HTTPStatus.NO_CONTENT:
            self._admitted[connection] = state
        elif status == HTTPStatus.TOO_MANY_REQUESTS:
            # HAProxy returns 429 for both bans and rate limits. Only a ban is a reason to close an open connection.
            if state.banned:
                connection.drop("this client is banned")
        elif status < HTTPStatus.INTERNAL_SERVER_ERROR:
            connection.drop("the policy has changed")

    def _follow_pool(self, connection: Admitted) -> bool:
        """After a reload, update which policy a connection uses, because its pool may have gained or lost a policy of
        its own. Return False, changing nothing, if the pool is gone or now has another kind of node."""
        policy = self.policy_of(connection.pool)
        if not is_same_kind(policy, connection.policy):
            return False
        if policy != connection.policy:
            connection.policy = policy
            connection.headers = {**connection.headers, ROUTE: f"{connection.pool}/0/{policy}"}
        return True


def is_same_kind(policy: str, other: str) -> bool:
    """Return whether two policies are for the same kind of node. A policy's name is `KIND` or `KIND:POOL`."""
    return policy.partition(":")[0] == other.partition(":")[0]


async def _run_commands(path: Path, commands: str) -> str:
    """Send commands to HAProxy's runtime socket, and return the replies.

    The daemon's `RuntimeSocket` is not used, because it would load the settings and pydantic into the relay."""
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        writer.write(f"{commands}\n".encode())
        async with asyncio.timeout(5):
            return (await reader.read()).decode(errors="replace")
    finally:
        writer.close()
