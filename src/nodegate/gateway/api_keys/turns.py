"""Work on API keys that one gateway of a cluster does for all."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Protocol

from nodegate.common.model import Instant
from nodegate.monitoring.alerting.sharing import FAILOVER_DELAY


class Peers(Protocol):
    """What the API keys need of `gateway.cluster`."""

    me: str

    def live_gateways(self) -> frozenset[str]:
        """The names of the live gateways."""

    def failed_gateways(self) -> Mapping[str, Instant]:
        """The other gateways that are down and have not left the cluster, and since when."""

    def rank(self, task: str) -> int:
        """The number of live gateways ahead of this one."""

    def has_gateway_without_plans(self) -> bool:
        """True if another live gateway runs 0.4.0."""


async def wait_for_turn(peers: Peers | None, task: str) -> None:
    """Give the gateways ahead of this one the time to do the work. A leader alone would not do: it may be of a release
    that does not know the task."""
    if peers is not None:
        await asyncio.sleep(FAILOVER_DELAY * peers.rank(task))
