"""Watches clients' connections to HAProxy. It closes idle connections, those of banned clients, and unwanted uploads.
It also reports the addresses that exceed their connection limits."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from nodegate.base.pace import until_tick
from nodegate.components import GatewayContext
from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.connections import ClientConnections
from nodegate.haproxy.runtime.uploads import ClientUploads
from nodegate.monitoring.telemetry.events import Kind, event

INTERVAL = 1.0
"""Seconds between two checks."""

CLOSING_INTERVAL = 0.25
"""Seconds until the next check after one that has closed connections."""

IDLE_INTERVAL = 5.0
"""Seconds between two checks while the gateway has no requests."""

MAX_REPORTED = 10
"""The maximum number of addresses that are reported at a time, so that a flood cannot displace all other events."""


class ConnectionWatch:
    """Regularly closes unwanted client connections, and reports the addresses whose connections HAProxy refuses. An
    address is reported once, and again only after it has had a minute without refusals."""

    def __init__(
        self, context: GatewayContext, connections: ClientConnections, uploads: ClientUploads
    ) -> None:
        self._context = context
        self._connections = connections
        self._uploads = uploads
        self._reported: set[str] = set()

    async def run(self) -> None:
        context = self._context
        clock = asyncio.get_running_loop().time
        checked_at = clock()
        while True:
            closed = 0
            is_idle = context.pace.is_idle and not self._uploads.are_open
            if not is_idle or clock() - checked_at >= IDLE_INTERVAL:
                checked_at = clock()
                with suppress(NodegateError):  # the reconciler reports an HAProxy that does not respond
                    refused = await self._connections.refused()
                    self._report(refused)
                    closed = await self._connections.close_idle(context.settings.gateway)
                    await self._connections.expel_excluded()
                    await self._uploads.end_unwelcome(clock(), is_refusing=bool(refused))
            await asyncio.sleep(CLOSING_INTERVAL if closed else until_tick(INTERVAL))

    def _report(self, refused: Mapping[str, int]) -> None:
        self._reported &= refused.keys()
        new = sorted(refused.keys() - self._reported, key=lambda address: -refused[address])
        now = self._context.clock.now()
        for address in new[: MAX_REPORTED - len(self._reported)]:
            self._reported.add(address)
            text = f"connections from {address} are refused, because it has too many connections or requests open ({refused[address]:,} refused so far)"
            self._context.alerting.emit(event(now, Kind.CONNECTIONS_REFUSED, f"client/{address}", text))
