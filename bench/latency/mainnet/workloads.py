"""What the clients do. Each has an address of its own, and every response is compared with the nodes'."""

from __future__ import annotations

import asyncio
import json
import random
import time
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import aiohttp

from bench.latency.mainnet import chain

TOKEN = "0x" + "ab" * 20

WALLETS = 100
READERS = 60
READ_INTERVAL = 0.3
"""Seconds between the calls of a reader, which makes 200 a second."""

BATCHES = 200
BATCH_CALLS = 300
BACKFILL_BLOCKS = 150
BACKFILL_LOG_RANGES = 20
BACKFILL_CONNECTIONS = 8


class _Exchange(NamedTuple):
    """`heads` are the blocks at which the response would be right."""

    request: bytes
    response: bytes
    heads: range


@dataclass(slots=True)
class Traffic:
    """The requests of one run against the proxy at `url`. `latencies` are in seconds."""

    url: str
    latencies: list[float] = field(default_factory=list)
    _exchanges: list[_Exchange] = field(default_factory=list)

    def client(self, number: int) -> aiohttp.ClientSession:
        """Without compression, which only one of the proxies would do."""
        connector = aiohttp.TCPConnector(local_addr=(f"127.9.0.{number + 1}", 0))
        headers = {"content-type": "application/json"}
        return aiohttp.ClientSession(
            connector=connector, headers=headers, skip_auto_headers=("accept-encoding",)
        )

    async def send(self, client: aiohttp.ClientSession, document: object) -> None:
        body = json.dumps(document).encode()
        first = chain.head()
        start = time.perf_counter()
        async with client.post(self.url, data=body) as response:
            content = await response.read()
        self.latencies.append(time.perf_counter() - start)
        self._exchanges.append(_Exchange(body, content, chain.heads_since(first)))

    def percentile(self, percent: int) -> float:
        """In ms."""
        return 1000 * sorted(self.latencies)[len(self.latencies) * percent // 100]

    def count_wrong(self) -> int:
        """The responses that no node has given. Checked afterwards, so that it delays no request."""
        return sum(not chain.is_response(*each) for each in self._exchanges)


def call(method: str, *params: object, call_id: int = 1) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call_id, "method": method, "params": params}


def _any_address() -> str:
    return f"{random.getrandbits(160):040x}"


async def backfill(traffic: Traffic, first: int) -> None:
    """An indexer reads blocks from `first` with their receipts and a contract's state, and earlier logs."""
    calls = [
        each
        for block in map(hex, range(first, first + BACKFILL_BLOCKS))
        for each in (
            call("eth_getBlockByNumber", block, True),
            call("eth_getBlockReceipts", block),
            call("eth_call", {"to": TOKEN, "data": "0x18160ddd"}, block),
        )
    ]
    calls += [
        call("eth_getLogs", {"address": TOKEN, "fromBlock": hex(start), "toBlock": hex(start + 999)})
        for start in range(first - 1000 * BACKFILL_LOG_RANGES, first, 1000)
    ]
    waiting = iter(calls)

    async def connection(client: aiohttp.ClientSession) -> None:
        for document in waiting:
            await traffic.send(client, document)

    async with traffic.client(0) as indexer:
        await asyncio.gather(*(connection(indexer) for _ in range(BACKFILL_CONNECTIONS)))


async def wallets(traffic: Traffic, seconds: float) -> None:
    """Wallets read the latest block and one price from a contract, twice a second."""

    async def wallet(number: int) -> None:
        async with traffic.client(number) as client:
            await asyncio.sleep(number / WALLETS / 2)
            for _ in range(round(2 * seconds)):
                await traffic.send(client, call("eth_getBlockByNumber", "latest", False))
                await traffic.send(client, call("eth_call", {"to": TOKEN, "data": "0x50d25bcd"}, "latest"))
                await asyncio.sleep(0.5)

    await asyncio.gather(*map(wallet, range(WALLETS)))


async def reads(traffic: Traffic, seconds: float) -> None:
    """Clients read balances that no cache has. They keep their schedule, so a slow response hides no later request."""

    async def read(client: aiohttp.ClientSession, after: float) -> None:
        await asyncio.sleep(after)
        await traffic.send(client, call("eth_getBalance", "0x" + _any_address(), "latest"))

    async def reader(number: int) -> None:
        turns = range(round(seconds / READ_INTERVAL))
        async with traffic.client(number) as client:
            await asyncio.gather(*(read(client, (turn + random.random()) * READ_INTERVAL) for turn in turns))

    await asyncio.gather(*map(reader, range(READERS)))


async def batches(traffic: Traffic, count: int) -> None:
    """One client sends batches of different contract calls, one after another."""
    async with traffic.client(0) as client:
        for _ in range(count):
            data = ("0x70a08231" + _any_address().zfill(64) for _ in range(BATCH_CALLS))
            calls = [
                call("eth_call", {"to": TOKEN, "data": each}, "latest", call_id=number)
                for number, each in enumerate(data)
            ]
            await traffic.send(client, calls)
