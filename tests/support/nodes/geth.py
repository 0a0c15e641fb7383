"""geth, the node that most EVM chains run: alone, or several on one chain; and its console, a client with go-ethereum's
library."""

from __future__ import annotations

import asyncio
import hmac
import json
import tempfile
import time
from base64 import urlsafe_b64encode
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple, Self

import aiohttp
import pytest

from support import TEST_TIMEOUT, free_port, until
from support.nodes.anvil import KEY, SENDER, Anvil
from support.packages import installed

BINARY = installed("geth")

needs_geth = pytest.mark.skipif(BINARY is None, reason="geth is not installed: run scripts/setup system")


class Geth(Anvil):
    """A geth that makes a block for each transaction. Its first account is rich, and it signs for it."""

    async def __aenter__(self) -> Self:
        self._data = tempfile.TemporaryDirectory(prefix="nodegate-geth-")
        return await super().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        await super().__aexit__(*error)
        self._data.cleanup()

    def command(self) -> Sequence[str]:
        assert BINARY is not None
        return (
            BINARY,
            "--dev",
            "--datadir",
            self._data.name,
            "--ipcdisable",
            "--port",
            "0",
            "--authrpc.port",
            "0",
            "--http",
            "--http.port",
            str(self.port),
            "--http.api",
            "eth,net,web3,debug,txpool",
        )


SHORT_INDEX = 64
"""The number of newest blocks whose transactions and logs the node `short` indexes."""

FLAGS: Mapping[str, Sequence[str]] = {
    "default": (),
    "short": (f"--history.transactions={SHORT_INDEX}", f"--history.logs={SHORT_INDEX}"),
    "archive": ("--gcmode=archive",),
}
"""The nodes of a `GethChain`, with the flags that decide what each keeps."""

CHAIN_ID = 1337
RECIPIENT = "0x" + "5e" * 20
CLIENT = "0x70997970C51812dc3A010C7d01b50e0d17dc79C8"
CLIENT_KEY = "0x59c6995e998f97a5a0044966f0945389dc9e86dae88c7a8412f4603b6b78690d"
"""A rich account for a test's own transactions: the second one of every anvil."""
CONTRACT = "0x5FbDB2315678afecb367f032d93F642f64180aa3"
"""The contract that the first transaction of `SENDER` creates. A call without data returns the number in its storage
slot 0. A call with a word of data stores that word, and logs it under `TOPIC`. A call with a value reverts."""
TOPIC = "0x" + "77" * 32

_CODE = (
    "3415600857" "5f5ffd"  # revert if there is a value
    "5b36601557" "5f545f5260205ff3"  # without data, return slot 0
    "5b5f35805f555f52" f"7f{TOPIC[2:]}60205fa100"  # store and log the data
)  # fmt: skip
_CREATION = f"0x60{len(_CODE) // 2:02x}8060095f395ff3{_CODE}"
_FEE_RECIPIENT = "0x" + "fe" * 20
_ZERO_HASH = "0x" + "00" * 32
_ENGINE_SECRET = bytes(range(32))
_UNRELEASED_FORKS = ("amsterdamTime", "bogotaTime")
"""The forks that a development chain has, and the mainnet lacks. They need later versions of the Engine API."""
_FINALITY_BLOCKS = 64


class Follower(Anvil):
    """A geth without peers, which gets its blocks from a `GethChain` as from a consensus client."""

    has_own_chain = False

    def __init__(self, name: str, folder: Path, flags: Sequence[str]) -> None:
        super().__init__(name, chain_id=CHAIN_ID)
        self.engine_port = free_port()
        self._folder = folder
        self._flags = flags

    def command(self) -> Sequence[str]:
        assert BINARY is not None
        apis = "eth,net,web3,debug,txpool"
        return (
            BINARY,
            f"--override.genesis={self._folder / 'genesis.json'}",
            f"--datadir={self._folder / self.id}",
            f"--networkid={CHAIN_ID}",
            "--syncmode=full",
            "--cache=128",
            *("--nodiscover", "--maxpeers=0", "--nat=none", "--ipcdisable"),
            f"--config={self._folder / 'config.toml'}",
            f"--authrpc.port={self.engine_port}",
            f"--authrpc.jwtsecret={self._folder / 'secret'}",
            *("--http", f"--http.port={self.port}", f"--http.api={apis},testing"),
            *("--ws", f"--ws.port={self.port}", f"--ws.api={apis}"),
            *self._flags,
        )

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.returncode is None


