"""Real EVM nodes: anvil, run directly from its npm package, and cast, which deploys and asks from the command line."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import aiohttp
import pytest

from support import TEST_TIMEOUT, free_port, freeze, until

_FOUNDRY = Path(__file__).parents[2] / "js" / "node_modules" / "@foundry-rs"
BINARY = _FOUNDRY / "anvil-linux-amd64" / "bin" / "anvil"

needs_anvil = pytest.mark.skipif(
    not BINARY.exists(), reason="the npm package @foundry-rs/anvil-linux-amd64 is not installed"
)

CHAIN_ID = 31337
"""What anvil is on when nobody says otherwise."""


BIRTH = 1_700_000_000
"""When the shared chain begins, in seconds since the epoch: equal blocks need equal times."""

SENDER = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266"
"""The first account of every anvil."""

KEY = "0xac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80"
"""Its private key, which everybody knows."""


class Anvil:
    """One anvil with a chain of its own, a block each second. Use it as an async context manager."""

    kind = "evm"
    has_own_chain = True
    mining: tuple[str, ...] = ("--block-time", "1")

    def __init__(self, name: str, *, chain_id: int = CHAIN_ID) -> None:
        self.id = name
        self.chain_id = chain_id
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.kill()

    async def start(self) -> None:
        """Start it on its port, from the first block on, and wait until it answers."""
        self.process = await asyncio.create_subprocess_exec(
            *self.command(),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            await until(self._answers, what=f"{self.id} answers")
        except BaseException:
            await self.kill()
            raise

    def command(self) -> Sequence[str]:
        own = ("--port", str(self.port), "--chain-id", str(self.chain_id))
        return (str(BINARY), *own, *self.mining, "--silent")

    async def kill(self) -> None:
        """SIGKILL."""
        if self.process is not None and self.process.returncode is None:
            self.process.kill()
            await self.process.wait()

    def freeze(self) -> None:
        """SIGSTOP: the kernel still takes connections, nobody answers."""
        assert self.process is not None
        freeze(self.process.pid)

    def thaw(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    async def _answers(self) -> bool:
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber", "params": []}
        try:
            async with aiohttp.ClientSession() as session, session.post(self.url, json=call) as response:
                return response.status == 200
        except aiohttp.ClientError:
            return False


class Peer(Anvil):
    """An anvil on the one chain of `SharedChain`."""

    has_own_chain = False
    mining = ("--no-mining", "--timestamp", str(BIRTH))


class SharedChain:
    """Anvils with the same blocks, each with one log, made whenever the test says so."""

    def __init__(self, *names: str) -> None:
        self.peers = [Peer(name) for name in names]
        self.height = 0
        self._birth = BIRTH

    async def __aenter__(self) -> Self:
        await asyncio.gather(*(peer.start() for peer in self.peers))
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(peer.kill() for peer in self.peers))

    async def mine(self, *, without: Anvil | None = None) -> int:
        """The next block, on all peers but one; returns its number."""
        self.height += 1
        await asyncio.gather(
            *(_add(peer, self.height, self._birth) for peer in self.peers if peer is not without)
        )
        return self.height

    async def catch_up(self, peer: Anvil, known: int = 0) -> None:
        """Give a peer all blocks after those that it has."""
        for number in range(known + 1, self.height + 1):
            await _add(peer, number, self._birth)

    async def forget(self, blocks: int) -> None:
        """All peers drop their newest blocks; those that are made next are others."""
        await asyncio.gather(*(ask(peer, [("anvil_rollback", blocks)]) for peer in self.peers))
        self.height -= blocks
        self._birth += 1000


async def _add(peer: Anvil, number: int, birth: int) -> None:
    logs = {
        "from": SENDER,
        "data": "0x60006000a000",
        "gas": hex(100_000),
        "gasPrice": hex(10**10),
        "nonce": hex(number - 1),
    }
    calls = (("evm_setNextBlockTimestamp", birth + number), ("eth_sendTransaction", logs), ("evm_mine",))
    await ask(peer, calls)


async def mine_empty_blocks(peer: Anvil, count: int) -> None:
    """Mine the same blocks as any other peer would. An interval given to `anvil_mine` is added to the real clock."""
    await ask(peer, [("anvil_setBlockTimestampInterval", 1)])
    await ask(peer, [("anvil_mine", count)])
    await ask(peer, [("anvil_removeBlockTimestampInterval",)])


async def ask(peer: Anvil, calls: Sequence[tuple[object, ...]]) -> None:
    """Calls in one batch, each a method with its arguments, which all succeed."""
    batch = [
        {"jsonrpc": "2.0", "id": place, "method": method, "params": params}
        for place, (method, *params) in enumerate(calls)
    ]
    async with aiohttp.ClientSession() as session, session.post(peer.url, json=batch) as response:
        assert all("result" in answer for answer in await response.json()), await response.text()


async def cast(*arguments: str) -> Any:
    """What cast prints as JSON; it ends well."""
    process = await asyncio.create_subprocess_exec(
        _FOUNDRY / "cast-linux-amd64" / "bin" / "cast",
        *arguments,
        "--json",
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await asyncio.wait_for(process.communicate(), TEST_TIMEOUT)
    assert process.returncode == 0, err.decode()
    return json.loads(out)
