"""Chooses the node at which to repeat a gRPC call that has not found an item, such as a transaction.

The candidates are a node that has recently returned the item, one that keeps more, and the one with the highest head.
`routing/lookups.py` and `routing/heads.py` have the same rules for other protocols. gRPC needs its own code, because the
guard cannot read protobuf."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from random import sample
from typing import NamedTuple, TypeVar

from nodegate.chains.rebased_grpc.cursor import HEIGHT_HEADER, parse_height
from nodegate.chains.rebased_grpc.requests import SERVICE_INFO
from nodegate.kinds.protobuf import GRPC_HEADERS, framed
from nodegate.model.holdings import HISTORY, nodes_with_more
from nodegate.relay.cache.nodes import SPARE_BYTES, Nodes, server_headers
from nodegate.relay.http.messages import encode
from nodegate.relay.members import Members
from nodegate.relay.routing.heads import HEAD_TIMEOUT, MAX_ASKED
from nodegate.relay.routing.recent import HeadsRound

T = TypeVar("T")

SIGHTING_SECONDS = 10.0
"""Seconds for which the relay remembers which node has returned an item, such as a transaction, over gRPC. After that
time the item is in a checkpoint, so other nodes have it too."""

SENT_SECONDS = 60.0
"""Seconds after its submission for which a transaction counts as too new to have been pruned. IOTA's client libraries
poll for a submitted transaction for this long."""

HEADS_INTERVAL = 0.02
"""The minimum seconds between two rounds of asking all nodes for their heads. It is short, because each gRPC call that
has not found an item waits for a new round."""

REPEAT_TIMEOUT = 2.0
"""Seconds to wait when a gRPC call is repeated at another node that may have a missing item. It can be short, because
the client can still get the first node's response."""

AVOID_SECONDS = 5.0
"""Seconds for which the relay stops asking a node for missing items or for its head, after such a request has timed
out."""

MAX_SIGHTINGS = 50_000

_MAX_ID_BYTES = 32


class _Sighting(NamedTuple):
    node: str
    until: float


_Table = OrderedDict[tuple[str, bytes], _Sighting]
"""Maps (pool, id of an item such as a transaction) to the node that has recently returned the item, if any, and the
time at which the entry expires. The oldest entry comes first."""