class Block(NamedTuple):
    """A block with three transactions of `SENDER`, by their hashes: a transfer to `RECIPIENT`, a call that makes
    `CONTRACT` store and log the block's number, and a call that reverts."""

    number: int
    hash: str
    transfer: str
    logging: str
    failed: str


class GethChain:
    """Several geths on one chain. Use it as an async context manager.

    Block 1 creates `CONTRACT`. Each even block is a `Block`. The odd ones are empty, unless a client has sent a
    transaction to one of the nodes. The chain starts with `height` blocks, and then grows every `block_time` seconds;
    with None it stands still. A node that is killed falls out, and the others go on.
    """

    def __init__(
        self, flags: Mapping[str, Sequence[str]] = FLAGS, *, height: int = 300, block_time: float | None = 1.0
    ) -> None:
        self.nodes: dict[str, Follower] = {}
        self.blocks: dict[int, Block] = {}
        self.hashes: list[str] = []
        self.creation = ""
        """The hash of the transaction that has created `CONTRACT`."""
        self._flags = flags
        self._first_height = height
        self._block_time = block_time
        self._nonces = count()
        self._time = int(time.time()) - height - 1

    @property
    def height(self) -> int:
        return len(self.hashes) - 1

    @property
    def old(self) -> Block:
        """A block whose state only `archive` has, and whose transactions `short` does not find by their hashes."""
        return self.blocks[10]

    @property
    def new(self) -> Block:
        """One of the newest blocks."""
        return self.blocks[max(self.blocks)]

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nodegate-geth-")))
            (folder / "genesis.json").write_text(json.dumps(await _genesis()))
            (folder / "secret").write_text(_ENGINE_SECRET.hex())
            # No flag keeps geth from listening for peers.
            (folder / "config.toml").write_text('[Node.P2P]\nListenAddr = ""\n')
            self._session = await stack.enter_async_context(aiohttp.ClientSession())
            for name, flags in self._flags.items():
                self.nodes[name] = await stack.enter_async_context(Follower(name, folder, flags))
            first = next(iter(self.nodes.values()))
            self.hashes.append((await self.result(first, "eth_getBlockByNumber", "0x0", False))["hash"])
            while self.height < self._first_height:
                await self.mine(self._time + 1)
            await until(self._are_indexed, what="the nodes have built their indexes")
            if self._block_time is not None:
                stack.push_async_callback(_cancel, asyncio.create_task(self._grow(self._block_time)))
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def call(self, node: Anvil | str, method: str, *params: object) -> dict[str, Any]:
        """The response of a node, or of a gateway at a URL."""
        return await self._post(node if isinstance(node, str) else node.url, {}, method, params)

    async def result(self, node: Anvil | str, method: str, *params: object) -> Any:
        response = await self.call(node, method, *params)
        assert "result" in response, (method, response)
        return response["result"]

    async def mine(self, timestamp: int | None = None) -> None:
        """Add a block on all running nodes."""
        number = self.height + 1
        running = [node for node in self.nodes.values() if node.is_running]
        self._time = timestamp or max(self._time + 1, int(time.time()))
        attributes = {
            "timestamp": hex(self._time),
            "prevRandao": _ZERO_HASH,
            "suggestedFeeRecipient": _FEE_RECIPIENT,
            "withdrawals": [],
            "parentBeaconBlockRoot": _ZERO_HASH,
        }
        signed = self._transactions(number)
        # Without a list of transactions, a node takes those of its own pool. So the nodes take turns.
        raw = ["0x" + bytes(each.raw_transaction).hex() for each in signed] or None
        for builder in running[number // 2 % len(running) :] + running:
            with suppress(aiohttp.ClientError):  # it has just been killed
                built = await self.result(
                    builder, "testing_buildBlockV1", self.hashes[-1], attributes, raw, "0x"
                )
                break
        hashes = [*self.hashes, built["executionPayload"]["blockHash"]]
        choice = {
            "headBlockHash": hashes[-1],
            "safeBlockHash": hashes[max(0, number - _FINALITY_BLOCKS // 2)],
            "finalizedBlockHash": hashes[max(0, number - _FINALITY_BLOCKS)],
        }
        await asyncio.gather(*(self._deliver(node, built, choice) for node in running))
        self.hashes = hashes
        sent = ["0x" + bytes(each.hash).hex() for each in signed]
        if number == 1:
            (self.creation,) = sent
        elif sent:
            self.blocks[number] = Block(number, hashes[-1], *sent)

    def _transactions(self, number: int) -> list[Any]:
        from eth_account import Account  # takes seconds to load

        fields: list[dict[str, Any]] = []
        if number == 1:
            fields = [{"data": _CREATION}]
        elif number % 2 == 0:
            fields = [
                {"to": bytes.fromhex(RECIPIENT[2:]), "value": number},
                {"to": CONTRACT, "data": f"0x{number:064x}"},
                {"to": CONTRACT, "value": 1},
            ]
        usual = {"chainId": CHAIN_ID, "gas": 200_000, "maxFeePerGas": 10**10, "maxPriorityFeePerGas": 10**9}
        return [
            Account.sign_transaction(usual | each | {"nonce": next(self._nonces)}, KEY) for each in fields
        ]

    async def _deliver(self, node: Follower, built: Mapping[str, Any], choice: Mapping[str, str]) -> None:
        url = f"http://127.0.0.1:{node.engine_port}"
        headers = {"Authorization": f"Bearer {_engine_token()}"}
        payload = (built["executionPayload"], [], _ZERO_HASH, built["executionRequests"])
        with suppress(aiohttp.ClientError):  # it has just been killed
            for method, params in (
                ("engine_newPayloadV4", payload),
                ("engine_forkchoiceUpdatedV3", (choice, None)),
            ):
                response = await self._post(url, headers, method, params)
                assert '"VALID"' in json.dumps(response), (node.id, response)

    async def _post(
        self, url: str, headers: Mapping[str, str], method: str, params: object
    ) -> dict[str, Any]:
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        async with self._session.post(url, json=call, headers=headers) as response:
            return await response.json()  # type: ignore[no-any-return]

    async def _are_indexed(self) -> bool:
        return all([await self.result(node, "eth_syncing") is False for node in self.nodes.values()])

    async def _grow(self, block_time: float) -> None:
        while any(node.is_running for node in self.nodes.values()):
            await self.mine()
            await asyncio.sleep(block_time)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def _genesis() -> dict[str, Any]:
    """The genesis of a development chain, which has the system contracts, with the mainnet's forks and a rich `SENDER`."""
    assert BINARY is not None
    process = await asyncio.create_subprocess_exec(
        BINARY, "--dev", "dumpgenesis", stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL
    )
    genesis: dict[str, Any] = json.loads((await process.communicate())[0])
    for fork in _UNRELEASED_FORKS:
        genesis["config"].pop(fork, None)
    genesis["alloc"] |= {account: {"balance": hex(10**24)} for account in (SENDER, CLIENT)}
    return genesis


def _engine_token() -> str:
    """A JSON web token for the Engine API, which is valid for a minute."""

    def encoded(data: bytes) -> bytes:
        return urlsafe_b64encode(data).rstrip(b"=")

    signed = encoded(b'{"alg":"HS256","typ":"JWT"}') + b"." + encoded(b'{"iat":%d}' % time.time())
    return (signed + b"." + encoded(hmac.digest(_ENGINE_SECRET, signed, "sha256"))).decode()


async def console(url: str, expression: str) -> Any:
    """The value of a JavaScript expression in geth's console, which asks the node at `url`."""
    assert BINARY is not None
    process = await asyncio.create_subprocess_exec(
        BINARY, "attach", "--exec", f"JSON.stringify({expression})", url, stdout=asyncio.subprocess.PIPE
    )
    out, _ = await asyncio.wait_for(process.communicate(), TEST_TIMEOUT)
    return json.loads(json.loads(out))
