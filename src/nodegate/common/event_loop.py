"""The event loop of nodegate's long-running processes."""

from __future__ import annotations

import socket
from typing import Any

import uvloop


class EventLoop(uvloop.Loop):
    """uvloop, without closing a connection's file descriptor twice.

    aiohttp passes connected sockets to `create_connection`. If the connection ends during that call, uvloop closes the
    descriptor but may leave it in the socket object. The garbage collector then closes it again, when it belongs to
    another connection or file, whose user may wait forever."""

    async def create_connection(self, *args: Any, sock: socket.socket | None = None, **kwargs: Any) -> Any:
        """Create the connection, and detach `sock`, so that only the transport closes the file descriptor."""
        try:
            return await super().create_connection(*args, sock=sock, **kwargs)
        finally:
            if sock is not None:
                sock.detach()
