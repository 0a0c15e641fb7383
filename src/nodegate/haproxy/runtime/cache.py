"""The response cache in the running HAProxy: invalidation, statistics, listing and purging."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.common.model import Server
from nodegate.common.model.lanes import pool_and_lane
from nodegate.haproxy.config.caching.generations import Cacheable, Generations, PoolSnapshot
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.haproxy.runtime.socket import RuntimeSocket

MAX_DISTRUSTED = 1500
"""Server ids per pool that fit into one command. The entries of further nodes are left to expire."""


@dataclass(frozen=True, slots=True)
class CacheStats:
    """A pool's calls since the HAProxy process started: served from an entry (`hits`), looked up and sent to a node
    (`misses`), and served after waiting for an identical call (`coalesced`). `entries` and `bytes` are current."""

    hits: int
    misses: int
    coalesced: int
    entries: int
    bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheEntry:
    """A cache entry for a call of `method`. `size` is the bytes that it counts towards the policy's limit."""

    pool: str
    method: str
    size: int


class Cache:
    """The cache of the HAProxy behind `runtime`. A new process starts with an empty one."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._generations = Generations(since=int(time.time()))
        self._sent: tuple[int | None, list[str]] = (None, [])

    async def update(
        self,
        process: int | None,
        pools: Mapping[str, PoolSnapshot],
        trust: Mapping[str, Cacheable],
        servers: Mapping[int, Server],
    ) -> None:
        """Send the pools' generations, heads and distrusted nodes to HAProxy's `process` if they changed. `servers` are by
        numeric id, and include those that have just been deleted. Raises Refused, Unavailable."""
        self._generations = self._generations.updated(pools)
        distrusted: dict[str, list[int]] = {pool: [] for pool in trust}
        for number, server in servers.items():
            pool, _ = pool_and_lane(server.backend)
            if pool in trust and server.name not in trust[pool].nodes:
                distrusted[pool].append(number)
        commands = [
            *(wire.set_cache_state(pool, *each) for pool, each in self._generations.numbers().items()),
            *(
                wire.set_cache_trust(pool, trust[pool].chain, sorted(ids)[:MAX_DISTRUSTED])
                for pool, ids in distrusted.items()
            ),
        ]
        if (process, commands) == self._sent:
            return
        for reply in await self._runtime.send(commands):
            check_reply(reply)
        self._sent = (process, commands)

    async def stats(self) -> dict[str, CacheStats]:
        """By pool. Raises as `stored`."""
        (reply,) = await self._runtime.send([wire.SHOW_CACHE_STATS])
        rows = map(str.split, check_reply(reply).splitlines())
        return {pool: CacheStats(*map(int, numbers)) for pool, *numbers in rows}

    async def stored(self) -> tuple[CacheEntry, ...]:
        """The entries, briefly including invalid ones. Raises Unavailable, or Refused if HAProxy has no cache."""
        (reply,) = await self._runtime.send([wire.SHOW_CACHE])
        found = []
        for line in check_reply(reply).splitlines():
            pool, _, rest = line.partition(" ")
            method, _, size = rest.rpartition(" ")  # a method's name may have spaces
            found.append(CacheEntry(pool=pool, method=method, size=int(size)))
        return tuple(found)

    async def purge(self, method: str | None = None, text: str | None = None) -> int:
        """Delete the entries for calls of `method` that contain `text`, such as an address. With neither, delete all,
        including responses in flight. Returns how many were deleted. Raises as `stored`."""
        (reply,) = await self._runtime.send([wire.purge_cache_entries(method or "", text or "")])
        return int(check_reply(reply))
