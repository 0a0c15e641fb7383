"""What the indexer requests, and its client, which takes little CPU from the proxies."""

from __future__ import annotations

import asyncio
import json
import random
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from urllib.parse import urlsplit

from bench.latency.mainnet import chain
from bench.latency.mainnet.workloads import TOKEN, call

CONNECTIONS = 16
BATCH_CALLS = 50

_REQUEST = b"POST %b HTTP/1.1\r\nHost: rpc\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """A backfill of `requests` requests with `calls` calls each. `build` makes the request about one block. The targets
    are multiples of plain HAProxy's CPU time."""

    title: str
    build: Callable[[int], object]
    requests: int
    calls: int = 1
    miss_target: float | None = None
    hit_target: float | None = None


def _balance(block: int, owner: int = 0) -> object:
    transaction = {"to": TOKEN, "data": f"0x70a08231{owner:064x}"}
    return call("eth_call", transaction, hex(block), call_id=owner)


def _block(block: int) -> object:
    return call("eth_getBlockByNumber", hex(block), True)


def _balances(block: int) -> object:
    return [_balance(block, owner) for owner in range(BATCH_CALLS)]


WORKLOADS = {
    "calls": Workload(title="eth_call", build=_balance, requests=6000, miss_target=8, hit_target=4),
    "blocks": Workload(title="block of 170 kB", build=_block, requests=1000, miss_target=10, hit_target=3),
    "batches": Workload(
        title=f"batch of {BATCH_CALLS}",
        build=_balances,
        requests=400,
        calls=BATCH_CALLS,
        miss_target=30,
        hit_target=15,
    ),
}


class Backfill:
    """`count` requests of a workload, for the next of `blocks`."""

    def __init__(self, workload: Workload, blocks: Iterator[int], count: int) -> None:
        documents = [workload.build(next(blocks)) for _ in range(count)]
        self.requests = count
        self.calls = count * workload.calls
        self._bodies = [json.dumps(document).encode() for document in documents]

    async def send(self, url: str, *, shuffle: bool = False) -> Pass:
        """Send each request once, over `CONNECTIONS` connections. Raises OSError or EOFError if one breaks."""
        bodies = list(self._bodies)
        if shuffle:
            random.shuffle(bodies)
        queue = iter(bodies)
        responses: dict[bytes, bytes] = {}

        async def connection() -> None:
            while not await _send_until_closed(url, queue, responses):
                pass

        first_head = chain.head()
        start = time.perf_counter()
        await asyncio.gather(*(connection() for _ in range(CONNECTIONS)))
        seconds = time.perf_counter() - start
        return Pass(seconds=seconds, responses=responses, heads=chain.heads_since(first_head))


@dataclass(frozen=True, slots=True, kw_only=True)
class Pass:
    """How long a backfill took, its responses by request, and the `heads` that they may be from."""

    seconds: float
    responses: Mapping[bytes, bytes]
    heads: range

    def count_wrong(self) -> int:
        """The responses that no node has given."""
        return sum(not chain.is_response(*each, self.heads) for each in self.responses.items())


async def _send_until_closed(url: str, queue: Iterator[bytes], responses: dict[bytes, bytes]) -> bool:
    """Send requests on one connection. True when the queue is empty, False if the server closes the connection first."""
    address = urlsplit(url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port, limit=2**20)
    with closing(writer):
        for body in queue:
            writer.write(_REQUEST % (address.path.encode() or b"/", len(body), body))
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            if length := _CONTENT_LENGTH.search(head):
                responses[body] = await reader.readexactly(int(length[1]))
            else:
                responses[body] = await _read_chunks(reader)
            if b"\r\nconnection: close" in head:
                return False
    return True


async def _read_chunks(reader: asyncio.StreamReader) -> bytes:
    chunks: list[bytes] = []
    while size := int(await reader.readline(), 16):
        chunks.append(await reader.readexactly(size))
        await reader.readline()
    await reader.readline()
    return b"".join(chunks)
