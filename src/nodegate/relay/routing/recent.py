"""Recent probes and checks of nodes, which the routing decisions of one process share to avoid repeating them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from cachetools import FIFOCache

from nodegate.relay.routing.index_states import NodeIndex

PROBE_INTERVAL = 0.1
"""Seconds between two probes of one node for one block, however many requests wait."""

MAX_REMEMBERED = 4096
"""Maximum entries in the cache of recent probes, and in each pool's cache of which nodes have indexed a block's
logs."""


class LogCheck(NamedTuple):
    """A cached check of whether some servers have indexed the logs of a block."""

    block: str
    at: float
    states: dict[str, NodeIndex]


@dataclass(slots=True)
class HeadsRound:
    """The result of last asking a pool's nodes for their head heights. Concurrent requests share it, instead of each
    asking the nodes itself."""

    started: float = -math.inf
    heights: dict[str, int] = field(default_factory=dict)
    """The height of each node that has responded, by server name."""
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while a round runs, so that other requests wait for its result."""

    async def current(
        self,
        ask: Callable[[], Awaitable[dict[str, int]]],
        now: Callable[[], float],
        sleep: Callable[[float], Awaitable[None]],
        interval: float = PROBE_INTERVAL,
    ) -> dict[str, int]:
        """Return the nodes' head heights, by calling `ask` at most once per `interval` seconds. Concurrent callers
        share one call of `ask`. A caller never gets the result of a call that began before it arrived, because those
        heights could be outdated."""
        called = now()
        async with self.lock:
            if self.started < called:
                if (pause := self.started + interval - now()) > 0:
                    await sleep(pause)
                started = now()
                self.heights = await ask()
                self.started = started
            return self.heights


@dataclass(slots=True)
class Recent:
    probes: FIFOCache[tuple[str, str], tuple[int | None, float]] = field(
        default_factory=lambda: FIFOCache(MAX_REMEMBERED)
    )
    """The block that a node was last asked for, and when; by pool and server."""
    log_checks: dict[str, dict[tuple[str, ...], LogCheck]] = field(default_factory=dict)
    """The latest result of asking servers whether they have indexed a block's logs, by pool and by the tuple of those
    servers."""
    heads: dict[str, HeadsRound] = field(default_factory=dict)
