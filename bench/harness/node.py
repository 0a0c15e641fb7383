"""A fast fake node that responds immediately or after a set delay, and counts client requests. A slower one would be
the bottleneck instead of the proxies in front of it.

It runs in a child process and caches the responses of the lab's simulated nodes until the next block. One node serves
IRI's commands and the JSON-RPC of one kind.
"""

from __future__ import annotations

import asyncio
import re
import sys
from dataclasses import dataclass
from typing import Self, cast

import uvloop

from bench.harness.child import Child
from nodegate.lab.http1 import Request
from nodegate.lab.lab import LOOPBACK, Kind, Lab
from nodegate.lab.outcomes import Forwarded, Work
from nodegate.lab.server import NodeServer
from nodegate.model import Seconds

_ID = re.compile(rb'"id": ?("[^"]*"|\d+)')
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
_POLL_INTERVAL = 0.01
"""Seconds between checks for a new block."""


class Node:
    """The parent's side. Use it as an async context manager. With `addresses` it also listens on that many of
    `address`, on the same port, to stand in for as many nodes."""

    def __init__(self, kind: Kind, addresses: int = 0) -> None:
        self._child = Child("bench.harness.node", kind, str(addresses))
        self.port = 0

    @property
    def url(self) -> str:
        return f"http://{LOOPBACK}:{self.port}"

    async def __aenter__(self) -> Self:
        await self._child.start()
        self.port = int(await self._child.read_line())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._child.kill()

    async def restart(self, *, delay: float) -> int:
        """Return the client requests since the last call, and delay further responses by `delay` seconds."""
        return int(await self._child.request(str(delay)))


def address(number: int) -> str:
    """One of 60,000 further addresses of the loopback."""
    return f"127.1.{number // 250}.{number % 250 + 1}"


class _ResponseCache:
    """Cached responses of the lab's nodes, keyed by the request without its ids."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._heights: list[int] = []
        self._entries: dict[bytes, list[bytes]] = {}

    def get(self, body: bytes) -> bytes:
        key = _ID.sub(b"", body)
        parts = self._entries.get(key)
        if parts is None:
            parts = self._entries[key] = _ID.split(self._fetch(body))[::2]
        if len(parts) == 1:
            return parts[0]
        ids = [b'"id":' + each for each in _ID.findall(body)]
        return b"".join(part for pair in zip(parts, [*ids, b""], strict=True) for part in pair)

    def invalidate(self) -> None:
        """Clear the cache if a node has a new block."""
        heights = [node.simulated.height(node.now()) for node in self._lab.nodes]
        if heights != self._heights:
            self._heights = heights
            self._entries.clear()

    def _fetch(self, body: bytes) -> bytes:
        node = self._node(body)
        request = Request(
            method="POST", target="/", headers={"x-iota-api-version": "1"}, body=body, keep_alive=True
        )
        _, outcome = node.simulated.dispatch(request, node.now())
        assert not isinstance(outcome, Forwarded)
        reply = outcome.run(node.now()) if isinstance(outcome, Work) else outcome
        return node.simulated.encode(reply, Seconds(0.0))

    def _node(self, body: bytes) -> NodeServer:
        iri, other = self._lab.nodes
        return iri if b'"command"' in body else other


@dataclass(slots=True)
class _State:
    delay: float = 0.0
    requests: int = 0


class _Connection(asyncio.Protocol):
    """One client, or a gateway's probe, which is not counted."""

    def __init__(self, cache: _ResponseCache, state: _State) -> None:
        self._cache = cache
        self._state = state
        self._received = b""
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, end, body = self._received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if end and len(body) >= (int(length[1]) if length else 0):
            self._received = b""
            self._respond(body, probe=b"nodegate/" in head)

    def _respond(self, body: bytes, *, probe: bool) -> None:
        self._state.requests += not probe
        content = self._cache.get(body)
        response = _HEAD % len(content) + content
        if self._state.delay:
            asyncio.get_running_loop().call_later(self._state.delay, self._write, response)
        else:
            self._write(response)

    def _write(self, response: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(response)


async def _serve(kind: Kind, addresses: int) -> None:
    """The child's side: print the port, then the request count for each input line."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin.buffer)
    async with Lab() as lab:
        for each in ("iri", kind):
            await lab.add(each)
        cache = _ResponseCache(lab)
        state = _State()
        server = await loop.create_server(lambda: _Connection(cache, state), LOOPBACK, 0, backlog=1024)
        port = server.sockets[0].getsockname()[1]
        if addresses:
            others = [address(number) for number in range(addresses)]
            await loop.create_server(lambda: _Connection(cache, state), others, port)
        watcher = asyncio.create_task(_watch_blocks(cache))
        print(port, flush=True)
        while line := await reader.readline():
            print(state.requests, flush=True)
            state.requests, state.delay = 0, float(line)
        watcher.cancel()


async def _watch_blocks(cache: _ResponseCache) -> None:
    while True:
        cache.invalidate()
        await asyncio.sleep(_POLL_INTERVAL)


if __name__ == "__main__":
    uvloop.run(_serve(cast(Kind, sys.argv[1]), int(sys.argv[2])))
