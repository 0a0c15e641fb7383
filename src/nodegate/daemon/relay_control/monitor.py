"""Polls the relay for its open WebSockets, subscriptions and filters, for the daemon's status and metrics."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from nodegate.base.chains import of_all_chains
from nodegate.base.pace import Sleep
from nodegate.errors import Unavailable
from nodegate.views.models import OpenCounts, PoolSubscriptions, SubscriptionsView

POLL_INTERVAL = 2.0
"""Seconds between two polls of the relay."""


class RelayMonitor:
    """Polls the relay's state in the background, so that neither `nodegate status` nor a metrics scrape waits for the
    relay. The callback `query` fetches a path from the relay, and `pools` returns the pools that support
    subscriptions."""

    def __init__(self, query: Callable[[str], Awaitable[Any]], pools: Callable[[], Collection[str]]) -> None:
        self._query = query
        self._pools = pools
        self._view: SubscriptionsView | None = None

    def view(self) -> SubscriptionsView | None:
        """The relay's state as last polled; None if no pool supports subscriptions. Implements
        `nodegate.components.Subscriptions`."""
        return self._view

    async def run(self, sleep: Sleep = asyncio.sleep) -> None:
        while True:
            view = None
            if pools := self._pools():
                try:
                    view = parse_relay_state((await self._query("/") or {"pools": {}})["pools"], pools)
                except Unavailable as error:
                    view = SubscriptionsView(ok=False, text=str(error))
            self._view = view
            await sleep(POLL_INTERVAL)

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        """What each client has open in the relay, by pool and client. Implements `nodegate.components.Subscriptions`."""
        rows = await self._query("/clients") or ()
        return {(row["pool"], row["client"]): OpenCounts.model_validate(row) for row in rows}


def parse_relay_state(reported: Mapping[str, Mapping[str, Any]], pools: Collection[str]) -> SubscriptionsView:
    """Parse the relay's state per pool. Pools that it does not know yet have nothing open."""
    rows = {}
    for pool in sorted({*pools, *reported}):
        row = reported.get(pool, {})
        # The known types are counted even at zero, so that their metrics always exist.
        topics = dict.fromkeys(of_all_chains("topics"), 0) | row.get("subscriptions", {})
        rows[pool] = PoolSubscriptions.model_validate({**row, "subscriptions": topics})
    total = OpenCounts.sum_of(rows.values())
    heads = [f"{name} at {row.head:,} from {row.node}" for name, row in rows.items() if row.head is not None]
    return SubscriptionsView(
        ok=True, text="; ".join((total.text or "nothing is open", *heads)), open=total, pools=rows
    )
