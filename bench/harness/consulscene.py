"""Consul test setup: a real agent, node processes, gateways, and clients that record which node responded when."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import aiohttp

from bench.harness.environment import scratch
from bench.harness.rig import TRUSTING_POLICY, Daemon, until
from bench.harness.testbed import ConsulAgent
from nodegate.lab.process import LabProcess

POLL_INTERVAL = 0.01
"""Seconds between a connection's requests, so that clients do not starve the gateway of CPU."""
REQUEST_TIMEOUT = aiohttp.ClientTimeout(total=10.0)
"""An unresponsive gateway must not block the benchmark."""
BODY = b'{"command":"getNodeInfo"}'
HEADERS = {"Content-Type": "application/json", "X-IOTA-API-Version": "1"}
SETTINGS = """\
[gateway]
access_log = false
[registry]
url = "{url}"
[fabio]
strict = true
[cluster]
enabled = false
[probe]
interval = {interval}
backoff_max = 60.0
[health]
max_age = 300.0
[safety]
panic_threshold = 1.0
[pools.main]
kind = "iri"
max_lag = 1000
affinity = false
"""
"""Each node has its own chain, so their heights differ. The pollers share one address, and must reach all nodes."""


@asynccontextmanager
async def scene(
    nodes: int, gateways: int = 1, interval: float = 2.0
) -> AsyncIterator[tuple[ConsulAgent, list[LabProcess], list[Daemon]]]:
    """Start an agent, lab nodes and gateways, with no node registered yet."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(scratch()))
        consul = stack.enter_context(ConsulAgent())
        labs = []
        for _ in range(nodes):
            labs.append(await LabProcess.start(1, arguments=("--interval", "1", "--seed", "bench")))
            stack.push_async_callback(labs[-1].stop)
        daemons = []
        for number in range(gateways):
            directory = folder / f"g{number}"
            policies = directory / "s" / "policies"
            policies.mkdir(parents=True, mode=0o700)
            (policies / "iri.toml").write_text(TRUSTING_POLICY)
            text = SETTINGS.format(url=consul.url, interval=interval)
            daemons.append(await stack.enter_async_context(Daemon(directory, text)))
        yield consul, labs, daemons


def port_of(lab: LabProcess) -> int:
    """The port of a lab's only node."""
    return int(lab.nodes[0].url.rpartition(":")[2])


def register(consul: ConsulAgent, name: str, lab: LabProcess, check: dict[str, Any] | None = None) -> None:
    """Register a lab's node as an instance of service `iri`, with a TTL check that passes unless `check` is given."""
    consul.register(
        "iri",
        name,
        Address="127.0.0.1",
        Port=port_of(lab),
        Meta={"nodegate-kind": "iri"},
        Check=check or {"CheckID": f"{name}-ttl", "TTL": "600s", "Status": "passing"},
    )


class Pollers:
    """Clients that poll the gateway and record each node's first and last response time."""

    def __init__(self, url: str, connections: int = 6) -> None:
        self._url = url
        self._connections = connections
        self.last: dict[str, float] = {}
        self.first: dict[str, float] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Pollers:
        self._tasks = [asyncio.create_task(self._poll()) for _ in range(self._connections)]
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with suppress(asyncio.CancelledError):
                await task

    async def _poll(self) -> None:
        async with aiohttp.ClientSession(
            trust_env=False, headers=HEADERS, timeout=REQUEST_TIMEOUT
        ) as session:
            while True:
                try:
                    async with session.post(self._url, data=BODY) as response:
                        await response.read()
                        node = response.headers.get("X-Nodegate-Node", "")
                except (aiohttp.ClientError, TimeoutError):
                    await asyncio.sleep(POLL_INTERVAL)
                    continue
                now = time.monotonic()
                self.first.setdefault(node, now)
                self.last[node] = now
                await asyncio.sleep(POLL_INTERVAL)

    async def wait_for_response(self, node: str, since: float = 0.0) -> float:
        """Wait for a response from `node` after `since` and return its time. Raises Unavailable on timeout."""

        async def has() -> float:
            return self.last.get(node, 0.0) if self.last.get(node, 0.0) > since else 0.0

        return await until(has, what=f"{node} responds", interval=0.001)

    async def wait_for_silence(self, node: str, since: float, *, for_: float) -> float:
        """Wait until `node` has been silent for `for_` seconds; return its last response time, or `since` if later.
        Raises Unavailable on timeout."""

        async def is_silent() -> bool:
            return time.monotonic() - max(since, self.last.get(node, 0.0)) >= for_

        await until(is_silent, what=f"{node} stops responding", timeout=30.0, interval=0.005)
        return max(since, self.last.get(node, 0.0))
