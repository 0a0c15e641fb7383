"""The head cache in the running HAProxy: invalidation, statistics, listing and purging."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.haproxy.config.caching.generations import Cacheable, Generations, PoolSnapshot
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Server
from nodegate.model.lanes import pool_and_lane

MAX_DISTRUSTED = 1500
"""The most nodes per pool that the daemon lists when it asks the guard to drop their responses from the head cache. The
list must fit into one runtime command. Cached responses from further nodes stay until they expire."""


@dataclass(frozen=True, slots=True)
class CacheStats:
    """A pool's head cache statistics. Calls are counted from the start of the HAProxy worker."""

    hits: int
    """Calls that were served from the cache."""
    misses: int
    """Calls that were not found in the cache, and were sent to a node."""
    coalesced: int
    """Calls that were served after waiting for an identical call in flight."""
    entries: int
    """The current number of cache entries."""
    bytes: int
    """The total size in bytes of the pool's current cache entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheEntry:
    """The description of one entry in the head cache."""

    pool: str
    method: str
    size: int
    """The bytes that the entry counts towards the policy's limit on the cache's size."""


class Cache:
    """Controls the head cache over HAProxy's runtime socket. Each new worker starts with an empty cache."""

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
        """Send the guard each pool's head, epoch and chain id, and the nodes whose responses must not be cached, so
        that it can invalidate entries of the head cache. Nothing is sent if they are unchanged. Raises Refused or
        Unavailable.

        - `process`: the current worker's pid. A new worker gets the whole state again.
        - `pools`: the current state of each pool's chain.
        - `trust`: each pool's chain id, and the nodes whose responses may be cached.
        - `servers`: HAProxy's servers by numeric id, including any that have just been deleted."""
        self._generations = self._generations.updated(pools)
        distrusted: dict[str, list[int]] = {pool: [] for pool in trust}
        for number, server in servers.items():
            pool, _ = pool_and_lane(server.backend)
            if pool in trust and server.name not in trust[pool].nodes:
                distrusted[pool].append(number)
        commands = [
            *(wire.set_cache_state(pool, *each) for pool, each in self._generations.numbers().items()),
            *(
                wire.set_cache_epoch(
                    name,
                    epoch.number,
                    epoch.first_height,
                    epoch.until,
                    allows_changing=pool.caches_changing_state,
                )
                for name, pool in pools.items()
                if (epoch := pool.epoch)
            ),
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
        """Return each pool's cache statistics. Raises Unavailable, or Refused if HAProxy has no cache."""
        (reply,) = await self._runtime.send([wire.SHOW_CACHE_STATS])
        rows = map(str.split, check_reply(reply).splitlines())
        return {pool: CacheStats(*map(int, numbers)) for pool, *numbers in rows}

    async def stored(self) -> tuple[CacheEntry, ...]:
        """List the cache's entries, which may include recently invalidated ones. Raises Unavailable, or Refused if
        HAProxy has no cache."""
        (reply,) = await self._runtime.send([wire.SHOW_CACHE])
        found = []
        for line in check_reply(reply).splitlines():
            pool, _, rest = line.partition(" ")
            # The size is split off from the right, because a method's name may contain spaces.
            method, _, size = rest.rpartition(" ")
            found.append(CacheEntry(pool=pool, method=method, size=int(size)))
        return tuple(found)

    async def purge(self, method: str | None = None, text: str | None = None) -> int:
        """Delete the entries for calls of `method` that contain `text`, such as an address. With neither argument,
        delete all entries, and also keep the responses in flight from being cached. Return the number of deleted
        entries. Raises Unavailable, or Refused if HAProxy has no cache."""
        (reply,) = await self._runtime.send([wire.purge_cache_entries(method or "", text or "")])
        return int(check_reply(reply))
