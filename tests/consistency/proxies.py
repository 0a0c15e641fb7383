"""Other proxies as targets. Plain HAProxy and nginx are configured as an operator would, in `bench/configs`."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import ClassVar
from urllib.parse import urlsplit

from bench.harness.environment import scratch
from bench.harness.proxies import NGINX, PLAIN, Peer, Proxy, node_placeholders

from consistency.history import Ejection
from consistency.targets import Target
from consistency.workload import Pool, Run

_POST = "http-check send meth POST uri / hdr Content-Type application/json"
HEALTH_CHECKS = {
    "evm": (
        f"""{_POST} body '{{"jsonrpc":"2.0","id":1,"method":"eth_syncing","params":[]}}'""",
        """http-check expect rstring '"result": ?false'""",
    ),
    "beacon": ("http-check send meth GET uri /eth/v1/node/health", "http-check expect status 200"),
    "rebased": ("http-check send meth GET uri /health?threshold_seconds=5",),
    "hornet": ("http-check send meth GET uri /health",),
    "iri": (f"""{_POST} hdr X-IOTA-API-Version 1 body '{{"command":"getNodeInfo"}}'""",),
}
"""HAProxy's directives by kind: the node's own report of its health, where it has one."""


class CustomProxy(Target):
    """Any proxy, started by its command. Its ejections are unknown, and so are not checked."""

    def __init__(self, run: Run, *, command: str, path: str, warm_up: float) -> None:
        super().__init__(run)
        self._peer = Peer(name="the proxy", command=command)
        self._path = path.removeprefix("/")
        self._warm_up = warm_up

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        placeholders = node_placeholders(pool.nodes.values())
        with scratch() as directory:
            async with Proxy(self._peer, 0, directory, placeholders) as proxy:
                await asyncio.sleep(self._warm_up)
                yield f"{proxy.url}/{self._path}" if self._path else proxy.url


class _PlainProxy(Target):
    peer: ClassVar[Peer]

    @abstractmethod
    def server_line(self, node: str, address: str) -> str: ...

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        servers = (self.server_line(node, urlsplit(url).netloc) for node, url in pool.nodes.items())
        placeholders = {
            "{servers}": "\n".join(servers),
            "{health_check}": "\n".join(HEALTH_CHECKS[pool.kind]),
        }
        with scratch() as directory:
            async with Proxy(self.peer, 0, directory, placeholders) as proxy:
                yield proxy.url

    async def ejections(self) -> Sequence[Ejection]:
        """None for wrong data: these proxies do not compare nodes."""
        return ()


class PlainHAProxy(_PlainProxy):
    peer = replace(PLAIN, command="haproxy -db -f {config:haproxy-consistency.cfg}")

    def server_line(self, node: str, address: str) -> str:
        return f"server {node} {address}"


class Nginx(_PlainProxy):
    peer = replace(NGINX, command="nginx -p {dir} -c {config:nginx-consistency.conf}")

    def server_line(self, node: str, address: str) -> str:
        return f"server {address} max_fails=1 fail_timeout=5s;"
