"""The response cache in the running HAProxy: invalidation, listing and purging."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.haproxy.config.firewall.generations import Generations, PoolSnapshot
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.haproxy.runtime.socket import RuntimeSocket


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheEntry:
    """A cache entry for a call of `method`. `size` is the bytes of request and response together."""

    pool: str
    method: str
    size: int


class Cache:
    """The cache of the HAProxy behind `runtime`. A new process starts with an empty one."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._generations = Generations(since=int(time.time()))
        self._sent: tuple[int | None, Mapping[str, tuple[int, ...]]] = (None, {})

    async def update(self, process: int | None, pools: Mapping[str, PoolSnapshot]) -> None:
        """Send the pools' generations and heads to HAProxy's `process` if they changed. Raises Refused, Unavailable."""
        self._generations = self._generations.updated(pools)
        numbers = self._generations.numbers()
        if (process, numbers) == self._sent:
            return
        for reply in await self._runtime.send(
            [wire.set_cache_state(pool, *each) for pool, each in numbers.items()]
        ):
            check_reply(reply)
        self._sent = (process, numbers)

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
