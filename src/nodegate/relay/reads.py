"""The relay's own calls to nodes, through HAProxy.

A caller selects a node either by its server name in HAProxy, or by a round-robin index into the daemon's list of
servers in service. A name means exactly that server. With an index, HAProxy may fail over to another server, so an
outdated list loses no call."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import aiohttp
from cachetools import FIFOCache

from nodegate.errors import Unavailable
from nodegate.haproxy.contract.attempts import parse_responder
from nodegate.haproxy.contract.headers import ANSWERED, CLIENT, NODE, ONCE, POOL, SERVER, URGENT
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds.fields import optional_hash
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
"""The client address that the relay reports to HAProxy for its own calls."""

MAX_SOURCES = 64
"""The number of recent blocks for which the relay remembers which server returned them."""

MAX_RESPONSE_BYTES = 32 * 2**20
"""The size limit for the response to one of the relay's own calls, such as a block's logs. A larger one is a
failure."""

MAX_MESSAGE_BYTES = 4 * 2**20
"""The default limit for a message on a node's WebSocket."""

HEARTBEAT_INTERVAL = 10.0
"""Seconds of silence on a WebSocket after which the node is pinged."""

_RESPONDER: ContextVar[str] = ContextVar("responder")
"""The server that has responded to this task's latest request. aiohttp does not expose a WebSocket's response headers."""

_members_file = cache(MembersFile)
"""Returns the shared reader for a members file. It is shared because hundreds of subscriptions watch the file."""


async def first_result(
    attempt: Callable[[int], Coroutine[Any, Any, T | None]], number: int, hedge_delay: float
) -> tuple[int, T | None]:
    """Try nodes by round-robin index, starting at `number`, and return the index and result of the first success.

    The next attempt starts when one returns None, or after `hedge_delay` seconds. If all fail, the result is None."""
    numbers = range(number, number + MAX_ATTEMPTS)
    with suppress(TimeoutError):
        async with (
            asyncio.timeout(MAX_ATTEMPTS * hedge_delay),
            fan_out(attempt, numbers, hedge_delay=hedge_delay) as results,
        ):
            async for responder, result in results:
                if result is not None:
                    return responder, result
                # Give up once the attempt at the last node has failed. Earlier attempts that are still running are
                # assumed to hang.
                if responder == numbers[-1]:
                    break
    return number, None


class Response(NamedTuple):
    """A node's response to one of the relay's own calls. All fields are empty if the call has failed."""

    node: str = ""
    """The id of the node that responded."""
    server: str = ""
    """The header value in which HAProxy names the responding server. It begins with the server's numeric id and its
    name."""
    body: bytes = b""


async def _require_server(response: aiohttp.ClientResponse) -> None:
    """Raise ClientError if the request's headers demand one particular server without retries, but HAProxy has used
    another."""
    headers = response.request_info.headers
    server = headers.get(SERVER) if ONCE in headers else None
    responder = parse_responder(response.headers.get(ANSWERED, "")).server
    _RESPONDER.set(responder or headers.get(SERVER, ""))
    if server is not None and responder != server:
        response.close()
        raise aiohttp.ClientConnectionError(f"{server} is not available")


