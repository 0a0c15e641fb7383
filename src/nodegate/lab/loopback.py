"""Base class of the lab's aiohttp servers on the loopback."""

from __future__ import annotations

import ssl
from typing import Final, Self

from aiohttp import web

from nodegate.errors import Unavailable

LOOPBACK: Final = "127.0.0.1"


class LoopbackServer:
    """An aiohttp server on the loopback. Use it as an async context manager, or call `start` and `stop`."""

    bind_error = "port {port} cannot be used: {why}"
    """Error message template for a port that is in use."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.port = 0
        self._tls = tls
        self._running: web.BaseRunner | None = None

    @property
    def url(self) -> str:
        """The base URL, valid after `start`."""
        return f"http://{LOOPBACK}:{self.port}"

    def _runner(self) -> web.BaseRunner:
        raise NotImplementedError

    async def start(self, port: int = 0) -> str:
        """Listen on `port` (0: any free port) and return the URL. Raises Unavailable if the port is in use."""
        self._running = self._runner()
        await self._running.setup()
        try:
            await web.TCPSite(self._running, LOOPBACK, port, ssl_context=self._tls).start()
        except OSError as error:
            await self.stop()
            raise Unavailable(self.bind_error.format(port=port, why=error.strerror or error)) from error
        self.port = self._running.addresses[0][1]
        return self.url

    async def stop(self) -> None:
        """Stop listening. Idempotent."""
        if self._running is not None:
            await self._running.cleanup()
            self._running = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