class Whereabouts:
    def __init__(self, nodes: Nodes, members_of: Callable[[str], Members], now: Callable[[], float]) -> None:
        self._nodes = nodes
        self.members_of = members_of
        self._now = now
        self._shown: _Table = OrderedDict()
        self._sent: _Table = OrderedDict()
        self._executed: _Table = OrderedDict()
        self._avoided: dict[tuple[str, str], float] = {}
        """The time until which a node that has timed out is not asked for missing items or for its head, by pool and
        server name."""
        self._rounds: defaultdict[str, HeadsRound] = defaultdict(HeadsRound)

    def note_sent(self, pool: str, digests: Sequence[bytes]) -> None:
        self._note(self._sent, pool, digests, _Sighting("", self._now() + SENT_SECONDS))

    def note_executed(self, pool: str, digests: Sequence[bytes]) -> None:
        self._note(self._executed, pool, digests, _Sighting("", self._now() + SIGHTING_SECONDS))

    def note_shown(self, pool: str, node: str, subjects: Sequence[bytes]) -> None:
        """Remember that a node has returned the items with the ids in `subjects`, so that calls which miss them
        elsewhere can be repeated there. Third parties are ignored, so that they cannot attract other nodes' clients."""
        if self.members_of(pool).trust.is_trusted(node):
            self._note(self._shown, pool, subjects, _Sighting(node, self._now() + SIGHTING_SECONDS))

    def are_just_sent(self, pool: str, digests: Sequence[bytes]) -> bool:
        return bool(digests) and len(self._current(self._sent, pool, digests)) == len(digests)

    def is_any_coming(self, pool: str, digests: Sequence[bytes]) -> bool:
        """Whether the validators have just executed one of these transactions, so that nodes will soon know it."""
        return bool(self._current(self._executed, pool, digests))

    def keeping_more(self, pool: str, nodes: Iterable[str]) -> list[str] | None:
        """Return the server names of the nodes that keep more old data than all `nodes` together, even if they are
        down. The one with the most object versions comes first. None if it is not known what the pool's nodes keep."""
        if not (holdings := self.members_of(pool).holdings):
            return None
        servers = nodes_with_more(HISTORY, [self.server_of(pool, node) for node in nodes], holdings)
        return sorted(servers, key=lambda server: holdings[server].objects)

    def first_responsive(self, pool: str, servers: Iterable[str]) -> str | None:
        return next((each for each in servers if each in self._responsive(pool).values()), None)

    def server_of(self, pool: str, node: str) -> str:
        """HAProxy's name for the node; its id if it has just left service."""
        return self.members_of(pool).servers.get(node, node)

    def witness(self, pool: str, subjects: Sequence[bytes], lacking: str) -> str | None:
        """Return the server name of a node that has recently returned one of the items with the ids in `subjects`, or
        None. The node `lacking`, which has just failed to find them, is excluded."""
        servers = self._responsive(pool)
        nodes = (each.node for each in self._current(self._shown, pool, subjects))
        return next((servers[node] for node in nodes if node != lacking and node in servers), None)

    async def highest(self, pool: str, lacking: str, height: int) -> str | None:
        """Return the server name of the trusted node with the highest head, or None unless that head is above `height`.

        `lacking` is the node that did not find an item when it was at `height`. It may be chosen itself, if it has
        advanced since."""
        members = self.members_of(pool)
        nodes = members.first_tier(
            [node for node in self._responsive(pool) if members.trust.is_trusted(node)]
        )
        nodes = [node for node in nodes if node not in members.backups or lacking in members.backups]
        if members.is_paid or nodes in ([], [lacking]):
            return None
        ask = partial(self._heights, pool, members, nodes)
        heights = await self._rounds[pool].current(ask, self._now, asyncio.sleep, HEADS_INTERVAL)
        best = max(heights, key=lambda node: (heights[node], node != lacking), default=None)
        return None if best is None or heights[best] <= height else self._responsive(pool).get(best)

    async def ask(
        self, pool: str, server: str, call: Awaitable[T], seconds: float = REPEAT_TIMEOUT
    ) -> T | None:
        """Await `call`, a request to `server`, and return its result. If it times out after `seconds`, return None, and
        stop asking that server for a while. A distant server gets extra time."""
        try:
            async with asyncio.timeout(seconds + self.members_of(pool).allowance(server)):
                return await call
        except TimeoutError:
            now = self._now()
            self._avoided = {key: until for key, until in self._avoided.items() if until > now}
            self._avoided[pool, server] = now + AVOID_SECONDS
            return None

    def _responsive(self, pool: str) -> dict[str, str]:
        servers = self.members_of(pool).servers.items()
        now = self._now()
        return {node: server for node, server in servers if self._avoided.get((pool, server), now) <= now}

    async def _heights(self, pool: str, members: Members, nodes: Sequence[str]) -> dict[str, int]:
        heights = {}

        async def read(node: str) -> None:
            server = members.servers[node]
            headers = {**GRPC_HEADERS, **server_headers(pool, server)}
            request = self._nodes.request(node, SERVICE_INFO, headers, framed(b""), SPARE_BYTES)
            if response := await self.ask(pool, server, request, HEAD_TIMEOUT):
                height = parse_height(encode(response[0].get(HEIGHT_HEADER.decode(), "")))
                if height is not None:
                    heights[node] = height

        await asyncio.gather(*map(read, sample(nodes, min(len(nodes), MAX_ASKED))))
        return heights

    def _note(self, table: _Table, pool: str, subjects: Sequence[bytes], sighting: _Sighting) -> None:
        for subject in subjects:
            if 0 < len(subject) <= _MAX_ID_BYTES:
                table.pop((pool, subject), None)
                table[pool, subject] = sighting
        while table and (len(table) > MAX_SIGHTINGS or next(iter(table.values())).until < self._now()):
            table.popitem(last=False)

    def _current(self, table: _Table, pool: str, subjects: Iterable[bytes]) -> list[_Sighting]:
        found = (table.get((pool, each)) for each in subjects)
        return [each for each in found if each is not None and each.until >= self._now()]
