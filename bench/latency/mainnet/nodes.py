"""Three nodes of `chain` in a child process. They count the calls that reach them, and can be slow or stall."""

from __future__ import annotations

import asyncio
import json
import random
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import uvloop
from aiohttp import web

from bench.harness.child import Child
from bench.harness.environment import free_port
from bench.harness.node import address
from bench.latency.mainnet import chain

ADDRESSES = tuple(map(address, range(3)))
"""As in the peers' configuration files."""

LATENCY = 0.005
"""Seconds that a healthy node takes."""

STALL = 1.0
"""Seconds."""


class Nodes:
    """The parent's side. Use it as an async context manager."""

    def __init__(self) -> None:
        self.port = free_port()
        self._child = Child("bench.latency.mainnet.nodes", str(self.port))

    @property
    def urls(self) -> list[str]:
        return [f"http://{address}:{self.port}" for address in ADDRESSES]

    @property
    def url(self) -> str:
        """Of the first node."""
        return self.urls[0]

    @property
    def settings(self) -> str:
        """Their declaration in nodegate.toml."""
        return "".join(
            f'[[nodes]]\nid = "node{number}"\nkind = "evm"\nurl = "{url}"\n'
            for number, url in enumerate(self.urls, 1)
        )

    async def __aenter__(self) -> Self:
        await self._child.start()
        await self._child.read_line()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._child.kill()

    async def behave(
        self, *, latency: float = LATENCY, last_latency: float | None = None, stall_share: float = 0.0
    ) -> None:
        """Set the seconds that the nodes take, or the last one if that differs, and the share of requests that stall."""
        await self._child.request(json.dumps([[latency, latency, last_latency or latency], stall_share]))

    async def take_counts(self) -> tuple[int, int]:
        """The calls since the last time: all but nodegate's probes, and those."""
        calls, probes = map(int, (await self._child.request()).split())
        return calls, probes

    async def take_calls(self) -> int:
        return (await self.take_counts())[0]


@dataclass(slots=True)
class _State:
    latencies: Sequence[float] = (LATENCY,) * len(ADDRESSES)
    stall_share: float = 0.0
    calls: int = 0
    probes: int = 0

    async def handle(self, request: web.BaseRequest) -> web.Response:
        if request.method != "POST":
            return web.Response(status=405)
        assert request.transport is not None
        node = ADDRESSES.index(request.transport.get_extra_info("sockname")[0])
        document = json.loads(await request.content.read())
        count = len(document) if isinstance(document, list) else 1
        if _is_probe(request):
            self.probes += count
        else:
            self.calls += count
        await asyncio.sleep(self.latencies[node] + STALL * (random.random() < self.stall_share))
        return web.Response(
            body=chain.respond(document, chain.head()).encode(), content_type="application/json"
        )


def _is_probe(request: web.BaseRequest) -> bool:
    """The cache's calls for evidence have the same User-Agent, but they pass through HAProxy."""
    is_own = request.headers.get("user-agent", "").startswith("nodegate/")
    return is_own and "x-forwarded-for" not in request.headers


async def _serve(port: int) -> None:
    """The child's side: a line sets the behaviour, an empty one takes the count."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    state = _State()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin.buffer)
    await loop.create_server(web.Server(state.handle, access_log=None), ADDRESSES, port, backlog=1024)
    print(flush=True)
    while line := await reader.readline():
        print(state.calls, state.probes, flush=True)
        if line.strip():
            state.latencies, state.stall_share = json.loads(line)
        else:
            state.calls = state.probes = 0


if __name__ == "__main__":
    uvloop.run(_serve(int(sys.argv[1])))
