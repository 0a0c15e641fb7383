"""gRPC: checkpoint streams and unary calls through nodegate and through plain HAProxy. Then the node with the most
streams dies, and the calls are repeated over gRPC-Web."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import grpc

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, ratio
from bench.harness.options import Options
from bench.harness.proxies import PLAIN_GRPC, Proxy
from bench.harness.rig import Daemon, Usage, until
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.errors import Refused
from nodegate.haproxy.contract.paths import Paths
from nodegate.lab.process import LabProcess

STREAMS, CALLS = 1000, 2000
"""Concurrent streams, and calls per second."""
STREAMS_PER_CONNECTION = 40
OPENED_PER_SECOND = 200
"""Streams. A thousand at once would reach the simulated nodes faster than they accept connections."""
BURSTS_PER_SECOND = 50
MEASURED_SECONDS = 8.0
SEQUENTIAL_CALLS = 300
LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
SETTINGS = """\
[pools.main]
affinity = false
policy = "policy.toml"
"""
POLICY = """\
kind = "rebased-grpc"
[client]
trusted = ["127.0.0.0/8"]
"""


async def run(options: Options) -> Outcome:
    """`quick` uses a tenth of the load. Raises NodegateError if a gateway does not start."""
    streams, calls = (STREAMS // 10, CALLS // 10) if options.quick else (STREAMS, CALLS)
    async with AsyncExitStack() as stack:
        # In the clients' event loop, the nodes would be too slow for HAProxy's connect timeout.
        lab = await stack.enter_async_context(
            await LabProcess.start(3, "rebased-grpc", arguments=("--interval", "1"))
        )
        nodes = lab.nodes
        port = urlsplit(nodes[0].url).port
        assert port is not None
        workdir = stack.enter_context(scratch())
        plain = await stack.enter_async_context(Proxy(PLAIN_GRPC, port, workdir))
        async with Clients(plain.url, streams) as clients:
            baseline = await clients.cost(calls, plain.pid)
        (workdir / "policy.toml").write_text(POLICY)
        declared = "".join(
            f'[[nodes]]\nid = "{node.id}"\nkind = "rebased-grpc"\nurl = "{node.url}"\n' for node in nodes
        )
        daemon = await stack.enter_async_context(Daemon(workdir, SETTINGS + declared))
        await until(lambda: daemon.serves("main", len(nodes)), what="all nodes serve")
        async with Clients(daemon.url, streams) as clients:
            relay = await RelayProcess(Paths(directory=daemon.state / "haproxy"), lambda: True).state()
            assert relay is not None
            ours = await clients.cost(calls, await daemon.haproxy_pid(), relay["pid"])
            late = await clients.longest_gap(lambda: lab.remote.fault(nodes[0].id, "refuse"))
            ended = clients.ended
            await lab.remote.heal(nodes[0].id)
        added = await _web(daemon.url) - await _single(daemon.url)
    size = f"{streams:,} streams, {ours['calls']:,.0f} calls and {ours['messages']:,.0f} checkpoints a second"
    return Outcome(
        figures=(
            Figure(what="CPU of HAProxy and the relay", value=ours["cores"], unit="cores", note=size),
            Figure(
                what="the same beside plain HAProxy",
                value=ratio(ours["cores"], baseline["cores"]),
                unit="times",
                at_most=1.5,
                note=f"which had {baseline['calls']:,.0f} calls and {baseline['messages']:,.0f} checkpoints a second",
            ),
            Figure(what="streams that end with their node", value=ended, at_most=0),
            Figure(
                what="longest gap in a stream, with a checkpoint a second", value=late, unit="s", at_most=3
            ),
            Figure(what="what gRPC-Web adds to a call, median", value=added * 1000, unit="ms", at_most=1),
        ),
        details={"plain": baseline, "nodegate": ours},
    )


class Clients:
    """gRPC clients with open streams, as an async context manager."""

    def __init__(self, url: str, streams: int) -> None:
        self._channels = [_channel(url) for _ in range(-(-streams // STREAMS_PER_CONNECTION))]
        self._streams = streams
        self._tasks: list[asyncio.Task[None]] = []
        self._refusals: list[str] = []
        self.messages = self.begun = self.ended = 0
        self._longest_gap = 0.0

    async def __aenter__(self) -> Clients:
        for index in range(self._streams):
            self._tasks.append(
                asyncio.create_task(self._follow(self._channels[index // STREAMS_PER_CONNECTION]))
            )
            await asyncio.sleep(1 / OPENED_PER_SECOND)
        await until(self._all_begun, what="all streams have begun", timeout=60)
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(channel.close() for channel in self._channels))

    async def _all_begun(self) -> bool:
        if self._refusals:
            raise Refused(f"{len(self._refusals)} streams did not begin: {self._refusals[0]}")
        return self.begun == self._streams

    async def _follow(self, channel: Any) -> None:
        is_first = True
        last = time.monotonic()
        try:
            async for _ in channel.unary_stream(f"{LEDGER}/StreamCheckpoints")(b""):
                self.messages += 1
                self.begun += is_first
                is_first = False
                previous, last = last, time.monotonic()
                self._longest_gap = max(self._longest_gap, last - previous)
        except grpc.aio.AioRpcError as error:
            if is_first:
                self._refusals.append(f"{error.code().name}: {error.details()}")
        self.ended += 1

    async def cost(self, calls: int, *pids: int) -> dict[str, float]:
        """CPU cores used by these processes at `calls` per second, and the rates actually achieved."""
        before = Usage.of(*pids)
        messages = self.messages
        done = 0

        async def call(index: int) -> None:
            nonlocal done
            send = self._channels[index % len(self._channels)].unary_unary(f"{LEDGER}/GetServiceInfo")
            with suppress(grpc.aio.AioRpcError):
                await send(b"", timeout=10)
                done += 1

        for _ in range(int(MEASURED_SECONDS * BURSTS_PER_SECOND)):
            bundle = asyncio.gather(*(call(index) for index in range(calls // BURSTS_PER_SECOND)))
            await asyncio.gather(bundle, asyncio.sleep(1 / BURSTS_PER_SECOND))
        after = Usage.of(*pids)
        seconds = after.at - before.at
        return {
            "cores": after.cores_since(before),
            "calls": done / seconds,
            "messages": (self.messages - messages) / seconds,
        }

    async def longest_gap(self, kill: Callable[[], Awaitable[object]]) -> float:
        """The most seconds between two messages of a stream, around a node's death."""
        self._longest_gap = 0.0
        await kill()
        await asyncio.sleep(15)
        return self._longest_gap


def _channel(url: str) -> Any:
    return grpc.aio.insecure_channel(url.removeprefix("http://"), [("grpc.use_local_subchannel_pool", 1)])


async def _single(url: str) -> float:
    """Median latency of a call, in seconds."""
    async with _channel(url) as channel:
        send = channel.unary_unary(f"{LEDGER}/GetServiceInfo")
        return await _median(lambda: send(b"", timeout=10))


async def _web(url: str) -> float:
    """The same by gRPC-Web."""
    async with aiohttp.ClientSession(headers={"content-type": "application/grpc-web+proto"}) as session:

        async def send() -> None:
            async with session.post(f"{url}{LEDGER}/GetServiceInfo", data=bytes(5)) as response:
                assert b"grpc-status: 0" in await response.read()

        return await _median(send)


async def _median(send: Callable[[], Awaitable[object]]) -> float:
    found = []
    for _ in range(SEQUENTIAL_CALLS):
        began = time.perf_counter()
        await send()
        found.append(time.perf_counter() - began)
    return statistics.median(found)
