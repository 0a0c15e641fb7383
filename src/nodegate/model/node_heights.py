"""The probed heights of a pool's nodes, by which HAProxy routes requests for new blocks."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.base.times import Instant, Seconds
from nodegate.model.routing import Server


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbedHead:
    """A node's head, and when the probe that found it `started`. `hash` is empty if unknown."""

    height: int
    hash: str
    started: Instant


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHeight:
    """The height of a node that may get requests."""

    server: Server
    height: int
    preferred: bool
    """False if the node is a backup or is deprioritised."""
    head: ProbedHead | None = None
    trusted: bool = True
    has_backends: bool = False
    """Whether the node's address may be a load balancer in front of several nodes, as at a provider."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolHeights:
    """The heights of a pool and of its nodes."""

    height: int
    """The height that a quorum of the pool's nodes has reached."""
    block_time: Seconds | None
    """The estimated time between two blocks; None until it is learned."""
    nodes: tuple[NodeHeight, ...]
    forked: tuple[Server, ...] = ()
    """The servers of the nodes that are out of service because they are on a fork."""

    @property
    def common(self) -> int:
        """The newest block that all nodes have."""
        return min((self.height, *(node.height for node in self.nodes)))

    @property
    def level(self) -> int:
        """The newest block that all preferred nodes have."""
        return min((self.height, *(node.height for node in self.nodes if node.preferred)))
