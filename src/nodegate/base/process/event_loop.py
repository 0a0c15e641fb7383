"""The event loop of nodegate's long-running processes."""

from __future__ import annotations

import socket
from typing import Any

import uvloop


class EventLoop(uvloop.Loop):
    """uvloop's event loop, with a workaround that prevents closing a connection's file descriptor twice.

    aiohttp passes connected sockets to `create_connection`. If the connection ends during that call, uvloop closes the
    descriptor but may leave its number in the socket object. The garbage collector later closes that number again. By
    then it may belong to another connection or file, and code that waits on it would hang forever."""

    async def create_connection(self, *args: Any, sock: socket.socket | None = None, **kwargs: Any) -> Any:
        """Create the connection, and detach `sock`, so that only the transport closes the file descriptor."""
        try:
            return await super().create_connection(*args, sock=sock, **kwargs)
        finally:
            if sock is not None:
                sock.detach()