class NodeClient:
    """Sends the relay's own calls to one pool's nodes.

    - `path`: HAProxy's UNIX socket.
    - `is_urgent`: whether the calls go to the front of HAProxy's queues."""

    def __init__(self, pool: str, path: Path, *, is_urgent: bool = False) -> None:
        self.pool = pool
        self.node = ""
        """The id of the node that last responded to `call`."""
        self.members = partial(_members_file(Paths(directory=path.parent).members).of, pool)
        self.best = 0
        """The round-robin index of the node that reported the newest block."""
        self.socket_target = "/"
        self.socket_protocols: tuple[str, ...] = ()
        """The subprotocols that this client requests when it opens a WebSocket to a node."""
        self._sources: FIFOCache[str, str] = FIFOCache(MAX_SOURCES)
        """The server that last returned each recent block, by block hash, oldest first."""
        self.socket_servers: WeakKeyDictionary[aiohttp.ClientWebSocketResponse, str] = WeakKeyDictionary()
        """The name of the server to which each WebSocket is connected. It differs from the requested server if HAProxy
        has failed over."""
        self.session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(path)),
            headers={URGENT: "1"} if is_urgent else None,
            timeout=aiohttp.ClientTimeout(total=5),
            # Cookies are ignored, because one could pin all calls to one node.
            cookie_jar=aiohttp.DummyCookieJar(),
            raise_for_status=_require_server,
        )

    def rotation(self) -> list[str]:
        """Return the ids of the nodes in service, in round-robin order. Backups count only if there are no others."""
        members = self.members()
        return members.first_tier(members.servers)

    def server_at(self, node: int | str) -> str:
        """Resolve a round-robin index to a server's name; a name is returned unchanged. The result is empty if no
        server is known, which lets HAProxy choose."""
        if isinstance(node, str):
            return node
        nodes = self.rotation()
        return self.members().servers.get(nodes[node % len(nodes)], "") if nodes else ""

    def is_distant(self, node: int | str) -> bool:
        """Whether the server with this round-robin index or name may have a long round-trip time."""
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
        """Open a WebSocket to the node with this round-robin index, or to exactly the server with this name. Raises
        aiohttp.ClientError, OSError or TimeoutError."""
        headers = self._headers(self.server_at(node), once=isinstance(node, str))
        return await self._connect(headers, max_bytes)

    async def connect_as(self, client: str, max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket to the node that HAProxy chooses for the client with this address."""
        return await self._connect(self._headers("", client), max_bytes)

    async def _connect(self, headers: Mapping[str, str], max_bytes: int) -> aiohttp.ClientWebSocketResponse:
        closing = aiohttp.ClientWSTimeout(ws_close=1)
        socket = await self.session.ws_connect(
            URL + self.socket_target.removeprefix("/"),
            protocols=self.socket_protocols,
            headers=headers,
            heartbeat=HEARTBEAT_INTERVAL,
            max_msg_size=max_bytes,
            timeout=closing,
        )
        self.socket_servers[socket] = _RESPONDER.get("")
        return socket

    async def call(self, method: str, params: list[Any], number: int) -> tuple[int, Any]:
        """Make a hedged call, starting at the node with the round-robin index `number`. Return the index and result of
        the first node that has a result. Raises Unavailable."""
        body = encode_call(method, params)
        responder, result = await first_result(partial(self._result, body), number, HEDGE_DELAY)
        if result is None:
            raise Unavailable(f"no node of pool {self.pool} responds to {method}")
        return responder, result

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        """Call a method on the node with this round-robin index or server name. Return the body; empty on failure."""
        body = encode_call(method, params)
        _, response = await self.send(body, node)
        return response

    async def survey(
        self, method: str, params: list[Any], *, nodes: int, timeout: float, without: int | None = None
    ) -> list[Any]:
        """Send one call to several nodes at once, and return the results that arrive in time.

        - `nodes`: the most nodes to ask. Near ones are preferred.
        - `timeout`: seconds to wait. It is extended if a distant node is asked.
        - `without`: the round-robin index of a node to leave out."""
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
        """Return HAProxy's id and name of the server from which the method `call` last fetched this block; empty if
        unknown. After a failover by HAProxy, this is not the server that the relay had asked for."""
        return self._sources.get(optional_hash(block_hash) or "", "")

    async def send(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> tuple[str, bytes]:
        """Send an encoded call, and return the responding node's id and the response's body, both empty on failure.

        - `node`: a round-robin index, or the name of the only server whose response is accepted.
        - `once`: forbids HAProxy to retry the call.
        - `extra`: further request headers."""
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
        """Send an encoded call to the node with this round-robin index, and return the result, or None on failure. If
        the result is a block, remember which server has returned it."""
        response = await self._post(body, number)
        self.node = response.node or self.node
        result = json_field(response.body, "result")
        if isinstance(result, dict) and (block_hash := optional_hash(result.get("hash"))):
            self._sources[block_hash] = response.server
        return result
