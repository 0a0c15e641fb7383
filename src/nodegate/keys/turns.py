"""Lets the gateways of a cluster take turns at API key tasks that only one of them needs to do."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Protocol

from nodegate.model import Instant
from nodegate.monitoring.alerting.sharing import FAILOVER_DELAY


class Peers(Protocol):
    """The view of the cluster that the API key services need; `daemon.cluster` implements it."""

    me: str

    def live_gateways(self) -> frozenset[str]:
        """The names of the live gateways."""

    def failed_gateways(self) -> Mapping[str, Instant]:
        """The other gateways that are down and have not left the cluster, and since when."""

    def rank(self, task: str) -> int:
        """The number of live gateways that are ahead of this one in the failover order for `task`."""


async def wait_for_turn(peers: Peers | None, task: str) -> None:
    """Sleep long enough for the gateways that rank ahead of this one to do `task`. Leaving it to a single leader would
    not work, because the leader's release may not know the task."""
    if peers is not None:
        await asyncio.sleep(FAILOVER_DELAY * peers.rank(task))
