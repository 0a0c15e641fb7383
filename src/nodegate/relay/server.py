"""The service's HTTP side, on a UNIX socket that only HAProxy and nodegate speak to."""

from __future__ import annotations

import asyncio
import json
import os
import socket
from contextlib import suppress
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from nodegate import __version__
from nodegate.common.errors import Malformed
from nodegate.common.model.refusals import INVALID_PARAMS
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.relay.headers import CONNECTION, GRPC, HEIGHTS, MOST, POOL, ROUTE, WHO, WORKER
from nodegate.relay.grpc.server import GrpcCalls
from nodegate.relay.jsonrpc import (
    NO_ANSWER,
    OVER_BUDGET,
    CallFailed,
    RawJson,
    encode,
    error,
    parsed_size,
    problem,
    read_calls,
    to_bytes,
)
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.memory.uploads import MAX_BODY_BYTES, read_body
from nodegate.relay.process import BACKLOG
from nodegate.relay.requests.block_ranges import TOO_LARGE, result_items
from nodegate.relay.requests.dispatch import LargeBodies
from nodegate.relay.requests.responses import CHUNK_BYTES, REQUEST_BYTES, SMALL_RESPONSE_BYTES, BodyWriter
from nodegate.relay.requests.sender import Sender, for_calls
from nodegate.relay.subscriptions.admission import Admission
from nodegate.relay.subscriptions.calls import Caller, Calls, count_open
from nodegate.relay.subscriptions.connection import LAST_WORDS, Connection
from nodegate.relay.subscriptions.follower import Follower, keep_running

LONGEST_HEAD = 1_048_576
"""Bytes of a request's head; HAProxy has the limits that clients meet."""

MAX_PARSED_BYTES = 2**20
"""Of a response that the relay needs for a call of its own, and so has to parse."""

PING_EVERY = 30.0
"""Seconds between two pings; a client that does not answer one is gone."""

LOOK_EVERY = 0.2
"""Seconds between two looks whether the service is still the one that HAProxy speaks to."""

AGAIN_TIMEOUT = aiohttp.ClientTimeout(total=5)
"""For HAProxy's word on an open connection."""

RESTART_OVER, RESTART_STEPS = 2.0, 40
"""Seconds over which many clients are sent away, so that they do not all come back at once, and in how many groups."""

_UPGRADE = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",  # HAProxy calls an upgrade without one malformed
    "sec-websocket-version": "13",
}


