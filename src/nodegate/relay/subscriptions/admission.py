"""Keeps open connections to what HAProxy would say of them now: bans, changed policies, and workers that are about to end."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from math import ceil
from pathlib import Path
from typing import NamedTuple

import aiohttp

from nodegate.haproxy.config.paths import Paths
from nodegate.relay.subscriptions.connection import Connection

EVERY = 1.0
"""Seconds between two looks."""

OLD_WORKER, OLD_WORKER_OVER = 480.0, 60.0
"""Seconds after a reload until clients are sent from the old worker to the new one, and over which, so that they do not all
come back at once. HAProxy ends the old one after ten minutes."""

AT_ONCE = 20
"""Connections that are judged anew at one time."""

_KEY = re.compile(r"key=(\S+) ")
_PID = re.compile(r"^Pid: (\d+)$", re.MULTILINE)


class Standing(NamedTuple):
    """What HAProxy's word on a connection rests on."""

    version: str
    """Of its policy."""
    banned: bool
    """Whether its client is in the table of bans. Trusted clients are served all the same."""


def due(connections: int, left: float) -> int:
    """How many of `connections` to send away at this look, so that the last ones go in `left` seconds."""
    return ceil(connections * min(1.0, EVERY / max(EVERY, left)))


@dataclass(eq=False)
class Admission:
    """Looks after `connections`. `ask_again` asks HAProxy for a connection what it was asked when that was opened, and
    returns the status: 204 when it would take it now. Raises what aiohttp does."""

    paths: Paths
    connections: Callable[[], Iterable[Connection]]
    ask_again: Callable[[Connection], Awaitable[int]]
    _versions: dict[str, str] = field(default_factory=dict)  # by policy
    _taken: dict[Connection, Standing] = field(default_factory=dict)  # what each had when HAProxy took it
    _replaced: dict[str, float] = field(default_factory=dict)  # when a worker was, by the loop's clock

    def __post_init__(self) -> None:
        connector = aiohttp.UnixConnector(str(self.paths.exporter_socket))
        self._exporter = aiohttp.ClientSession(connector=connector)

    async def run(self) -> None:
        """Look each second, for ever."""
        while True:
            await asyncio.sleep(EVERY)
            if connections := [each for each in self.connections() if not each.dropped]:
                # HAProxy may be reloading
                with suppress(OSError, aiohttp.ClientError, TimeoutError):
                    await self._look(connections)

    async def close(self) -> None:
        """Let go of HAProxy."""
        await self._exporter.close()

    async def _look(self, connections: list[Connection]) -> None:
        asked = ("show info", f"show table st_bans data.gpt0 gt {int(time.time())}")
        said = await _ask(self.paths.runtime_socket, "; ".join(asked))
        if worker := _PID.search(said):
            self._leave_old_workers([each for each in connections if each.worker != worker[1]])
        doubtful = await self._doubtful(connections, banned=set(_KEY.findall(said)))
        for start in range(0, len(doubtful), AT_ONCE):
            await asyncio.gather(*(self._judge(*each) for each in doubtful[start : start + AT_ONCE]))

    def _leave_old_workers(self, connections: list[Connection]) -> None:
        now = asyncio.get_running_loop().time()
        for worker in {each.worker for each in connections}:
            old = [each for each in connections if each.worker == worker]
            left = self._replaced.setdefault(worker, now) + OLD_WORKER + OLD_WORKER_OVER - now
            for each in old[: due(len(old), left)] if left < OLD_WORKER_OVER else ():
                each.drop("HAProxy was reloaded, connect again", code=aiohttp.WSCloseCode.SERVICE_RESTART)

    async def _doubtful(
        self, connections: list[Connection], banned: Collection[str]
    ) -> list[tuple[Connection, Standing]]:
        """Those that have another standing than when HAProxy took them."""
        versions = {policy: await self._version(policy) for policy in {each.policy for each in connections}}
        standings = {each: Standing(versions[each.policy], each.who in banned) for each in connections}
        # One that is new here was taken since the last look.
        self._taken = {
            each: self._taken.get(each, Standing(self._versions.get(each.policy, now.version), banned=False))
            for each, now in standings.items()
        }
        self._versions |= versions
        return [(each, now) for each, now in standings.items() if now != self._taken[each]]

    async def _version(self, policy: str) -> str:
        async with self._exporter.get(f"http://haproxy/policy/{policy}") as response:
            if response.status != 200:  # a pool without nodes has none for the time being
                return self._versions.get(policy, "")
            return await response.text()

    async def _judge(self, connection: Connection, now: Standing) -> None:
        """Drop the connection if HAProxy would not take it. Where it does not say so, the next look asks again."""
        try:
            status = await self.ask_again(connection)
        except (OSError, aiohttp.ClientError, TimeoutError):
            return
        if status == HTTPStatus.NO_CONTENT:
            self._taken[connection] = now
        elif status == HTTPStatus.TOO_MANY_REQUESTS:  # also for who only has to wait
            if now.banned:
                connection.drop("this client is banned")
        elif status < HTTPStatus.INTERNAL_SERVER_ERROR:
            connection.drop("the policy has changed")


async def _ask(place: Path, commands: str) -> str:
    """HAProxy's replies to runtime commands. `RuntimeSocket` would load the settings and pydantic into this small process."""
    reader, writer = await asyncio.open_unix_connection(place)
    try:
        writer.write(f"{commands}\n".encode())
        async with asyncio.timeout(5):
            return (await reader.read()).decode(errors="replace")
    finally:
        writer.close()
