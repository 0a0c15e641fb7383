"""The interface by which a chain adds to the daemon: a class `Part` in the module `daemon` of the chain's folder."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

from nodegate.components import GatewayContext
from nodegate.daemon.log_sample import LogTail
from nodegate.haproxy.runtime.tables import RuleCount
from nodegate.model import Answer, Node, Question
from nodegate.model.validators import NodeRegistrations
from nodegate.ports import KeyValues

Send = Callable[[Node, str | None, Question], Awaitable[Answer | None]]
"""Sends a request directly to a node, at the given IP address if one is known. Returns None without a response."""


class DaemonPart:
    """A chain's part of the daemon. `shared` is the cluster's store, if there is one. A reload makes a new part."""

    def __init__(self, context: GatewayContext, send: Send, shared: KeyValues | None) -> None:
        self.context = context
        self.jobs: dict[str, Callable[[], Awaitable[None]]] = {}
        """Endless loops, by their names in the log."""

    def faults(self) -> Sequence[str]:
        """What the part cannot store or share."""
        return ()

    def registrations(self) -> Mapping[str, NodeRegistrations]:
        """Whether each node has what clients have registered through the gateway."""
        return {}

    async def review_refusals(self, counts: Sequence[RuleCount], log: LogTail | None) -> None:
        """Called about once a second with the firewall's counts, to update the inputs of alerts."""

    async def close(self) -> None:
        """Called after the jobs have ended."""
