"""Sends the heights of each pool's nodes to the guard, which routes by them (`guard/chain/node_heights.zig`)."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set

from nodegate.haproxy.config.backend.server_names import server_ids, server_name
from nodegate.haproxy.protocol.wire import check_reply, command_word
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Routing, Server
from nodegate.model.lanes import backend_name
from nodegate.model.node_heights import NodeHeight, PoolHeights
from nodegate.model.trust import Trust

log = logging.getLogger(__name__)

MAX_LISTED_NODES = 1000
"""The most nodes per pool whose heights the guard tracks (`guard/chain/node_table.zig`). For a larger pool, the daemon
sends only a few nodes' heights, and clients lose the guarantee of monotonic reads."""

SHORT_REPORT_NODES = 48
"""The number of nodes whose heights the daemon sends to the guard if a pool has more nodes than the guard can track.
This many fit into one runtime command even with the longest names."""

MAX_PART_BYTES = 14_000
"""The most bytes of node heights in one runtime command, which must fit into HAProxy's smallest buffer."""

NO_REPORT = "none"
"""The word that the daemon sends in place of a pool's node heights to make the guard forget them. It is sent when a
pool has grown too large for further updates, so that the guard does not route by stale heights."""

MAX_TRUSTED = 1000
"""The most trusted nodes that the guard records for a pool with third parties (`guard/chain/trust.zig`). It treats
further ones as third parties."""

CLOCK_MARGIN = 0.05
"""Seconds by which a probe's start time is backdated before it is sent to the guard. This allows for clock skew,
because another gateway may have run the probe."""

_HASH_DIGITS = re.compile(r"(?:0x|[0-9a-fA-F]{52}(?=.{12}$))([0-9a-fA-F]{12})")
"""Matches the 12 hex digits of a block hash that the guard uses as the block's fingerprint. For a hash with `0x`, these
are the first 12. For one without, as in Bitcoin, they are the last 12, because a proof-of-work hash begins with zeros.
The guard takes the same digits from responses (`guard/chain/shown_block.zig`)."""

RunningIds = Mapping[tuple[str, str | None], int]
"""The numeric ids of HAProxy's current servers, by node id and Host header (None if the node has none of its own)."""


def encode(pool: PoolHeights, nodes: Sequence[NodeHeight], ids: Mapping[str, int]) -> list[str]:
    """Encode the heights of these nodes for the guard: a header, then `ID,HEIGHT,PREFERRED,SERVER` for each node. A
    node is preferred unless it is a backup or deprioritised.

    The header is `HEIGHT,BLOCK_MS,LEVEL,COMMON,COMPLETE`: the pool's height, its block time, the newest block that all
    preferred nodes have, the newest that all nodes have, and whether all of the pool's nodes are listed. It continues
    with the ids of nodes that are load balancers themselves. It ends with the ids of forked nodes, each after a `!`.

    - `ids`: HAProxy's numeric server ids, by node id."""
    block_ms = 0 if pool.block_time is None else max(1, round(pool.block_time * 1000))
    with_backends = (ids[node.server.name] for node in nodes if node.has_backends)
    header = (
        pool.height,
        block_ms,
        pool.level,
        pool.common,
        int(len(nodes) == len(pool.nodes)),
        *with_backends,
        *(f"!{ids[server.name]}" for server in pool.forked[:SHORT_REPORT_NODES]),
    )
    return [
        ",".join(map(str, header)),
        *(
            f"{ids[node.server.name]},{node.height},{int(node.preferred)},{server_name(node.server)}"
            for node in nodes
        ),
    ]


def encode_heads(nodes: Sequence[NodeHeight], ids: Mapping[str, int]) -> list[str]:
    """Encode each node's last probed head for the guard, as `ID,HEIGHT,STARTED,HASH`. STARTED is the probe's start in
    ms since the epoch. Nodes that no probe has reached are left out."""
    records = []
    for node in nodes:
        if node.head is not None:
            started = max(0, int(1000 * (node.head.started - CLOCK_MARGIN)))
            found = _HASH_DIGITS.match(node.head.hash)
            digits = found[1] if found else ""
            records.append(f"{ids[node.server.name]},{node.head.height},{started},{digits}")
    return records


def encode_trusted(trust: Trust, servers: Mapping[int, Server]) -> str:
    """Encode a pool's trusted nodes for the guard: `all` without third parties, or else their server ids, as in
    `,3,7`."""
    if not trust.owners:
        return "all"
    ids = [str(number) for number, server in sorted(servers.items()) if trust.is_trusted(server.node_id)]
    return "," + ",".join(ids[:MAX_TRUSTED])


