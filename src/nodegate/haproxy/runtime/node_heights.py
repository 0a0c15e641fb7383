"""Sends the heights of each pool's nodes to the guard, which routes by them (`guard/chain/node_heights.zig`)."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from nodegate.common.model import Routing, Server
from nodegate.common.model.lanes import backend_name
from nodegate.common.model.node_heights import NodeHeight, PoolHeights
from nodegate.common.model.trust import Trust
from nodegate.haproxy.config.backend.server_names import server_ids, server_name
from nodegate.haproxy.protocol.wire import check_reply, command_word
from nodegate.haproxy.runtime.socket import RuntimeSocket

MAX_LISTED_NODES = 48
"""Per pool: a command with this many of the longest names fits into HAProxy's buffer."""

MAX_TRUSTED = 1000
"""Per pool with third parties (`guard/chain/trust.zig`). Further nodes are treated like those."""

CLOCK_MARGIN = 0.05
"""Seconds by which a probe may have started earlier than its record says: another gateway may have shared it."""

_HASH_DIGITS = re.compile(r"(?:0x|[0-9a-fA-F]{52}(?=.{12}$))([0-9a-fA-F]{12})")
"""The digits by which the guard tells blocks apart: the first after `0x`, or else the last, because a proof of work
begins with zeros. `guard/chain/shown_block.zig` reads the same from responses."""


def encode(pool: PoolHeights) -> str:
    """`HEIGHT,BLOCK_MS,LEVEL,COMMON,COMPLETE`, then `|ID,HEIGHT,PREFERRED,SERVER` for each of the best nodes. The ids of
    those with backends follow COMPLETE, where an older guard ignores them."""
    nodes = _best_nodes(pool)
    names = [server_name(node.server) for node in nodes]
    ids = server_ids(node.server.name for node in nodes)
    block_ms = 0 if pool.block_time is None else max(1, round(pool.block_time * 1000))
    with_backends = (ids[node.server.name] for node in nodes if node.has_backends)
    records = (
        (pool.height, block_ms, pool.level, pool.common, int(len(nodes) == len(pool.nodes)), *with_backends),
        *(
            (ids[node.server.name], node.height, int(node.preferred), name)
            for name, node in zip(names, nodes, strict=True)
        ),
    )
    return "|".join(",".join(map(str, record)) for record in records)


def encode_heads(pool: PoolHeights) -> str:
    """`ID,HEIGHT,STARTED,HASH` for each of the best nodes that a probe has reached, separated by `|`. STARTED is in ms
    since the epoch."""
    nodes = _best_nodes(pool)
    ids = server_ids(node.server.name for node in nodes)
    records = []
    for node in nodes:
        if node.head is not None:
            started = max(0, int(1000 * (node.head.started - CLOCK_MARGIN)))
            found = _HASH_DIGITS.match(node.head.hash)
            digits = found[1] if found else ""
            records.append(f"{ids[node.server.name]},{node.head.height},{started},{digits}")
    return "|".join(records)


def encode_trusted(trust: Trust, servers: Mapping[int, Server]) -> str:
    """`all`, or the ids of the trusted ones among the `servers`, each after a comma."""
    if not trust.owners:
        return "all"
    ids = [str(number) for number, server in sorted(servers.items()) if trust.is_trusted(server.node_id)]
    return "," + ",".join(ids[:MAX_TRUSTED])


def _best_nodes(pool: PoolHeights) -> list[NodeHeight]:
    ordered = sorted(pool.nodes, key=lambda node: (not node.trusted, not node.preferred, -node.height))
    return ordered[:MAX_LISTED_NODES]


def _commands(name: str, pool: PoolHeights) -> Iterator[str]:
    yield f"nodegate nodes {command_word(name)} {encode(pool)}"
    if heads := encode_heads(pool):
        yield f"nodegate heads {command_word(name)} {heads}"


class NodeHeights:
    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._process: int | None = None
        self._sent: Mapping[str, PoolHeights] = {}
        self._sent_trust: Mapping[str, object] = {}

    async def update_trust(
        self, process: int | None, pools: Mapping[str, Trust], servers: Mapping[int, Server], routing: Routing
    ) -> None:
        """Send a pool's trusted nodes if they have changed, or if clients may have moved. `servers` are by numeric id.
        Raises as `update`."""
        commands = []
        states = {}
        for name, trust in pools.items():
            command = f"nodegate trusted {command_word(name)} {encode_trusted(trust, servers)}"
            members = (
                routing.servers.get((backend_name(name), node)) for node in (*trust.trusted, *trust.owners)
            )
            weights = {each.name: (each.weight, each.backup) for each in members if each and each.is_up}
            states[name] = (process, command, weights)
            if states[name] != self._sent_trust.get(name):
                commands.append(command)
        for reply in await self._runtime.send(commands) if commands else ():
            check_reply(reply)
        self._sent_trust = states

    async def update(self, process: int | None, pools: Mapping[str, PoolHeights]) -> None:
        """Send the pools that changed to HAProxy's `process`. Raises Refused, Unavailable."""
        sent = self._sent if process == self._process else {}
        commands = [
            command
            for name, pool in pools.items()
            if pool != sent.get(name)
            for command in _commands(name, pool)
        ]
        for reply in await self._runtime.send(commands) if commands else ():
            check_reply(reply)
        self._process = process
        self._sent = pools
