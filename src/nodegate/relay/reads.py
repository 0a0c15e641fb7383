"""The relay's own calls to nodes, through HAProxy.

A call goes to exactly the server with a name, or it has a *turn*: a number that counts through the servers in service, as the daemon
publishes them. HAProxy may fail over from a turn's server, so an outdated list loses no call."""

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
from nodegate.haproxy.contract.headers import ANSWERED, CLIENT, NODE, ONCE, POOL, SERVER, URGENT
from nodegate.haproxy.contract.paths import Paths
from nodegate.nodes.kinds.fields import optional_hash
from nodegate.relay.fan_out import fan_out
from nodegate.relay.jsonrpc import encode_call, json_field
from nodegate.relay.members import MembersFile

T = TypeVar("T")

URL = "http://reads/"

HEDGE_DELAY = 0.5
"""Seconds before a hedged request goes to another node."""

MAX_ATTEMPTS = 5
"""Nodes to try for one call, if the pool has that many."""

OWN_CLIENT = "127.0.0.1"
"""The client address of these calls."""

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
    """(number, result) of the first `attempt` whose result is not None, trying the turns from `number` on. The next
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
    """Raises ClientError if HAProxy has failed over from the server that a request with `ONCE` names."""
    headers = response.request_info.headers
    server = headers.get(SERVER) if ONCE in headers else None
    if server is not None and parse_responder(response.headers.get(ANSWERED, "")).server != server:
        response.close()
        raise aiohttp.ClientConnectionError(f"{server} is not available")


class NodeClient:
    """Calls the nodes of `pool` through HAProxy's UNIX socket at `path`. For `is_urgent`, see `URGENT`."""

    def __init__(self, pool: str, path: Path, *, is_urgent: bool = False) -> None:
        self.pool = pool
        self.node = ""  # id of the node that responded last
        self.members = partial(MembersFile(Paths(directory=path.parent).members).of, pool)
        self.best = 0  # turn of the node that reported the newest block
        self._sources: dict[str, str] = {}  # servers by block hash, oldest first
        self.session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(path)),
            headers={URGENT: "1"} if is_urgent else None,
            timeout=aiohttp.ClientTimeout(total=5),
            cookie_jar=aiohttp.DummyCookieJar(),  # a cookie could pin all calls to one node
            raise_for_status=_require_server,
        )

    def rotation(self) -> list[str]:
        """The ids of the nodes that turns count through."""
        members = self.members()
        return members.first_tier(members.servers)

    def server_at(self, node: int | str) -> str:
        """The server with this turn or name. Empty if none is known: HAProxy then chooses."""
        if isinstance(node, str):
            return node
        nodes = self.rotation()
        return self.members().servers.get(nodes[node % len(nodes)], "") if nodes else ""

    def is_distant(self, node: int | str) -> bool:
        """Whether the server with this turn or name may be far away."""
        members = self.members()
        return bool(members.distant) and members.is_distant(self.server_at(node))

    def _headers(self, server: str, client: str = OWN_CLIENT, *, once: bool = False) -> dict[str, str]:
        headers = {CLIENT: client, POOL: self.pool, "content-type": "application/json"}
        if server:
            headers[SERVER] = server
        if once:
            headers[ONCE] = "1"
        return headers

    async def connect(self, node: int | str, max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket to a node, as in `send`. Raises aiohttp.ClientError, OSError or TimeoutError."""
        headers = self._headers(self.server_at(node), once=isinstance(node, str))
        return await self._connect(headers, max_bytes)

    async def connect_as(self, client: str, max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        """Like `connect`, to the node that the client with this address gets."""
        return await self._connect(self._headers("", client), max_bytes)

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
        """The results of one call at up to this many different `nodes`, `without` the one with that turn. Near nodes
        come first, and distant ones get longer than `timeout`."""
        body = encode_call(method, params)
        size = max(1, len(self.rotation()))
        turns = range(self.best, self.best + size) if without is None else range(without + 1, without + size)
        numbers = sorted(turns[: max(nodes, MAX_ATTEMPTS)], key=self.is_distant)[:nodes]
        if not numbers:
            return []
        timeout += self.members().allowance(*map(self.server_at, numbers))
        tasks = [asyncio.create_task(self.send(body, number)) for number in numbers]
        try:
            done, _ = await asyncio.wait(tasks, timeout=timeout)
        finally:
            for task in tasks:
                task.cancel()
        responses = dict(task.result() for task in done)
        return [json_field(response, "result") for node, response in responses.items() if node]

    def source_of(self, block_hash: str) -> str:
        """The id and name of the server that last returned this block to `call`; empty if none has. A turn does not
        identify it, because HAProxy may have failed over."""
        return self._sources.get(optional_hash(block_hash) or "", "")

    async def send(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> tuple[str, bytes]:
        """Send a call to the node with this turn, or to exactly the server with this name. Returns its id and
        response, both empty on failure. With `once`, HAProxy does not retry it. `extra` are further headers."""
        response = await self._post(body, node, once=once, extra=extra)
        return response.node, response.body

    async def _post(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> Response:
        headers = self._headers(self.server_at(node), once=once)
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
            if isinstance(node, str) and parse_responder(responder).server != node:
                return Response()
            return Response(response.headers.get(NODE, ""), responder, bytes(content))
        return Response()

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
