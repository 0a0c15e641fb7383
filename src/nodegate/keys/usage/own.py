"""Lets the holder of an API key read that key's usage and limits.

HAProxy has already checked the key and the rate limit, and passes the key's name in a header
(`haproxy.config.firewall.own_usage`). Nothing else in the request is read, so a client cannot ask about another key.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path

from nodegate.errors import NodegateError
from nodegate.haproxy.config.firewall.own_usage import KEY_NAME_HEADER
from nodegate.haproxy.runtime.store import make_private
from nodegate.keys.views.own_usage import OwnUsage

TIMEOUT = 10.0
RETRY_INTERVAL = 2.0

_KEY_NAME = re.compile(rf"(?i)\r\n{KEY_NAME_HEADER}: *([!-~]+)\r\n".encode())

Read = Callable[[str], Awaitable[OwnUsage]]


class OwnUsageServer:
    """Serves a key's usage over HTTP on the Unix socket at `path`. `read` takes a key's name, and may raise
    NodegateError."""

    def __init__(self, path: Path, read: Read) -> None:
        self._path = path
        self._read = read
        self.fault: str | None = None

    async def run(self) -> None:
        """Serve until cancelled, and retry while the socket cannot be opened."""
        while True:
            try:
                make_private(self._path.parent)
                server = await asyncio.start_unix_server(partial(_serve, self._read), self._path)
            except (OSError, NodegateError) as error:
                self.fault = f"clients cannot read their usage: {self._path}: {error}"
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self.fault = None
            with closing(server):
                await asyncio.Event().wait()


async def _serve(read: Read, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
        async with asyncio.timeout(TIMEOUT):
            name = _KEY_NAME.search(await reader.readuntil(b"\r\n\r\n"))
            if name is not None:
                writer.write(await _response(read, name[1].decode()))


async def _response(read: Read, name: str) -> bytes:
    try:
        status = HTTPStatus.OK
        body = (await read(name)).model_dump_json(indent=2)
    except NodegateError:  # the error's message is not meant for clients
        status = HTTPStatus.SERVICE_UNAVAILABLE
        body = json.dumps({"error": "the usage is not available at the moment"})
    content = f"{body}\n".encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n"
        "content-type: application/json\r\n"
        "cache-control: no-store\r\n"
        f"content-length: {len(content)}\r\n"
        "connection: close\r\n\r\n"
    )
    return head.encode() + content
