"""Wallets that refresh their view every few seconds, and pay now and then."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from random import Random
from typing import Any, NamedTuple

import aiohttp

from bench.harness.environment import use_tests
from nodegate.lab.evm.node import token

use_tests()

from support.nodes import iota_wallet  # noqa: E402

REFRESHES = 5
"""Per visit. The wallet then returns from another address, so that the figures do not depend on a few hashes."""

PAUSE = (2.0, 6.0)
"""Seconds between two refreshes."""

PAYING_SHARE = 0.1
"""Of the refreshes."""

TIMEOUT = aiohttp.ClientTimeout(30)


class Call(NamedTuple):
    method: str
    started: float
    seconds: float
    node: str
    """Empty for a cache hit, and for a proxy that does not name it."""
    error: str


class Failed(Exception):
    """A call has no result."""


class Wallet(ABC):
    """One visit of a wallet. It appends its calls to `calls`."""

    NOT_FOR_VOLUNTEERS: frozenset[str]
    """The methods that are no reads, or whose results a pruned volunteer cannot vouch for."""

    def __init__(self, session: aiohttp.ClientSession, url: str, random: Random, calls: list[Call]) -> None:
        self._session = session
        self._url = url
        self._calls = calls
        self.random = random
        # The proxies share the nodes, and must not spend each other's coins.
        self.secret = Random(f"{url}/{random.random()}").randbytes(32)

    @abstractmethod
    async def refresh(self) -> None: ...

    @abstractmethod
    async def pay(self) -> None: ...

    async def visit(self) -> None:
        """Raises Failed."""
        for _ in range(REFRESHES):
            await asyncio.sleep(self.random.uniform(*PAUSE))
            await self.refresh()
            if self.random.random() < PAYING_SHARE:
                await self.pay()

    async def call(self, method: str, *params: object) -> Any:
        started = time.monotonic()
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        node = ""
        try:
            async with self._session.post(self._url, json=body, timeout=TIMEOUT) as response:
                node = response.headers.get("X-Nodegate-Node", "")
                document = await response.json()
        except (aiohttp.ClientError, TimeoutError) as failure:
            document = {"error": repr(failure)}
        error = "" if "result" in document else str(document)
        self._calls.append(Call(method, started, time.monotonic() - started, node, error))
        if error:
            raise Failed
        return document["result"]


class RebasedWallet(Wallet):
    NOT_FOR_VOLUNTEERS = frozenset(
        {"iotax_queryTransactionBlocks", "iota_dryRunTransactionBlock", "iota_executeTransactionBlock"}
    )

    async def refresh(self) -> None:
        address = iota_wallet.Wallet(self.secret).address
        await self.call("iota_getLatestCheckpointSequenceNumber")
        await self.call("iotax_getAllBalances", address)
        await self.call("iotax_getOwnedObjects", address)
        await self.call("iotax_queryTransactionBlocks", {"filter": {"FromAddress": address}}, None, 20, True)
        await self.call("iotax_getBalance", address)

    async def pay(self) -> None:
        keys = iota_wallet.Wallet(self.secret)
        coins = await self.call("iotax_getCoins", keys.address)
        transaction = keys.pay(coins["data"][0], "0x" + "5e" * 32, 1)
        await self.call("iota_dryRunTransactionBlock", transaction[0])
        executed = await self.call("iota_executeTransactionBlock", *transaction, {"showEffects": True})
        await asyncio.sleep(PAUSE[0])
        await self.call("iota_getTransactionBlock", executed["digest"])


class EvmWallet(Wallet):
    NOT_FOR_VOLUNTEERS = frozenset({"eth_sendRawTransaction"})

    @property
    def address(self) -> str:
        return "0x" + self.secret[:20].hex()

    async def refresh(self) -> None:
        head = int(await self.call("eth_blockNumber"), 16)
        await self.call("eth_getBalance", self.address, "latest")
        await self.call("eth_call", {"to": token(0), "data": "0x70a08231" + self.secret.hex()}, "latest")
        last = self.random.choice(("latest", hex(head)))
        criteria = {"address": self.address, "fromBlock": hex(head - 10), "toBlock": last}
        await self.call("eth_getLogs", criteria)

    async def pay(self) -> None:
        block = await self.call("eth_getBlockByNumber", "latest", False)
        await self.call("eth_getTransactionCount", self.address, "pending")
        await self.call("eth_sendRawTransaction", "0x02" + self.random.randbytes(110).hex())
        await asyncio.sleep(PAUSE[0])
        # The lab's nodes mine no transactions, so one of that block stands in for it.
        await self.call("eth_getTransactionReceipt", self.random.choice(block["transactions"]))


WALLETS: dict[str, type[Wallet]] = {"rebased": RebasedWallet, "evm": EvmWallet}
