"""The relay's own calls to nodes, through HAProxy. A node is chosen by a number, which HAProxy treats as a client
address: with affinity, the same number reaches the same node for as long as that node serves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, TypeVar

import aiohttp

from nodegate.common.errors import Unavailable
from nodegate.haproxy.config.relay.headers import CLIENT, NODE, POOL, RESPONDER, SERVER
from nodegate.relay.jsonrpc import json_field, to_bytes

T = TypeVar("T")

URL = "http://reads/"

HEDGE_DELAY = 0.5
"""Seconds before a hedged request goes to another node."""

MAX_ATTEMPTS = 5
"""Nodes to try for one call, if the pool has that many."""

NODE_NUMBERS = 250
"""Node numbers repeat after this many."""

SURVEY_NUMBERS = 16
"""Numbers that surveys try in search of nodes: they miss one node of three in 0.5 % of all pools."""

SURVEY_TRIES = 4
"""Numbers that one survey tries for each node that it lacks."""

MAX_RESPONSE_BYTES = 32 * 2**20
"""Limit for a block or its logs. A larger response counts as none."""


async def first_result(
    attempt: Callable[[int], Coroutine[Any, Any, T | None]], number: int, hedge_delay: float
) -> tuple[int, T | None]:
    """(number, result) of the first `attempt` whose result is not None, trying node numbers from `number` on. The next
    one starts when an attempt fails, or after `hedge_delay` seconds."""
    tasks: dict[asyncio.Task[T | None], int] = {}
    try:
        for each in range(number, number + MAX_ATTEMPTS):
            tasks[asyncio.create_task(attempt(each))] = each
            done, _ = await asyncio.wait(tasks, timeout=hedge_delay, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                responder = tasks.pop(task)
                if (result := task.result()) is not None:
                    return responder, result
        return number, None
    finally:
        for task in tasks:
            task.cancel()


class NodeClient:
    """Calls the nodes of `pool` through HAProxy's UNIX socket at `path`."""

    def __init__(self, pool: str, path: Path) -> None:
        self.pool = pool
        self.node = ""  # id of the node that responded last
        self.best = 1  # number of the node that reported the newest block
        self._servers: dict[int, str] = {}  # HAProxy's server names by node number
        self.session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(path)),
            timeout=aiohttp.ClientTimeout(total=5),
            cookie_jar=aiohttp.DummyCookieJar(),  # a cookie could pin all calls to one node
        )

    def headers(self, number: int) -> dict[str, str]:
        client = f"127.0.0.{number % NODE_NUMBERS + 1}"
        return {CLIENT: client, POOL: self.pool, "content-type": "application/json"}

    async def call(self, method: str, params: list[Any], number: int) -> tuple[int, Any]:
        """(number, result) of the first node with a result, starting at `number`. Raises Unavailable."""
        body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        responder, result = await first_result(partial(self._result, body), number, HEDGE_DELAY)
        if result is None:
            raise Unavailable(f"no node of pool {self.pool} responds to {method}")
        return responder, result

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        """The response of one node, as in `send`."""
        body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        _, response = await self.send(body, node)
        return response

    async def survey(
        self, method: str, params: list[Any], *, nodes: int, timeout: float, without: int | None = None
    ) -> list[Any]:
        """The results of one call at about this many different `nodes`, `without` the one with that number. While too
        few nodes are known, further numbers are tried, each only once."""
        body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        known = {server: number for number, server in self._servers.items()}
        if without is not None:
            known.pop(self._servers.get(without % NODE_NUMBERS, ""), None)
        untried = [number for number in range(SURVEY_NUMBERS) if number not in self._servers]
        numbers = [*known.values()][:nodes] + untried[: SURVEY_TRIES * max(0, nodes - len(known))]
        tasks = [asyncio.create_task(self.send(body, number)) for number in numbers]
        try:
            done = (await asyncio.wait(tasks, timeout=timeout))[0] if tasks else set()
        finally:
            for task in tasks:
                task.cancel()
        responses = dict(task.result() for task in done)
        return [json_field(response, "result") for node, response in responses.items() if node]

    def server_of(self, number: int) -> str:
        """The id and name of the server that last responded for this node number; empty if none has."""
        return self._servers.get(number % NODE_NUMBERS, "")

    async def send(self, body: bytes, node: int | str) -> tuple[str, bytes]:
        """Send a call to the node with this number, or to exactly the server with this name. Returns its id and
        response, both empty on failure."""
        headers = self.headers(node) if isinstance(node, int) else {**self.headers(0), SERVER: node}
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with self.session.post(URL, data=body, headers=headers) as response:
                content = bytearray()
                while len(content) <= MAX_RESPONSE_BYTES and (chunk := await response.content.readany()):
                    content += chunk
            if response.status != HTTPStatus.OK or len(content) > MAX_RESPONSE_BYTES:
                return "", b""
            responder = response.headers.get(RESPONDER, "")
            if isinstance(node, int):
                self._servers[node % NODE_NUMBERS] = responder
            elif responder.partition(" ")[2] != node:  # HAProxy has failed over
                return "", b""
            return response.headers.get(NODE, ""), bytes(content)
        return "", b""

    async def _result(self, body: bytes, number: int) -> Any:
        """The call's result; None after an error or without a response."""
        node, response = await self.send(body, number)
        self.node = node or self.node
        return json_field(response, "result")
