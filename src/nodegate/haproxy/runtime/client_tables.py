"""Reads the wanted entries of HAProxy's client tables, in memory that does not depend on the number of clients."""

from __future__ import annotations

import asyncio
import heapq
import re
import time
from collections.abc import Collection, Iterable, Iterator

from nodegate.common.model.clients import ALL_POLICIES, is_key_client
from nodegate.haproxy.config.firewall.counters import CLIENTS, CLIENTS_1M
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import strip_suffix
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_sizes

SMALL_TABLE = 500
"""Entries up to which a table is read whole, and every time."""
REUSE_FACTOR = 20.0
"""The result of reading a larger table is reused for this many times the read's duration."""
MAX_REUSE = 30.0
"""Seconds."""
LOOKUPS_PER_BATCH = 1000

_TABLES = (CLIENTS, CLIENTS_1M)
_REQUESTS = re.compile(rb" key=(\S+) .* http_req_cnt=(\d+) http_req_rate\(\d+\)=(\d+)")
_COSTS = re.compile(rb" key=(\S+) .* gpc0_rate\(\d+\)=(\d+) gpc1_rate\(\d+\)=(\d+)")


def reusable_until(began: float, ended: float) -> float:
    return ended + min(MAX_REUSE, REUSE_FACTOR * (ended - began))


class Ranking:
    """The `depth` highest entries by requests, by cost and by refusals."""

    def __init__(self, depth: int) -> None:
        self.depth = depth
        self._by_requests: list[tuple[int, int, bytes]] = []
        self._by_cost: list[tuple[int, int, bytes]] = []
        self._by_refusals: list[tuple[int, int, bytes]] = []

    def add_requests(self, lines: bytes) -> None:
        """Add lines of the table `CLIENTS`."""
        for key, total, rate in _REQUESTS.findall(lines):
            self._add(self._by_requests, (int(rate), int(total), key))

    def add_costs(self, lines: bytes) -> None:
        """Add lines of the table `CLIENTS_1M`."""
        for key, cost, refusals in _COSTS.findall(lines):
            if cost != b"0":
                self._add(self._by_cost, (int(cost), 0, key))
            if refusals != b"0":
                self._add(self._by_refusals, (int(refusals), int(cost), key))

    def clients(self, depth: int) -> Iterator[str]:
        """The clients of the `depth` highest entries in each order."""
        for heap in (self._by_requests, self._by_cost, self._by_refusals):
            for _, _, key in heapq.nlargest(depth, heap):
                if client := strip_suffix(key.decode()).partition("|")[2]:
                    yield client

    def _add(self, heap: list[tuple[int, int, bytes]], entry: tuple[int, int, bytes]) -> None:
        if len(heap) < self.depth:
            heapq.heappush(heap, entry)
        elif entry[:2] > heap[0][:2]:
            heapq.heapreplace(heap, entry)


class ClientTables:
    """Among many clients, the choice of the top ones may be `MAX_REUSE` seconds old. Their counters are always current."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._ranking = Ranking(0)
        self._ranking_expires = 0.0
        self._lock = asyncio.Lock()

    async def read(
        self, guarded: GuardedPools, top: int, also: Collection[str]
    ) -> tuple[dict[str, str], int]:
        """The lines of at least the `top` clients and of those in `also`, by table, and the number of other entries.
        Raises Unavailable."""
        (reply,) = await self._runtime.send([wire.SHOW_TABLE_SIZES])
        sizes = read_sizes(reply)
        if all(sizes.get(name, 0) <= SMALL_TABLE for name in _TABLES):
            replies = await self._runtime.send([wire.show_table(name) for name in _TABLES])
            return dict(zip(_TABLES, replies, strict=True)), 0
        clients = set(also)
        if top:
            # A client may have an entry for each gateway.
            depth = top * (1 + len(guarded.sharing.peer_suffixes))
            clients.update((await self._ranked(depth)).clients(depth))
        keys = list(_keys_of(clients, guarded))
        found = {name: await self._look_up(name, keys) for name in _TABLES}
        unlisted = max(0, sizes[CLIENTS] - len(found[CLIENTS]))
        return {name: "\n".join(replies) for name, replies in found.items()}, unlisted

    async def _ranked(self, depth: int) -> Ranking:
        async with self._lock:
            began = time.monotonic()
            if depth > self._ranking.depth or began >= self._ranking_expires:
                ranking = Ranking(max(depth, SMALL_TABLE))
                await self._runtime.scan(wire.show_table(CLIENTS), ranking.add_requests)
                await self._runtime.scan(wire.show_table(CLIENTS_1M), ranking.add_costs)
                self._ranking = ranking
                self._ranking_expires = reusable_until(began, time.monotonic())
            return self._ranking

    async def _look_up(self, table: str, keys: list[str]) -> list[str]:
        found = []
        for start in range(0, len(keys), LOOKUPS_PER_BATCH):
            commands = [wire.show_entry(table, key) for key in keys[start : start + LOOKUPS_PER_BATCH]]
            found += [reply for reply in await self._runtime.send(commands) if " key=" in reply]
        return found


def _keys_of(clients: Iterable[str], guarded: GuardedPools) -> Iterator[str]:
    """The keys under which any policy and gateway may count these clients."""
    policies = {policy.name for policy in guarded.used}
    suffixes = {guarded.sharing.own_suffix, *guarded.sharing.peer_suffixes}
    for client in clients:
        scopes = {*policies, ALL_POLICIES} if is_key_client(client) else policies
        yield from (f"{scope}|{client}{suffix}" for scope in scopes for suffix in suffixes)
