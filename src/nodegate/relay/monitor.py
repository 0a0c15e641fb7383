"""What is open at the service, as nodegate shows it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from nodegate.common.errors import Unavailable
from nodegate.core.views.models import OpenCounts, PoolSubscriptions, SubscriptionsView
from nodegate.relay.subscriptions.topics import ALL

EVERY = 2.0
"""Seconds between two looks."""


class Monitor:
    """Looks again and again, so that neither `status` nor a scrape has to wait for the service. `ask` is that of
    `SubscriptionService`, `pools` are those that take subscriptions."""

    def __init__(self, ask: Callable[[str], Awaitable[Any]], pools: Callable[[], Collection[str]]) -> None:
        self._ask = ask
        self._pools = pools
        self._view: SubscriptionsView | None = None

    def view(self) -> SubscriptionsView | None:
        """See `nodegate.web.api.context.Subscriptions`."""
        return self._view

    async def run(self) -> None:
        while True:
            view = None
            if pools := self._pools():
                try:
                    view = read_state((await self._ask("/") or {"pools": {}})["pools"], pools)
                except Unavailable as error:
                    view = SubscriptionsView(ok=False, text=str(error))
            self._view = view
            await asyncio.sleep(EVERY)

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        """See `nodegate.web.api.context.Subscriptions`."""
        rows = await self._ask("/clients") or ()
        return {(row["pool"], row["client"]): OpenCounts.model_validate(row) for row in rows}


def read_state(found: Mapping[str, Mapping[str, Any]], pools: Collection[str]) -> SubscriptionsView:
    """What the service says of its pools. Those that it does not know yet have nothing open."""
    rows = {}
    for pool in sorted({*pools, *found}):
        row = found.get(pool, {})
        topics = dict.fromkeys(ALL, 0) | row.get("subscriptions", {})
        rows[pool] = PoolSubscriptions.model_validate({**row, "subscriptions": topics})
    total = OpenCounts.sum_of(rows.values())
    heads = [f"{name} at {row.head:,} from {row.node}" for name, row in rows.items() if row.head is not None]
    return SubscriptionsView(
        ok=True, text="; ".join((total.text or "nothing is open", *heads)), open=total, pools=rows
    )
