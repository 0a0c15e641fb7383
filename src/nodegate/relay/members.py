"""The daemon's list of each pool's nodes, for the relay: which serve, which are trusted, and what history each has."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import msgspec

from nodegate.model.holdings import Holdings
from nodegate.model.trust import Trust

MIN_INDEXING_BLOCKS = 16
"""The least number of newest blocks for which the relay assumes that a node may still be indexing logs. A pool's actual
number depends on its block time, and is this minimum while the block time is unknown."""

DISTANT_ROUND_TRIP = 0.06
"""The round-trip time in seconds from which a node counts as distant, and gets longer timeouts. For a nearer node, the
relay's normal timeouts cover a new connection."""

DISTANCE_ALLOWANCE = 1.5
"""Seconds added to the timeout of a call to a distant node. They cover the handshakes, the call and one lost packet at
a round-trip time of 300 ms."""


class Members(msgspec.Struct, frozen=True, kw_only=True):
    """One pool's nodes, as the daemon publishes them. The default value has no nodes, and so no third parties."""

    trust: Trust = msgspec.field(default_factory=Trust)
    servers: dict[str, str] = {}
    """HAProxy's server name for each node in service, by node id."""
    backups: frozenset[str] = frozenset()
    """The ids of the nodes in service that are on standby in a backup tier."""
    spares_calls: bool = False
    """Whether the relay should avoid optional calls, because only providers serve the pool and each call has a
    price."""
    is_paid: bool = False
    """Whether a provider that counts calls is in the pool."""
    has_retries: bool = True
    """False if the pool's setting `retries` is 0."""
    unchecked: frozenset[str] = frozenset()
    """HAProxy's server names of the providers that are spared the calls which check a block's logs."""
    holdings: dict[str, Holdings] = {}
    """The range of old blocks and state that each node keeps, by HAProxy's server name; empty while all nodes keep the
    same."""
    longer_indexes: tuple[str, ...] = ()
    """The ids of the nodes that find older transactions than the nodes with the most blocks, even if they are down."""
    indexing_blocks: int = MIN_INDEXING_BLOCKS
    """The number of newest blocks whose logs a node may not have indexed yet, even if the blocks are finalized."""
    distant: frozenset[str] = frozenset()
    """HAProxy's server names of the nodes with a long round-trip time, whose calls get longer timeouts."""

    def is_distant(self, server: str) -> bool:
        """Whether a server has a long round-trip time. An empty name means that HAProxy will choose the server, so the
        result is then True if any of the pool's servers is distant."""
        return server in self.distant if server else bool(self.distant)

    def allowance(self, *servers: str) -> float:
        """The seconds to add to the timeout of calls to these servers: 0, unless one of them has a long round-trip
        time."""
        return DISTANCE_ALLOWANCE if any(map(self.is_distant, servers)) else 0.0

    def first_tier(self, nodes: Collection[str]) -> list[str]:
        """Those of the `nodes` that are in service, sorted. Nodes on standby count only if there are no others."""
        serving = self.servers.keys() & nodes
        return sorted(serving - self.backups or serving)

    def servers_of(self, nodes: Iterable[str]) -> list[str]:
        """HAProxy's server names for the `nodes` that are in service."""
        return [self.servers[node] for node in nodes if node in self.servers]

    def is_out(self, server: str) -> bool:
        """True if this server is out of service, and another one is in service."""
        return bool(server and self.servers) and server not in self.servers.values()

    def node_of(self, server: str) -> str:
        """The id of the node that has this name in HAProxy; "" if it is not in service."""
        return next((node for node, name in self.servers.items() if name == server), "")


_UNKNOWN = Members()


class MembersFile:
    """Reads the file in which the daemon publishes the pools' nodes, whenever it has changed. The content never
    expires, because HAProxy also keeps its nodes while the daemon is down."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pools: Mapping[str, Members] = {}
        self._version = (0, 0)

    def of(self, pool: str) -> Members:
        """Return a pool's current nodes. If the file cannot be read, its last readable content stays in use."""
        try:
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                self._pools = msgspec.json.decode(self._path.read_bytes(), type=dict[str, Members])
                self._version = version
        except (OSError, ValueError):
            pass
        return self._pools.get(pool, _UNKNOWN)
