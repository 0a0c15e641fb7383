"""Loads and serves the admin API and the dashboard's login.

Importing their code takes a third of the daemon's startup time, and no client's request needs it, so the nodes are put
into service first. The import is not deferred until first use, because an upgrade may have replaced the files by then.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING

from nodegate.components import GatewayContext
from nodegate.haproxy.runtime.alive import until

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from nodegate.web.dashboard.mount import Dashboard

MAX_MESSAGE_BYTES = 262_144
"""Maximum size of a dashboard WebSocket message (clicks and forms)."""
MAX_LOAD_DELAY = 1.0
"""Seconds for which loading the admin API waits for the gateway to become ready. An unresponsive node can delay
readiness."""
EARLY_LOAD_MIN_NODES = 100
"""With at least this many nodes, the admin API is loaded before probing starts, because the two would slow each other
down."""


class AdminServer:
    """The admin API's server. Connections wait in the backlog of the `listener` socket until the API's code is
    imported. The argument `gate` is a middleware that wraps the ASGI application. Call `close` before the event loop
    ends."""

    def __init__(
        self, context: GatewayContext, listener: socket.socket, gate: Callable[[ASGIApp], ASGIApp]
    ) -> None:
        self._context = context
        self._listener = listener
        self._gate = gate
        self._dashboard: Dashboard | None = None
        self._app: ASGIApp | None = None

    async def load_early(self) -> None:
        """Import the admin API's code before the daemon starts probing, if there are so many nodes that the two would
        slow each other down."""
        nodes = len(self._context.snapshot().nodes)
        if nodes >= EARLY_LOAD_MIN_NODES:
            self._app = await self._load()
        if self._dashboard is not None:
            await self._dashboard.load_early(nodes)

    async def run(self) -> None:
        """Serve until cancelled."""
        if self._app is None:
            await until(self._is_due, MAX_LOAD_DELAY)
            self._app = await self._load()
        from nodegate.web.api.listen import serve

        await serve(self._app, self._listener, ws_max_size=MAX_MESSAGE_BYTES)

    async def close(self) -> None:
        if self._dashboard is not None:
            await self._dashboard.close()

    async def _is_due(self) -> bool:
        """Whether it is time to import the admin API's code: the gateway is ready for clients, or a connection to the
        API is waiting."""
        connections = select.poll()
        connections.register(self._listener, select.POLLIN)
        return self._context.snapshot().ready or bool(connections.poll(0))

    async def _load(self) -> ASGIApp:
        # Import in a thread: blocking the event loop for a second would delay probes and failover.
        await asyncio.to_thread(import_module, "nodegate.web.api.app")
        await asyncio.to_thread(import_module, "nodegate.web.api.listen")
        from nodegate.web.api.app import create_app

        mounts = None
        if self._context.settings.dashboard.enabled:
            await asyncio.to_thread(import_module, "nodegate.web.dashboard.mount")
            from nodegate.web.dashboard.mount import Dashboard

            self._dashboard = Dashboard(self._context)
            mounts = self._dashboard.mounts
        return self._gate(create_app(self._context, mounts=mounts))
