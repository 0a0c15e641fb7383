"""geth and anvil as nodes that build a block, or import another node's, on command."""

from __future__ import annotations

import asyncio
import base64
import hmac
import json
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

import aiohttp

from consistency.evm.chain import MINER, ZERO_HASH, Json, View
from consistency.evm.node import FINALITY_DEPTH
from consistency.evm.transport import Call
from support import free_port, until
from support.nodes import anvil, geth


class RealNode(anvil.Anvil, ABC):
    """`home` is a directory with the file `genesis.json`."""

    rolls_back: ClassVar[bool]
    """A reorg begins with a rollback to the common ancestor, in which the node's log streams report no removals."""

    def __init__(self, name: str, home: Path, session: aiohttp.ClientSession) -> None:
        super().__init__(name)
        self._genesis = str(home / "genesis.json")
        self._directory = home / name
        self._session = session

    @abstractmethod
    async def build(self, parent: str, timestamp: int, transactions: Sequence[str]) -> Any:
        """Add a block on the head, which is `parent`. Returns the block's payload."""

    @abstractmethod
    async def rewind(self, view: View, number: int) -> None:
        """Drop the blocks above `number`."""

    @abstractmethod
    async def adopt(self, old: View, new: View) -> None:
        """Go from one version of the chain to the next."""

    async def call(self, *call: Any) -> Any:
        (result,) = await self.batch([call])
        return result

    async def batch(self, calls: Sequence[Call], url: str = "", headers: Json | None = None) -> list[Any]:
        """Raises RuntimeError if a call fails."""
        requests = [
            {"jsonrpc": "2.0", "id": index, "method": method, "params": params}
            for index, (method, *params) in enumerate(calls)
        ]
        async with self._session.post(url or self.url, json=requests, headers=headers) as response:
            responses = await response.json()
        if errors := [each for each in responses if "result" not in each]:
            raise RuntimeError(f"{self.id} fails {calls[errors[0]['id']][0]}: {errors[0]['error']}")
        return [each["result"] for each in responses]


class AnvilNode(RealNode):
    """Equal transactions and timestamps give equal blocks, so a node imports a block by mining it again."""

    rolls_back = True

    def command(self) -> Sequence[str]:
        chain = ("--init", self._genesis, "--slots-in-an-epoch", str(FINALITY_DEPTH // 2))
        return (str(anvil.BINARY), "--port", str(self.port), *chain, "--no-mining", "--silent")

    async def build(self, parent: str, timestamp: int, transactions: Sequence[str]) -> Any:
        await self._mine(timestamp, transactions)
        return transactions

    async def rewind(self, view: View, number: int) -> None:
        await self.call("anvil_rollback", view.head.number - number)

    async def adopt(self, old: View, new: View) -> None:
        if old.contains(new.head):
            await self.rewind(old, new.head.number)
        else:
            await self._mine(new.head.timestamp, new.head.payload)

    async def _mine(self, timestamp: int, transactions: Sequence[str]) -> None:
        await self.call("evm_setNextBlockTimestamp", timestamp)
        for transaction in transactions:
            await self.call("eth_sendRawTransaction", transaction)
        await self.call("evm_mine")


class GethNode(RealNode):
    """Driven over the Engine API, as a consensus client drives it. It has no peers."""

    rolls_back = False

    def __init__(self, name: str, home: Path, session: aiohttp.ClientSession) -> None:
        super().__init__(name, home, session)
        self._engine_port = free_port()
        self._secret = secrets.token_bytes(32)

    def _geth(self) -> Sequence[str]:
        if geth.BINARY is None:
            raise RuntimeError("geth is not installed: run scripts/setup system")
        return (geth.BINARY, "--datadir", str(self._directory), "--state.scheme", "hash", "--cache", "64")

    def command(self) -> Sequence[str]:
        return (
            *self._geth(),
            *("--networkid", str(self.chain_id), "--syncmode", "full", "--gcmode", "archive"),
            *("--nodiscover", "--nat", "none", "--maxpeers", "0", "--port", "0", "--ipcdisable"),
            *("--authrpc.port", str(self._engine_port), "--authrpc.jwtsecret", str(self._directory / "jwt")),
            *("--http", "--http.port", str(self.port), "--http.api", "eth,net,web3,debug"),
            *("--ws", "--ws.port", str(self.port), "--ws.api", "eth,net,web3"),
        )

    async def start(self) -> None:
        command = (*self._geth(), "init", self._genesis)
        process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
        _, log = await process.communicate()
        if process.returncode != 0:
            raise RuntimeError(f"geth init fails: {log.decode()}")
        (self._directory / "jwt").write_text(self._secret.hex())
        await super().start()
        await until(self._has_engine, what="geth's Engine API listens", every=0.1)

    async def _has_engine(self) -> bool:
        """geth opens this port after the one for clients."""
        try:
            await self._engine("eth_chainId")
        except aiohttp.ClientConnectionError:
            return False
        return True

    async def build(self, parent: str, timestamp: int, transactions: Sequence[str]) -> Any:
        await self.batch([("eth_sendRawTransaction", transaction) for transaction in transactions])
        # geth fills a payload in the background, and returns an empty one if it is asked too early.
        for attempt in range(1, 100):
            attributes = {
                "timestamp": hex(timestamp),
                "prevRandao": f"0x{attempt:064x}",
                "suggestedFeeRecipient": MINER,
                "withdrawals": [],
            }
            building = await self._choose_head(parent, ZERO_HASH, attributes)
            await asyncio.sleep(0.02 * attempt)
            payload = (await self._engine("engine_getPayloadV2", building["payloadId"]))["executionPayload"]
            if set(transactions) <= set(payload["transactions"]):
                await self._engine("engine_newPayloadV2", payload)
                await self._choose_head(payload["blockHash"], ZERO_HASH)
                return payload
        raise RuntimeError(f"{self.id} does not include its transactions")

    async def rewind(self, view: View, number: int) -> None:
        await self.call("debug_setHead", hex(number))

    async def adopt(self, old: View, new: View) -> None:
        for block in new.beyond(old):
            await self._engine("engine_newPayloadV2", block.payload)
        await self._choose_head(new.head.hash, new.at_or_below(new.head.number - FINALITY_DEPTH).hash)

    async def _choose_head(self, head: str, finalized: str, attributes: Json | None = None) -> Json:
        state = {"headBlockHash": head, "safeBlockHash": finalized, "finalizedBlockHash": finalized}
        result = await self._engine("engine_forkchoiceUpdatedV2", state, attributes)
        if result["payloadStatus"]["status"] != "VALID":
            raise RuntimeError(f"{self.id} refuses its new head: {result}")
        return result

    async def _engine(self, *call: Any) -> Any:
        url = f"http://127.0.0.1:{self._engine_port}"
        (result,) = await self.batch([call], url, {"Authorization": f"Bearer {_token(self._secret)}"})
        return result


def _token(secret: bytes) -> str:
    """A JSON Web Token for the Engine API."""
    parts = ({"alg": "HS256", "typ": "JWT"}, {"iat": int(time.time())})
    signed = b".".join(_base64url(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + _base64url(hmac.digest(secret, signed, "sha256"))).decode()


def _base64url(raw: bytes) -> bytes:
    return base64.urlsafe_b64encode(raw).rstrip(b"=")
