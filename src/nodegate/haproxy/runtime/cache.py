"""The answers that HAProxy has cached: kept up to date, listed, and deleted."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.haproxy.config.firewall.generations import Generations, SeenPool
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.wire import accepted
from nodegate.haproxy.runtime.socket import RuntimeSocket


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredAnswer:
    """One answer to a call of `method`, with the bytes of question and answer."""

    pool: str
    method: str
    size: int


class Cache:
    """That of the HAProxy behind `runtime`. A new process begins with an empty one."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._generations = Generations(since=int(time.time()))
        self._told: tuple[int | None, Mapping[str, tuple[int, ...]]] = (None, {})

    async def update(self, process: int | None, pools: Mapping[str, SeenPool]) -> None:
        """Tell HAProxy's `process` how far the pools are, as `HaproxyDriver.set_pools`. Raises Refused,
        Unavailable."""
        self._generations = self._generations.seen(pools)
        numbers = self._generations.numbers()
        if (process, numbers) == self._told:
            return
        for reply in await self._runtime.send(
            [wire.tell_pool(pool, *each) for pool, each in numbers.items()]
        ):
            accepted(reply)
        self._told = (process, numbers)

    async def stored(self) -> tuple[StoredAnswer, ...]:
        """The answers that are there now; those that hold no longer are among them for a while. Raises Unavailable when
        HAProxy does not answer, Refused when it has no cache."""
        (reply,) = await self._runtime.send([wire.SHOW_ANSWERS])
        found = []
        for line in accepted(reply).splitlines():
            pool, _, rest = line.partition(" ")
            method, _, size = rest.rpartition(" ")  # a method's name may have spaces
            found.append(StoredAnswer(pool=pool, method=method, size=int(size)))
        return tuple(found)

    async def purge(self, method: str | None = None, text: str | None = None) -> int:
        """Delete the answers to calls of `method` that hold `text`, such as an address; without both all answers, also
        those that are on their way. Returns how many there were. Raises as `stored`."""
        (reply,) = await self._runtime.send([wire.forget_answers(method or "", text or "")])
        return int(accepted(reply))
