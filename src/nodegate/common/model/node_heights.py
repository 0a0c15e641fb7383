"""The probed heights of a pool's nodes, by which HAProxy routes requests for new blocks."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model.routing import Server
from nodegate.common.model.times import Instant, Seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbedHead:
    """A node's head, and when the probe that found it `started`. `hash` is empty if unknown."""

    height: int
    hash: str
    started: Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHeight:
    """The height of a node that may get requests. The node is `preferred` unless it is a backup or deprioritised.
    `has_backends` means that several nodes may respond at its address, as at a provider."""

    server: Server
    height: int
    preferred: bool
    head: ProbedHead | None = None
    trusted: bool = True
    has_backends: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolHeights:
    """A pool's quorum `height`, its block time (None until learned), and its nodes. The `forked` ones are out of
    service for a fork."""

    height: int
    block_time: Seconds | None
    nodes: tuple[NodeHeight, ...]
    forked: tuple[Server, ...] = ()

    @property
    def common(self) -> int:
        """The newest block that all nodes have."""
        return min((self.height, *(node.height for node in self.nodes)))

    @property
    def level(self) -> int:
        """The newest block that all preferred nodes have."""
        return min((self.height, *(node.height for node in self.nodes if node.preferred)))
