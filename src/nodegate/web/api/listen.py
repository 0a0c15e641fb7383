"""The HTTP servers of the daemon: the admin API's and the registration page's."""

from __future__ import annotations

import asyncio
import socket
from contextlib import nullcontext
from typing import Any

import h11
import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from nodegate.base.pace import until_tick


async def serve(app: ASGIApp, listener: socket.socket, **options: Any) -> None:
    """Serve `app` until cancelled; `options` are passed to uvicorn in addition to the common ones."""
    config = uvicorn.Config(
        app,
        log_level="warning",
        access_log=False,
        lifespan="off",
        server_header=False,
        proxy_headers=False,  # the application decides which proxies to trust
        timeout_graceful_shutdown=2,
        **options,
    )
    server = _Server(config)
    # Pass a duplicate of the socket, because uvicorn closes it, and the listener is needed again if the server restarts.
    with listener.dup() as duplicate:
        try:
            await server.serve(sockets=[duplicate])
        finally:
            for each in getattr(server, "servers", ()):  # uvicorn leaves these open when it is cancelled
                each.close()


class _Server(uvicorn.Server):
    """uvicorn without its signal handlers: the daemon has its own."""

    def capture_signals(self):  # type: ignore[no-untyped-def]
        return nullcontext()

    async def main_loop(self) -> None:
        """Update the `Date` header once a second. uvicorn's own loop wakes ten times a second to check for signals."""
        while not await self.on_tick(0):  # noqa: ASYNC110 -- it is a timer
            await asyncio.sleep(until_tick(1))


MAX_CONCURRENT_REQUESTS = 200
"""Limit of concurrent requests. Excess requests get 503, so that they cannot starve the daemon's own work."""
HEADER_TIMEOUT = 10.0
"""Seconds for a connection to send request headers: idle connections would use up `MAX_CONCURRENT_REQUESTS`."""


class HeaderTimeoutProtocol(H11Protocol):
    """uvicorn's HTTP/1.1 protocol with a timeout for request headers; h11 limits their size."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._last_cycle: object = None
        self.loop.call_later(HEADER_TIMEOUT, self._close_if_idle)

    def _close_if_idle(self) -> None:
        """Close the connection if no request has arrived since the last check and no response is in flight."""
        if self.transport.is_closing():
            return
        latest: RequestResponseCycle | None = self.cycle
        is_complete = latest is None or latest.response_complete
        if is_complete and self.conn.their_state is h11.IDLE and latest is self._last_cycle:
            self.transport.close()
            return
        self._last_cycle = latest
        self.loop.call_later(HEADER_TIMEOUT, self._close_if_idle)


PUBLIC_SERVER = {
    "http": HeaderTimeoutProtocol,
    "ws": "none",
    "limit_concurrency": MAX_CONCURRENT_REQUESTS,
    "timeout_keep_alive": 10,
}
