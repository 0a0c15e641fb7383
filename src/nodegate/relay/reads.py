"""The relay's own calls to nodes, through HAProxy. A node is chosen by a number, which HAProxy treats as a client
address: with affinity, the same number reaches the same node for as long as that node serves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import aiohttp

from nodegate.common.errors import Unavailable
from nodegate.haproxy.contract.attempts import parse_responder
from nodegate.haproxy.contract.headers import ANSWERED, CLIENT, NODE, ONCE, POOL, SERVER
from nodegate.nodes.kinds.fields import optional_hash
from nodegate.relay.fan_out import fan_out
from nodegate.relay.jsonrpc import encode_call, json_field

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

MAX_SOURCES = 64
"""Blocks whose server is remembered."""

MAX_RESPONSE_BYTES = 32 * 2**20
"""Limit for a block or its logs. A larger response counts as none."""

MAX_MESSAGE_BYTES = 4 * 2**20
"""The default limit for a message on a node's WebSocket."""

HEARTBEAT_INTERVAL = 10.0
"""Seconds of silence on a WebSocket after which the node is pinged."""


async def first_result(
    attempt: Callable[[int], Coroutine[Any, Any, T | None]], number: int, hedge_delay: float
) -> tuple[int, T | None]:
    """(number, result) of the first `attempt` whose result is not None, trying node numbers from `number` on. The next
    one starts when an attempt fails, or after `hedge_delay` seconds."""
    numbers = range(number, number + MAX_ATTEMPTS)
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(MAX_ATTEMPTS * hedge_delay),
            fan_out(attempt, numbers, hedge_delay=hedge_delay) as results,
        ):
            async for responder, result in results:
                if result is not None:
                    return responder, result
                if responder == numbers[-1]:  # any others hang
                    break
    return number, None


class Response(NamedTuple):
    """`node` is the node's id, and `server` the id and name of its server in HAProxy. All are empty on failure."""

    node: str = ""
    server: str = ""
    body: bytes = b""


async def _require_server(response: aiohttp.ClientResponse) -> None:
    """Raises ClientError if HAProxy has failed over from the server that the request names."""
    wanted = response.request_info.headers.get(SERVER)
    if wanted is not None and parse_responder(response.headers.get(ANSWERED, "")).server != wanted:
        response.close()
        raise aiohttp.ClientConnectionError(f"{wanted} is not available")


class NodeClient:
    """Calls the nodes of `pool` through HAProxy's UNIX socket at `path`."""

    def __init__(self, pool: str, path: Path) -> None:
        self.pool = pool
        self.node = ""  # id of the node that responded last
        self.best = 1  # number of the node that reported the newest block
        self._servers: dict[int, str] = {}  # HAProxy's server names by node number
        self._sources: dict[str, str] = {}  # the same by block hash, oldest first
        self.session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(path)),
            timeout=aiohttp.ClientTimeout(total=5),
            cookie_jar=aiohttp.DummyCookieJar(),  # a cookie could pin all calls to one node
            raise_for_status=_require_server,
        )

    def headers(self, node: int | str) -> dict[str, str]:
        if isinstance(node, str):
            return {**self.headers(0), SERVER: node}
        client = f"127.0.0.{node % NODE_NUMBERS + 1}"
        return {CLIENT: client, POOL: self.pool, "content-type": "application/json"}

    async def connect(self, node: int | str, max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket to a node, as in `send`. Raises aiohttp.ClientError, OSError or TimeoutError."""
        headers = self.headers(node)
        if isinstance(node, str):
            headers[ONCE] = "1"
        return await self._connect(headers, max_bytes)

    async def connect_as(self, client: str, max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        """Like `connect`, to the node that the client with this address gets."""
        return await self._connect({**self.headers(0), CLIENT: client}, max_bytes)

    async def _connect(self, headers: Mapping[str, str], max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        closing = aiohttp.ClientWSTimeout(ws_close=1)
        return await self.session.ws_connect(
            URL, headers=headers, heartbeat=HEARTBEAT_INTERVAL, max_msg_size=max_bytes, timeout=closing
        )

    async def call(self, method: str, params: list[Any], number: int) -> tuple[int, Any]:
        """(number, result) of the first node with a result, starting at `number`. Raises Unavailable."""
        body = encode_call(method, params)
        responder, result = await first_result(partial(self._result, body), number, HEDGE_DELAY)
        if result is None:
            raise Unavailable(f"no node of pool {self.pool} responds to {method}")
        return responder, result

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        """The response of one node, as in `send`."""
        body = encode_call(method, params)
        _, response = await self.send(body, node)
        return response

    async def survey(
        self, method: str, params: list[Any], *, nodes: int, timeout: float, without: int | None = None
    ) -> list[Any]:
        """The results of one call at about this many different `nodes`, `without` the one with that number. While too
        few nodes are known, further numbers are tried, each only once."""
        body = encode_call(method, params)
        known = {server: number for number, server in self._servers.items()}
        if without is not None:
            known.pop(self._servers.get(without % NODE_NUMBERS, ""), None)
        untried = [number for number in range(SURVEY_NUMBERS) if number not in self._servers]
        numbers = [*known.values()][:nodes] + untried[: SURVEY_TRIES * max(0, nodes - len(known))]
        if not numbers:
            return []
        tasks = [asyncio.create_task(self.send(body, number)) for number in numbers]
        try:
            done, _ = await asyncio.wait(tasks, timeout=timeout)
        finally:
            for task in tasks:
                task.cancel()
        responses = dict(task.result() for task in done)
        return [json_field(response, "result") for node, response in responses.items() if node]

    def source_of(self, block_hash: str) -> str:
        """The id and name of the server that last returned this block to `call`; empty if none has. A node number does not
        identify it, because a retry or a change of weights takes a number to another node."""
        return self._sources.get(optional_hash(block_hash) or "", "")

    async def send(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> tuple[str, bytes]:
        """Send a call to the node with this number, or to exactly the server with this name. Returns its id and
        response, both empty on failure. With `once`, HAProxy does not retry it. `extra` are further headers."""
        response = await self._post(body, node, once=once, extra=extra)
        return response.node, response.body

    async def _post(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> Response:
        headers = self.headers(node)
        if once:
            headers[ONCE] = "1"
        if extra:
            headers.update(extra)
        with suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with self.session.post(URL, data=body, headers=headers) as response:
                content = bytearray()
                while len(content) <= MAX_RESPONSE_BYTES and (chunk := await response.content.readany()):
                    content += chunk
            if response.status != HTTPStatus.OK or len(content) > MAX_RESPONSE_BYTES:
                return Response()
            responder = response.headers.get(ANSWERED, "")
            if isinstance(node, int):
                self._remember_server(node, responder)
            return Response(response.headers.get(NODE, ""), responder, bytes(content))
        return Response()

    def server_of(self, node: int | str) -> int | str:
        """The server that a number has last led to, or else `node` itself."""
        return self._servers.get(node % NODE_NUMBERS, node) if isinstance(node, int) else node

    def _remember_server(self, number: int, server: str) -> None:
        self._servers[number % NODE_NUMBERS] = server

    async def _result(self, body: bytes, number: int) -> Any:
        """The call's result; None after an error or without a response."""
        response = await self._post(body, number)
        self.node = response.node or self.node
        result = json_field(response.body, "result")
        if isinstance(result, dict) and (block_hash := optional_hash(result.get("hash"))):
            self._sources.pop(block_hash, None)
            self._sources[block_hash] = response.server
            if len(self._sources) > MAX_SOURCES:
                del self._sources[next(iter(self._sources))]
        return result
