"""What the daemon publishes for the relay about a pool's nodes: which serve, whom to trust, and which have more than others."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from nodegate.common.model.holdings import Holdings
from nodegate.common.model.trust import Trust

MIN_INDEXING_BLOCKS = 16
"""Also while the block time is unknown, as on a chain that has made no block yet."""

DISTANT_ROUND_TRIP = 0.06
"""Seconds from which on a node is distant. For a nearer one, the relay's timeouts cover a new connection."""

DISTANCE_ALLOWANCE = 1.5
"""Seconds that a call to a distant node may take longer: handshakes, the call and a lost packet, at 300 ms."""


class Members(msgspec.Struct, frozen=True, kw_only=True):
    """One pool. `servers` has HAProxy's name for each node in service, by id, and `backups` are those of them on standby.
    The default has no third parties. `spares_calls`: only providers serve it, so each call has a price.
    `holdings` are by HAProxy's name, and empty while all nodes have the same. `indexing_blocks` are the newest blocks
    whose logs a node may not have indexed yet, even if they are final."""

    trust: Trust = msgspec.field(default_factory=Trust)
    servers: dict[str, str] = {}
    backups: frozenset[str] = frozenset()
    spares_calls: bool = False
    holdings: dict[str, Holdings] = {}
    indexing_blocks: int = MIN_INDEXING_BLOCKS
    distant: frozenset[str] = frozenset()
    """HAProxy's names of the distant nodes."""

    def is_distant(self, server: str) -> bool:
        """Whether this server may be far away. "" stands for the one that HAProxy will choose."""
        return server in self.distant if server else bool(self.distant)

    def allowance(self, *servers: str) -> float:
        """The seconds to add to the timeout of calls to these servers."""
        return DISTANCE_ALLOWANCE if any(map(self.is_distant, servers)) else 0.0

    def first_tier(self, nodes: Collection[str]) -> list[str]:
        """Those of the `nodes` that are in service, sorted. Nodes on standby count only if there are no others."""
        serving = self.servers.keys() & nodes
        return sorted(serving - self.backups or serving)

    def node_of(self, server: str) -> str:
        """The id of the node that has this name in HAProxy; "" if it is not in service."""
        return next((node for node, name in self.servers.items() if name == server), "")


_UNKNOWN = Members()


class MembersFile:
    """Reads `Paths.members` whenever it has changed. It does not expire: HAProxy keeps its nodes without the daemon."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pools: Mapping[str, Members] = {}
        self._version = (0, 0)

    def of(self, pool: str) -> Members:
        """The last readable state stays in use."""
        try:
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                self._pools = msgspec.json.decode(self._path.read_bytes(), type=dict[str, Members])
                self._version = version
        except (OSError, ValueError):
            pass
        return self._pools.get(pool, _UNKNOWN)