class Server:
    """gRPC (with a header of that name), WebSockets (`Upgrade`), the gateway's calls (POST), and the service's state
    (GET)."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths
        self._followers: dict[str, Follower] = {}
        self._connections: dict[str, Connection] = {}
        self._names = count(1)
        self._budget = MemoryBudget()
        self._calls = Calls(self._follower, self._budget)
        # After a reload, open connections lead once more to the worker that was replaced; new ones never do.
        self._gateway, self._anew = (
            aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(str(paths.calls_socket), limit=0, force_close=close),
                timeout=aiohttp.ClientTimeout(total=3600),
                cookie_jar=aiohttp.DummyCookieJar(),  # else a node's cookie for one client would go along with all calls
                skip_auto_headers=("Accept-Encoding",),  # answers go on as they come
                read_bufsize=CHUNK_BYTES,
            )
            for close in (False, True)
        )
        self._large = LargeBodies(paths, self._anew, self._budget)
        self._grpc = GrpcCalls(paths, self._budget)
        self._admission = Admission(paths, self._connections.values, self._ask_again)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if HEIGHTS in request.headers:
            return await self._large.answer(request)
        if GRPC in request.headers:
            return await self._grpc.answer(request)
        if "upgrade" in request.headers:
            if request.headers.get(CONNECTION):  # `_ask_again` asks
                return web.Response(status=204)
            return await self._websocket(request)
        if request.method == "POST":
            return await self._call(request)
        if WHO in request.headers:  # a client's, which HAProxy has let through
            return web.Response(status=HTTPStatus.UPGRADE_REQUIRED)
        return web.json_response(self.clients() if request.path == "/clients" else self.state())

    def state(self) -> dict[str, Any]:
        """What there is now, by pool."""
        counts = count_open(self._open(), self._calls.filters, "pool")
        heads = {
            pool: {"head": follower.chain.head and follower.chain.head.number, "node": follower.reads.node}
            for pool, follower in self._followers.items()
        }
        pools = {pool: {**counts.get(pool, {}), **heads.get(pool, {})} for pool in counts | heads}
        return {"version": __version__, "module": __package__, "pid": os.getpid(), "pools": pools}

    def clients(self) -> list[dict[str, Any]]:
        """What each client has open."""
        counts = count_open(self._open(), self._calls.filters, "pool", "who")
        return [{"pool": pool, "client": client, **numbers} for (pool, client), numbers in counts.items()]

    async def look_after(self) -> None:
        """Forget filters that nobody asks for, and close connections that HAProxy would not take any more, for ever."""
        await asyncio.gather(keep_running(self._calls.expire), keep_running(self._admission.run))

    async def close(self) -> None:
        """Tell all clients to come back, and end."""
        self._grpc.close()
        connections = list(self._connections.values())
        for place, connection in enumerate(connections, 1):
            connection.drop("connect again", code=aiohttp.WSCloseCode.SERVICE_RESTART)
            if place % max(1, len(connections) // RESTART_STEPS) == 0:
                await asyncio.sleep(RESTART_OVER / RESTART_STEPS if len(connections) > RESTART_STEPS else 0)
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_WORDS):
                while self._connections:  # noqa: ASYNC110 -- of thousands, the last one to go is not known
                    await asyncio.sleep(0.05)
        for follower in self._followers.values():
            await follower.close()
        await self._admission.close()
        await self._large.close()
        await self._anew.close()
        await self._gateway.close()

    def _open(self) -> list[Connection]:
        """The connections but those that were ended, whose clients may still read why."""
        return [each for each in self._connections.values() if not each.dropped]

    def _follower(self, pool: str) -> Follower:
        if pool not in self._followers:
            self._followers[pool] = Follower(pool, self._paths.reads_socket, self._budget)
        return self._followers[pool]

    async def _websocket(self, request: web.BaseRequest) -> web.StreamResponse:
        socket = web.WebSocketResponse(
            heartbeat=PING_EVERY, autoping=False, compress=False, max_msg_size=MAX_BODY_BYTES
        )
        await socket.prepare(request)
        assert request.transport is not None
        name = f"{os.getpid()}-{next(self._names)}"
        connection = Connection(
            socket=socket, transport=request.transport, budget=self._budget,
            who=request.headers[WHO], pool=request.headers[POOL],
            policy=request.headers[ROUTE].rpartition("/")[2], worker=request.headers[WORKER],
            url=f"http://calls{request.path_qs}", headers={**for_calls(request.headers), CONNECTION: name},
        )  # fmt: skip
        self._connections[name] = connection
        try:
            await connection.serve(self._gateway, self._anew)
        finally:
            del self._connections[name]
            self._calls.forget(connection)
            if connection.transport.is_closing():
                await socket.close()  # or its ping timer keeps an unfinished message in memory
        return socket

    async def _ask_again(self, connection: Connection) -> int:
        """The status with which HAProxy answers the connection's upgrade now; what it lets through comes to `handle`."""
        headers = {**connection.headers, **_UPGRADE}
        async with self._anew.get(connection.url, headers=headers, timeout=AGAIN_TIMEOUT) as response:
            return response.status

    async def _call(self, request: web.BaseRequest) -> web.StreamResponse:
        with self._budget.reserve(request.headers[WHO]) as reservation:
            try:
                await reservation.grow(REQUEST_BYTES)
                body = await read_body(request, reservation, MAX_BODY_BYTES)
                await reservation.grow(parsed_size(body))
                calls, several = read_calls(body)
            except Malformed as fault:
                return web.json_response(error({}, problem(INVALID_PARAMS, str(fault))))
            except OverBudget:
                return web.json_response(error({}, OVER_BUDGET), status=HTTPStatus.SERVICE_UNAVAILABLE)
            writer = BodyWriter(request, {"content-type": "application/json"})
            with suppress(ConnectionError):  # the client has left
                await writer.write(b"[" if several else b"")
                for number, call in enumerate(calls):
                    await writer.write(b"," if number else b"")
                    await self._respond(request, call, writer)
                await writer.write(b"]" if several else b"")
                await writer.end()
            return writer.response

    async def _respond(self, request: web.BaseRequest, call: dict[str, Any], writer: BodyWriter) -> None:
        """Write the response to one call about subscriptions or filters."""
        headers = request.headers
        with self._budget.reserve(headers[WHO]) as reservation:
            caller = Caller(
                who=headers[WHO], pool=headers[POOL], most=int(headers[MOST]),
                connection=self._connections.get(headers.get(CONNECTION, "")), websocket=bool(headers.get(CONNECTION)),
                ask=lambda method, params: self._ask(request, reservation, method, params),
            )  # fmt: skip
            chunks = encode(await self._calls.answer(call, caller))
            size = sum(map(len, chunks))
            try:
                if size > SMALL_RESPONSE_BYTES:
                    await reservation.grow(
                        max(0, size - reservation.size)
                    )  # `_ask` has reserved what it returns
            except OverBudget:
                chunks = encode(error(call, OVER_BUDGET))
            for chunk in chunks:
                await writer.write(chunk)

    async def _ask(
        self, request: web.BaseRequest, reservation: Reservation, method: str, params: list[Any]
    ) -> Any:
        """The result of another call in the client's name, with its limits; logs as `RawJson`. Raises CallFailed."""
        body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        is_logs = method == "eth_getLogs"
        try:
            answer = await Sender(self._anew, request, reservation).ask(body)
        except (aiohttp.ClientError, OSError) as fault:
            raise CallFailed(NO_ANSWER) from fault
        except OverBudget:
            raise CallFailed(TOO_LARGE if is_logs else OVER_BUDGET) from None
        if is_logs and (items := await result_items(answer)) is not None:
            return RawJson([b"[", items, b"]"])
        if len(answer.text) > MAX_PARSED_BYTES:
            raise CallFailed(OVER_BUDGET)
        try:
            document = json.loads(answer.text)
            if refusal := document.get("error"):
                raise CallFailed(refusal)
            return document["result"]
        except (ValueError, AttributeError, KeyError) as fault:
            raise CallFailed(NO_ANSWER) from fault


