"""CometBFT with its example application kvstore, and calls to any node of that kind."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Self

import aiohttp
import pytest
from yarl import URL

from support import TEST_TIMEOUT, free_port, until
from support.packages import installed

BINARY = installed("cometbft")

needs_cometbft = pytest.mark.skipif(
    BINARY is None, reason="cometbft is not installed: run scripts/setup system"
)

NEW_BLOCKS = "tm.event='NewBlock'"


class Response(NamedTuple):
    """`document` is None if the body is not JSON."""

    status: int
    document: Any
    headers: dict[str, str]


async def request(method: str, url: str, **options: Any) -> Response:
    """One HTTP request, with `url` exactly as given."""
    async with (
        aiohttp.ClientSession() as session,
        session.request(method, URL(url, encoded=True), **options) as response,
    ):
        content = await response.read()
    document = json.loads(content) if content.startswith((b"{", b"[")) else None
    return Response(
        response.status, document, {name.lower(): text for name, text in response.headers.items()}
    )


def call(method: str, call_id: object = 1, **params: object) -> dict[str, object]:
    return {"jsonrpc": "2.0", "id": call_id, "method": method, "params": params}


async def result(url: str, method: str, **params: object) -> Any:
    """The result of a call that must succeed."""
    response = await request("POST", url, json=call(method, **params))
    assert "result" in (response.document or ()), response
    return response.document["result"]


async def height_of(url: str) -> int:
    return int((await result(url, "status"))["sync_info"]["latest_block_height"])


async def response_to(socket: aiohttp.ClientWebSocketResponse, message: dict[str, object]) -> Any:
    """Send a call, and return the response with its id. Events are skipped."""
    await socket.send_json(message)
    while True:
        response = await socket.receive_json(timeout=TEST_TIMEOUT)
        if response.get("id") == message["id"] and "events" not in response.get("result", ()):
            return response


def announced_height(event: Any) -> int:
    """The height in an event for `NEW_BLOCKS`."""
    return int(event["result"]["data"]["value"]["block"]["header"]["height"])


class Comet:
    """One node. Use it as an async context manager.

    Without `genesis_of`, it is the only validator of a new chain. With it, it follows that node's chain through `peer`, which is
    `ID@HOST:PORT`. With `genesis_of` and no `peer`, it has a copy of the validator's key, and so makes a fork.
    With `indexer`, such as "null", it keeps its data on disk, so that it can `restart` with another.
    """

    kind = "cometbft"

    def __init__(
        self,
        name: str,
        *,
        genesis_of: Comet | None = None,
        peer: str = "",
        block_time: str = "1s",
        indexer: str = "",
    ) -> None:
        self.id = name
        self.port = free_port()
        self.peer_port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.peer_id = ""
        self._genesis_of = genesis_of
        self._peer = peer
        self._settings = {
            "CMT_PROXY_APP": "kvstore",
            "CMT_DB_BACKEND": "goleveldb" if indexer else "memdb",
            "CMT_TX_INDEX_INDEXER": indexer or "kv",
            "CMT_RPC_LADDR": f"tcp://127.0.0.1:{self.port}",
            "CMT_RPC_UNSAFE": "true",
            "CMT_P2P_LADDR": f"tcp://127.0.0.1:{self.peer_port}",
            "CMT_P2P_PERSISTENT_PEERS": peer,
            "CMT_P2P_PEX": "false",
            "CMT_P2P_ALLOW_DUPLICATE_IP": "true",
            "CMT_P2P_ADDR_BOOK_STRICT": "false",
            "CMT_CONSENSUS_TIMEOUT_COMMIT": block_time,
        }

    def peer_at(self, port: int = 0) -> str:
        """This node as a peer, by default at its own port."""
        return f"{self.peer_id}@127.0.0.1:{port or self.peer_port}"

    async def __aenter__(self) -> Self:
        self._data = tempfile.TemporaryDirectory(prefix="nodegate-cometbft-")
        self.config = Path(self._data.name) / "config"
        await self._run("init")
        self.peer_id = await self._run("show-node-id")
        if self._genesis_of is not None:
            for name in ["genesis.json"] if self._peer else ["genesis.json", "priv_validator_key.json"]:
                shutil.copy(self._genesis_of.config / name, self.config)
        self._process = await self._spawn("start", asyncio.subprocess.DEVNULL)
        try:
            await until(self._is_ready, what=f"{self.id} has joined its chain", every=0.1)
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

    async def restart(self, *, indexer: str) -> None:
        self._process.terminate()
        await self._process.wait()
        self._settings["CMT_TX_INDEX_INDEXER"] = indexer
        self._process = await self._spawn("start", asyncio.subprocess.DEVNULL)
        await until(self._is_ready, what=f"{self.id} has joined its chain again", every=0.1)

    def freeze(self) -> None:
        """SIGSTOP: the kernel still takes connections, and nobody responds."""
        self._process.send_signal(signal.SIGSTOP)

    async def _spawn(self, command: str, stdout: int) -> asyncio.subprocess.Process:
        assert BINARY is not None
        return await asyncio.create_subprocess_exec(
            BINARY,
            command,
            f"--home={self._data.name}",
            env=os.environ | self._settings,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=stdout,
        )

    async def _run(self, command: str) -> str:
        out, _ = await (await self._spawn(command, asyncio.subprocess.PIPE)).communicate()
        return out.decode().strip()

    async def _is_ready(self) -> bool:
        with suppress(aiohttp.ClientError):
            state = (await result(self.url, "status"))["sync_info"]
            return int(state["latest_block_height"]) >= 3 and not state["catching_up"]
        return False


class Link:
    """Forwards TCP connections from its `port` to the port `target` on the loopback. An async context manager."""

    def __init__(self, target: int) -> None:
        self.port = free_port()
        self._target: int | None = target
        self._writers: set[asyncio.StreamWriter] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._forward, "127.0.0.1", self.port)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self.switch(None)
        await until(lambda: not self._writers, what="the link's connections are closed")

    def switch(self, target: int | None) -> None:
        """Close all connections. New ones go to `target`, or are closed at once if that is None."""
        self._target = target
        for writer in self._writers:
            writer.transport.abort()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        try:
            with suppress(OSError):
                if self._target is not None:
                    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._target)
                    await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
        finally:
            writer.close()
            self._writers.remove(writer)


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await source.read(65_536):
            sink.write(data)
    sink.close()
