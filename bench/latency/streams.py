"""Streams: how much later a message reaches a client through the gateway than directly."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass

import aiohttp
import grpc

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, median
from bench.harness.rig import Daemon, until
from bench.scale.grpc import LEDGER
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Seconds

MESSAGES = 21
INTERVAL = Seconds(0.3)
"""Between messages. Longer than the 200 ms for which the kernel may hold one back."""
MAX_ADDED_MS = 5

Reader = Callable[[str], AsyncGenerator[bytes, None]]
"""Yields the messages of a stream from the server at a URL."""


async def _events(url: str) -> AsyncGenerator[bytes, None]:
    async with aiohttp.request("GET", f"{url}/eth/v1/events?topics=head") as response:
        async for line in response.content:
            if line.startswith(b"data: "):
                yield line


async def _grpc(url: str) -> AsyncGenerator[bytes, None]:
    async with grpc.aio.insecure_channel(url.removeprefix("http://")) as channel:
        async for message in channel.unary_stream(f"{LEDGER}/StreamCheckpoints")(b""):
            yield message


async def _grpc_web(url: str) -> AsyncGenerator[bytes, None]:
    headers = {"content-type": "application/grpc-web+proto"}
    async with aiohttp.request(
        "POST", f"{url}{LEDGER}/StreamCheckpoints", data=bytes(5), headers=headers
    ) as response:
        while prefix := await response.content.readexactly(5):
            yield await response.content.readexactly(int.from_bytes(prefix[1:]))


@dataclass(frozen=True, slots=True, kw_only=True)
class Stream:
    """`direct` reads from the node, and `proxied` from a gateway with these further `pool` and `node` settings."""

    name: str
    kind: str
    direct: Reader
    proxied: Reader
    pool: str = ""
    node: str = ""


STREAMS = (
    Stream(name="beacon event", kind="beacon", direct=_events, proxied=_events),
    Stream(
        name="beacon event from a node with its own headers",
        kind="beacon",
        direct=_events,
        proxied=_events,
        node='headers = { X-Tenant = "bench" }\n',
    ),
    Stream(
        name="chunk without a policy", kind="beacon", direct=_events, proxied=_events, pool='policy = "off"\n'
    ),
    Stream(name="gRPC message", kind="rebased-grpc", direct=_grpc, proxied=_grpc),
    Stream(name="gRPC-Web message", kind="rebased-grpc", direct=_grpc, proxied=_grpc_web),
)


class Tap:
    """Forwards TCP connections to a node's `port`, and records when the node has sent what."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._sent: deque[tuple[float, bytes]] = deque(maxlen=1000)

    def age(self, message: bytes) -> float:
        """Seconds since the node has sent `message`."""
        return time.perf_counter() - next(at for at, data in reversed(self._sent) if message in data)

    async def serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection("127.0.0.1", self._port)
        with suppress(asyncio.CancelledError):  # asyncio would log it when the benchmark ends
            await asyncio.gather(self._copy(from_client, to_node), self._copy(from_node, to_client))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, RuntimeError):  # the other side has closed
            while data := await reader.read(65_536):
                self._sent.append((time.perf_counter(), data))
                writer.write(data)
        writer.close()


async def run() -> Outcome:
    """Raises NodegateError if a gateway does not start."""
    return Outcome(figures=tuple([await _measure(stream) for stream in STREAMS]))


async def _measure(stream: Stream) -> Figure:
    async with Lab(LabOptions(interval=INTERVAL, spread=Seconds(0.0))) as lab:
        (node,) = await lab.start(1, stream.kind)
        tap = Tap(node.port)
        async with await asyncio.start_server(tap.serve, "127.0.0.1") as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            declared = f'[[nodes]]\nid = "node"\nkind = "{stream.kind}"\nurl = "{url}"\n{stream.node}'
            with scratch() as workdir:
                async with Daemon(workdir, f"[pools.main]\n{stream.pool}{declared}") as daemon:
                    await until(lambda: daemon.serves("main", 1), what="the node serves")
                    proxied = await _median_ms(tap, stream.proxied(daemon.url))
            direct = await _median_ms(tap, stream.direct(url))
    note = f"directly it takes {direct:.1f} ms"
    return Figure(
        what=f"{stream.name}: added delay, median",
        value=proxied - direct,
        unit="ms",
        at_most=MAX_ADDED_MS,
        note=note,
    )


async def _median_ms(tap: Tap, messages: AsyncGenerator[bytes, None]) -> float:
    async with aclosing(messages):
        return 1000 * median([tap.age(await anext(messages)) for _ in range(MESSAGES)])
