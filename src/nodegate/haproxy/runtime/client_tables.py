"""Reads selected clients' counters from HAProxy's stick tables, in memory that does not grow with the tables."""

from __future__ import annotations

import asyncio
import heapq
import re
import time
from collections.abc import Collection, Iterable, Iterator

from nodegate.haproxy.config.firewall.counters import CLIENTS, CLIENTS_1M
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import strip_suffix
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_sizes
from nodegate.model.clients import ALL_POLICIES, is_key_client

SMALL_TABLE = 500
"""The number of entries up to which a stick table is read in full at every query."""
REUSE_FACTOR = 20.0
"""The result of reading a large stick table is cached for this many times the duration of the read."""
MAX_REUSE = 30.0
"""The longest time, in seconds, for which the result of reading a large stick table is cached."""
LOOKUPS_PER_BATCH = 1000

_TABLES = (CLIENTS, CLIENTS_1M)
_REQUESTS = re.compile(rb" key=(\S+) .* http_req_cnt=(\d+) http_req_rate\(\d+\)=(\d+)")
_COSTS = re.compile(rb" key=(\S+) .* gpc0_rate\(\d+\)=(\d+) gpc1_rate\(\d+\)=(\d+)")


def reusable_until(began: float, ended: float) -> float:
    return ended + min(MAX_REUSE, REUSE_FACTOR * (ended - began))


class Ranking:
    """Collects the top `depth` clients from stick table dumps, in three rankings: by requests, cost and refusals."""

    def __init__(self, depth: int) -> None:
        self.depth = depth
        self._by_requests: list[tuple[int, int, bytes]] = []
        self._by_cost: list[tuple[int, int, bytes]] = []
        self._by_refusals: list[tuple[int, int, bytes]] = []

    def add_requests(self, lines: bytes) -> None:
        """Rank the clients in these dumped lines of a stick table by their request rate."""
        for key, total, rate in _REQUESTS.findall(lines):
            self._add(self._by_requests, (int(rate), int(total), key))

    def add_costs(self, lines: bytes) -> None:
        """Rank the clients in these dumped lines of a stick table by their compute units and by their refused requests
        in the last minute."""
        for key, cost, refusals in _COSTS.findall(lines):
            if cost != b"0":
                self._add(self._by_cost, (int(cost), 0, key))
            if refusals != b"0":
                self._add(self._by_refusals, (int(refusals), int(cost), key))

    def clients(self, depth: int) -> Iterator[str]:
        """Yield the `depth` clients with the most requests, then those with the highest cost, and those with the most
        refusals. A client may appear more than once."""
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
    """Reads clients' counters from HAProxy's stick tables.

    From large tables, only the busiest clients are read. Finding them takes a full scan, whose result is reused for up
    to `MAX_REUSE` seconds. Their counters are read again each time."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._ranking = Ranking(0)
        self._ranking_expires = 0.0
        self._lock = asyncio.Lock()

    async def read(
        self, guarded: GuardedPools, top: int, also: Collection[str]
    ) -> tuple[dict[str, str], int]:
        """Return the selected clients' stick table lines by table name, and the number of entries left out. Small
        tables are returned in full. Raises Unavailable.

        - `top`: how many clients to select by each of three measures: most requests, highest cost and most refusals.
        - `also`: clients to select whatever their rank."""
        (reply,) = await self._runtime.send([wire.SHOW_TABLE_SIZES])
        sizes = read_sizes(reply)
        if all(sizes.get(name, 0) <= SMALL_TABLE for name in _TABLES):
            replies = await self._runtime.send([wire.show_table(name) for name in _TABLES])
            return dict(zip(_TABLES, replies, strict=True)), 0
        clients = set(also)
        if top:
            # If a cluster shares its rate limits, a client may have one stick table entry per gateway. So the number of
            # entries to rank is multiplied by the number of gateways, to be sure of `top` distinct clients.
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
    """Yield every stick table key that these clients may have: one for each policy and gateway."""
    policies = {policy.name for policy in guarded.used}
    suffixes = {guarded.sharing.own_suffix, *guarded.sharing.peer_suffixes}
    for client in clients:
        scopes = {*policies, ALL_POLICIES} if is_key_client(client) else policies
        yield from (f"{scope}|{client}{suffix}" for scope in scopes for suffix in suffixes)
