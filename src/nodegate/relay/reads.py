"""What the service asks nodes itself, through HAProxy. That picks the node, by a number that stands for a client: the
same number leads to the same node as long as that serves."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

import aiohttp

from nodegate.common.errors import Unavailable
from nodegate.haproxy.config.relay.headers import ANSWERED, CLIENT, NODE, POOL, TOLD
from nodegate.relay.jsonrpc import member, to_bytes

URL = "http://reads/"

PATIENCE = 0.5
"""Seconds after which another node is asked, too."""

TRIES = 5
"""Nodes that are asked for one thing, as far as HAProxy has so many."""

MOST_HASHES = 9_600
"""Digits that fit into a request's head: those of 800 hashes."""

MAX_RESPONSE_BYTES = 32 * 2**20
"""Of a block or its logs. A larger response counts as none."""

TELL_TIMEOUT = aiohttp.ClientTimeout(total=1)
"""For telling HAProxy of a block. Subscribers wait for it."""


class Reads:
    """Requests to the nodes of `pool`. `place` is the UNIX socket where HAProxy takes them."""

    def __init__(self, pool: str, place: Path) -> None:
        self.pool = pool
        self.node = ""  # the id of the one that answered last
        self.best = 1  # the number of the node that told the newest block
        self._servers: dict[int, str] = {}  # what HAProxy calls a node, by its number
        self.session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(place)),
            timeout=aiohttp.ClientTimeout(total=5),
            cookie_jar=aiohttp.DummyCookieJar(),  # a cookie could tie all questions to one node
        )

    def headers(self, number: int) -> dict[str, str]:
        """Those that lead to the node `number`."""
        client = f"127.0.0.{number % 250 + 1}"
        return {CLIENT: client, POOL: self.pool, "content-type": "application/json"}

    async def ask(
        self, method: str, params: list[Any], number: int, patience: float = PATIENCE
    ) -> tuple[int, Any]:
        """The result of node `number`, or of the next one that has it, and whose it is. Raises Unavailable when none has."""
        body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        tasks: dict[asyncio.Task[Any], int] = {}
        try:
            for each in range(number, number + TRIES):
                tasks[asyncio.create_task(self._result(body, each))] = each
                done, _ = await asyncio.wait(tasks, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    answered = tasks.pop(task)
                    if (found := task.result()) is not None:
                        return answered, found
            raise Unavailable(f"no node of pool {self.pool} answers {method}")
        finally:
            for task in tasks:
                task.cancel()

    async def tell(self, height: int, number: int, hashes: str) -> None:
        """Have HAProxy give no older head than block `height` from now on, and ask node `number`, which has just answered, for
        that block. What has these `hashes` (`Block.hashes`) is new. When HAProxy does not answer, it gives no head at all."""
        told = f"{height} {hashes[:MOST_HASHES]} {self._servers.get(number, '')}"
        headers = {**self.headers(1), TOLD: told}
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with self.session.get(URL, headers=headers, timeout=TELL_TIMEOUT):
                pass

    async def send(self, body: bytes, number: int) -> tuple[str, bytes]:
        """The id of node `number` and its answer to a call; both empty when it has none."""
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with self.session.post(URL, data=body, headers=self.headers(number)) as response:
                answer = bytearray()
                while len(answer) <= MAX_RESPONSE_BYTES and (chunk := await response.content.readany()):
                    answer += chunk
            if response.status == HTTPStatus.OK and len(answer) <= MAX_RESPONSE_BYTES:
                self._servers[number] = response.headers.get(ANSWERED, "")
                return response.headers.get(NODE, ""), bytes(answer)
        return "", b""

    async def _result(self, body: bytes, number: int) -> Any:
        """None for an error, and when there is no answer."""
        node, answer = await self.send(body, number)
        self.node = node or self.node
        return member(answer, "result")