async def serve(directory: Path, listener: socket.socket, stop: asyncio.Event) -> None:
    """Serve HAProxy in `directory` until `stop` is set, or until another process has taken the listener's place."""
    paths = Paths(directory=directory)
    server = Server(paths)
    http = web.Server(
        server.handle,
        access_log=None,
        handler_cancellation=True,  # who has left needs no answer
        auto_decompress=False,
        read_bufsize=16_384,  # what is buffered of an upload is outside the memory budget
        max_line_size=LONGEST_HEAD,
        max_field_size=LONGEST_HEAD,
    )
    listening = await asyncio.get_running_loop().create_unix_server(http, sock=listener, backlog=BACKLOG)
    with suppress(FileNotFoundError):  # unless nodegate has put the listener there, as no other service ran
        paths.new_subscriptions_socket.replace(paths.subscriptions_socket)
    jobs = [asyncio.create_task(run) for run in (server.look_after(), _until_replaced(paths, stop))]
    await stop.wait()
    listening.close()
    for job in jobs:
        job.cancel()
    await server.close()
    await http.shutdown(1)


async def _until_replaced(paths: Paths, stop: asyncio.Event) -> None:
    with suppress(OSError):  # HAProxy's directory is gone, perhaps since before the first look
        mine = paths.subscriptions_socket.stat().st_ino
        while paths.subscriptions_socket.stat().st_ino == mine:  # noqa: ASYNC110 -- a file has no event
            await asyncio.sleep(LOOK_EVERY)
    stop.set()