def commands_for(name: str, pool: PoolHeights, running: RunningIds) -> Iterator[str]:
    """Yield the runtime commands that send a pool's node heights to the guard. If the guard cannot track all
    its nodes, only as many are listed as fit into one command, and trusted nodes take precedence."""
    nodes = sorted(pool.nodes, key=lambda node: (not node.trusted, not node.preferred, -node.height))
    if len(nodes) > MAX_LISTED_NODES:
        nodes = nodes[:SHORT_REPORT_NODES]
    ids = _ids_of([*(node.server for node in nodes), *pool.forked], running)
    word = command_word(name)
    records = encode(pool, nodes, ids)
    if len(nodes) <= SHORT_REPORT_NODES:
        yield f"nodegate nodes {word} {'|'.join(records)}"
    else:
        parts = list(_parts(records))
        for number, part in enumerate(parts, 1):
            yield f"nodegate part {word} {number} {len(parts)} {part}"
    for part in _parts(encode_heads(nodes, ids)):
        yield f"nodegate heads {word} {part}"


def _ids_of(servers: Sequence[Server], running: RunningIds) -> dict[str, int]:
    """Return the servers' numeric ids in HAProxy, by node id. An id is normally a hash of the node's id, but differs
    after a collision, which is common among 1,000 nodes. So the id that HAProxy reports is used, and the hash is
    computed only for a server that HAProxy has not reported."""
    found = {server.name: running.get((server.name, server.host)) for server in servers}
    hashed = server_ids(name for name, number in found.items() if number is None)
    return {name: number or hashed[name] for name, number in found.items()}


def _parts(records: Iterable[str]) -> Iterator[str]:
    """Join the nodes' encoded heights with `|` into as few strings as possible, each short enough for one runtime
    command."""
    part: list[str] = []
    size = 0
    for record in records:
        if part and size + len(record) > MAX_PART_BYTES:
            yield "|".join(part)
            part = []
            size = 0
        part.append(record)
        size += len(record) + 1
    if part:
        yield "|".join(part)


class NodeHeights:
    """Sends the guard the nodes' block heights and the list of trusted nodes, for each pool in which they change."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._process: int | None = None
        self._sent: Mapping[str, PoolHeights] = {}
        self._sent_crowded: Set[str] = frozenset()
        self._sent_trust: Mapping[str, object] = {}
        self._too_large: Set[str] = frozenset()

    async def update_trust(
        self, process: int | None, pools: Mapping[str, Trust], servers: Mapping[int, Server], routing: Routing
    ) -> None:
        """Send each pool's trusted nodes to the guard if they have changed. The list is also resent when servers'
        weights or states change, which notifies the guard that load balancing may have moved clients to other nodes.
        Raises Refused or Unavailable.

        - `process`: the current worker's pid. A new worker gets every pool.
        - `servers`: HAProxy's servers, by numeric id."""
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
        await self._send(commands)
        self._sent_trust = states

    async def update(
        self,
        process: int | None,
        pools: Mapping[str, PoolHeights],
        servers: Mapping[int, Server],
        crowded: Set[str],
    ) -> None:
        """Send the guard the node heights of each pool that has changed. Raises Refused or Unavailable.

        - `process`: the current worker's pid. A new worker gets every pool.
        - `servers`: HAProxy's servers, by numeric id.
        - `crowded`: the pools that have too many nodes to be split into lanes. Their nodes' heights are no longer
          updated, so the guard must forget them."""
        self._warn_of_size(
            crowded | {name for name, pool in pools.items() if len(pool.nodes) > MAX_LISTED_NODES}
        )
        is_same_process = process == self._process
        sent = self._sent if is_same_process else {}
        changed = {name: pool for name, pool in pools.items() if pool != sent.get(name)}
        running = (
            {(server.name, server.host): number for number, server in servers.items()} if changed else {}
        )
        commands = [each for name, pool in changed.items() for each in commands_for(name, pool, running)]
        newly_crowded = crowded - self._sent_crowded if is_same_process else crowded
        commands += [f"nodegate nodes {command_word(name)} {NO_REPORT}" for name in newly_crowded]
        await self._send(commands)
        self._process = process
        self._sent = pools
        self._sent_crowded = crowded

    def _warn_of_size(self, too_large: Set[str]) -> None:
        for name in sorted(too_large - self._too_large):
            log.warning(
                "pool %s has more than %d nodes, so its clients may get older results than they have seen",
                name,
                MAX_LISTED_NODES,
            )
        self._too_large = too_large

    async def _send(self, commands: Sequence[str]) -> None:
        for reply in await self._runtime.send(commands) if commands else ():
            check_reply(reply)
