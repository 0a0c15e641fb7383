"""Litecoin Core in regtest, a real node with Bitcoin Core's API; its client litecoin-cli; and raw calls to any such node.

Debian has both programs in the package litecoind.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import tempfile
from typing import Any, NamedTuple, Self

import aiohttp
import pytest

from support import TEST_TIMEOUT, free_port, until
from support.gateway import Said

needs_litecoind = pytest.mark.skipif(shutil.which("litecoind") is None, reason="litecoind is not installed")

ANYONE_CAN_SPEND = "raw(51)"
"""The descriptor of the script OP_TRUE. Blocks pay to it, so that no wallet is needed."""


class RawResponse(NamedTuple):
    """`document` is None if the body is not JSON."""

    status: int
    document: Any
    headers: dict[str, str]


async def post(url: str, body: object, *, method: str = "POST") -> RawResponse:
    """Send JSON, or bytes, without a Content-Type like bitcoin-cli. `url` may have a user name and a password."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    async with (
        aiohttp.ClientSession(skip_auto_headers=["Content-Type"]) as session,
        session.request(method, url, data=data) as response,
    ):
        content = await response.read()
    document = json.loads(content) if content.startswith((b"{", b"[")) else None
    headers = {name.lower(): value for name, value in response.headers.items()}
    return RawResponse(response.status, document, headers)


def call(method: str, *params: object) -> dict[str, object]:
    """A call in JSON-RPC 1.0."""
    return {"method": method, "params": params, "id": 1}


async def result(url: str, method: str, *params: object) -> Any:
    """The result of a call that must succeed."""
    response = await post(url, call(method, *params))
    assert response.status == 200, response
    assert response.document["error"] is None, response
    return response.document["result"]


class Litecoind:
    """One node with a password of its own. Use it as an async context manager. `options` are further arguments."""

    kind = "bitcoin"

    def __init__(self, name: str, *options: str) -> None:
        self.id = name
        self.port = free_port()
        self.peer_port = free_port()
        password = f"Zq81xLm4-{name}-password"
        self.url = f"http://{name}:{password}@127.0.0.1:{self.port}"
        self.login_options = (f"-rpcuser={name}", f"-rpcpassword={password}")
        self._options = options

    async def __aenter__(self) -> Self:
        self._data = tempfile.TemporaryDirectory(prefix="nodegate-litecoind-")
        self._process = await asyncio.create_subprocess_exec(
            "litecoind",
            "-regtest",
            "-disablewallet",
            "-printtoconsole=0",
            "-listenonion=0",
            "-dnsseed=0",
            "-dbcache=4",
            "-maxsigcachesize=1",
            "-acceptnonstdtxn=1",
            "-whitelist=noban@127.0.0.1",  # relays transactions without delay
            f"-datadir={self._data.name}",
            f"-bind=127.0.0.1:{self.peer_port}",
            f"-bind=127.0.0.1:{free_port()}=onion",  # or it takes a fixed port
            f"-rpcport={self.port}",
            *self.login_options,
            *self._options,
            env={**os.environ, "HOME": self._data.name},  # Debian's wrapper writes to HOME
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
        )
        try:
            await until(self._is_ready, what=f"{self.id} has started")
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.kill()
        self._data.cleanup()

    async def kill(self) -> None:
        """SIGKILL."""
        if self._process.returncode is None:
            self._process.kill()
            await self._process.wait()

    async def call(self, method: str, *params: object) -> Any:
        return await result(self.url, method, *params)

    async def mine(self, count: int = 1, descriptor: str = ANYONE_CAN_SPEND) -> list[str]:
        """Mine blocks that pay to `descriptor`, and return their hashes."""
        hashes: list[str] = await self.call("generatetodescriptor", count, descriptor)
        return hashes

    async def sync_with(self, other: Litecoind) -> None:
        """Connect to `other`, and wait until both have the same head."""

        async def is_synced() -> bool:
            return bool(await self.call("getbestblockhash") == await other.call("getbestblockhash"))

        await self.call("setnetworkactive", True)
        await self.call("addnode", f"127.0.0.1:{other.peer_port}", "onetry")
        await until(is_synced, what=f"{self.id} has the head of {other.id}")

    async def disconnect(self) -> None:
        """Leave the network."""

        async def has_no_peers() -> bool:
            return bool(await self.call("getconnectioncount") == 0)

        await self.call("setnetworkactive", False)
        await until(has_no_peers, what=f"{self.id} has no peers")

    async def spend_coinbase(self, height: int) -> str:
        """A transaction in hex that spends the reward of a block, which needs 100 confirmations."""
        block = await self.call("getblock", await self.call("getblockhash", height), 2)
        coinbase = block["tx"][0]
        address = (await self.call("decodescript", "51"))["p2sh"]
        inputs = [{"txid": coinbase["txid"], "vout": 0}]
        outputs = {address: f"{coinbase['vout'][0]['value'] - 0.001:.8f}"}
        transaction: str = await self.call("createrawtransaction", inputs, outputs)
        return transaction

    async def _is_ready(self) -> bool:
        try:
            return (await post(self.url, call("getblockcount"))).status == 200
        except aiohttp.ClientError:
            return False


async def litecoin_cli(address: str, *arguments: str) -> Said:
    """Run litecoin-cli against `HOST:PORT`, by default with a password that no node knows."""
    host, _, port = address.partition(":")
    with tempfile.TemporaryDirectory(prefix="nodegate-litecoin-cli-") as data:
        process = await asyncio.create_subprocess_exec(
            "litecoin-cli",
            f"-datadir={data}",
            f"-rpcconnect={host}",
            f"-rpcport={port}",
            "-rpcuser=client",
            "-rpcpassword=unused",
            *arguments,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await asyncio.wait_for(process.communicate(), TEST_TIMEOUT)
    return Said(await process.wait(), out.decode(), err.decode())
