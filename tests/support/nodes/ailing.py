"""Nodes of several APIs that pass their probes, but handle one call badly."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web

from nodegate.lab import http1
from nodegate.lab.lab import Lab
from nodegate.lab.outcomes import rpc_error_response
from nodegate.relay.tasks import cancel_all
from support import free_port
from support.nodes.grpcnode import CHAIN, EXECUTION, MESSAGES, SERVICE, grpc

SLOW_SECONDS = 12.0
CONGESTED_SECONDS = 4.5
SMALL_SECONDS = 0.7
"""A small node's time for a call, on its only core."""
FULL_SECONDS = 1.0
"""A full node's time for a call, in its only slot. It refuses further calls meanwhile."""


class Failure(Enum):
    INTERNAL = auto()
    RATE_LIMIT = auto()
    BUSY = auto()
    BAD_GATEWAY = auto()


_FAILURES = {
    "erroring": Failure.INTERNAL,
    "rate-limiting": Failure.RATE_LIMIT,
    "bad gateway": Failure.BAD_GATEWAY,
}


@dataclass
class Ailment:
    """How a node handles the requests whose body or path has the text `call`, and for which `affects` is true."""

    call: str
    state: str = "healthy"
    affects: Callable[[bytes], bool] = lambda _: True
    delay: Callable[[bytes], float] = lambda _: CONGESTED_SECONDS
    """The seconds that a request takes in the state `congested`."""
    calls: int = 0
    _core: asyncio.Lock = field(default_factory=asyncio.Lock)
    _work: set[asyncio.Task[None]] = field(default_factory=set)

    async def failure(self, request: bytes) -> Failure | None:
        """Delay the request as the node would, and return how it fails, if it does."""
        if self.call.encode() not in request:
            return None
        self.calls += 1
        match self.state if self.affects(request) else "healthy":
            case "slow":
                await asyncio.sleep(SLOW_SECONDS)
            case "congested":
                await asyncio.sleep(self.delay(request))
            case "hung":
                await asyncio.Event().wait()
            case state if state in _FAILURES:
                return _FAILURES[state]
            case "full" if self._core.locked():
                return Failure.BUSY
            case "full":
                await self._compute(FULL_SECONDS)
            case "small":
                # A real node finishes a call even if the gateway has left.
                task = asyncio.create_task(self._compute(SMALL_SECONDS))
                self._work.add(task)
                await asyncio.shield(task)
        return None

    async def _compute(self, seconds: float) -> None:
        async with self._core:
            await asyncio.sleep(seconds)

    def stop(self) -> None:
        for task in self._work:
            task.cancel()


@dataclass
class AilingNode:
    id: str
    kind: str
    url: str
    ailment: Ailment
    die: Callable[[], Any]

    async def enter(self, state: str) -> None:
        self.ailment.state = state
        if state == "dead":
            await self.die()


@asynccontextmanager
async def ailing_node(lab: Lab, kind: str, name: str, call: str) -> AsyncIterator[AilingNode]:
    ailment = Ailment(call)
    serve = {"rebased-grpc": _grpc_node, "rebased-graphql": _graphql_node}.get(kind, _rpc_node)
    try:
        async with serve(lab, kind, name, ailment) as node:
            yield node
    finally:
        ailment.stop()


@asynccontextmanager
async def dropping_link(node: AilingNode) -> AsyncIterator[None]:
    """Put a proxy before the node. In the state `dropping`, it resets each connection on which the call arrives."""
    port, ailment = urlsplit(node.url).port, node.ailment
    tasks: set[asyncio.Task[Any]] = set()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_request: bool) -> None:
        while data := await reader.read(65_536):
            if is_request and ailment.state == "dropping" and ailment.call.encode() in data:
                ailment.calls += 1
                break
            writer.write(data)
        raise ConnectionResetError

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.add(asyncio.current_task())
        from_node, to_node = await asyncio.open_connection("127.0.0.1", port)
        try:
            async with asyncio.TaskGroup() as both:
                both.create_task(copy(reader, to_node, is_request=True))
                both.create_task(copy(from_node, writer, is_request=False))
        except* (ConnectionError, asyncio.CancelledError):
            pass
        finally:
            writer.transport.abort()
            to_node.transport.abort()

    server = await asyncio.start_server(forward, "127.0.0.1", free_port())
    node.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield
    finally:
        server.close()
        await cancel_all(tasks)


_RPC_ERRORS = {
    Failure.INTERNAL: (200, -32603, "Internal error"),
    Failure.RATE_LIMIT: (429, -32005, "Too many requests"),
    Failure.BUSY: (503, -32009, "Server is busy"),
    Failure.BAD_GATEWAY: (502, -32000, "Bad gateway"),
}


@asynccontextmanager
async def _rpc_node(lab: Lab, kind: Any, name: str, ailment: Ailment) -> AsyncIterator[AilingNode]:
    server = await lab.add(kind, name=name)
    usual = server.handle

    async def handle(request: http1.Request, *rest: Any) -> Any:
        if (failure := await ailment.failure(request.body)) is None:
            return await usual(request, *rest)
        status, code, message = _RPC_ERRORS[failure]
        calls = json.loads(request.body)
        if isinstance(calls, list):
            document: Any = [rpc_error_response(each["id"], code, message) for each in calls]
        else:
            document = rpc_error_response(calls["id"], code, message)
        body = json.dumps(document).encode()
        return http1.head(status, {"Content-Type": "application/json"}, len(body), keep_alive=True) + body

    async def die() -> None:
        await lab.fault(name, "refuse")
        server.reset_all()

    server.handle = handle
    yield AilingNode(name, kind, server.url, ailment, die)


def _height() -> int:
    return int(time.time() * 2)


@asynccontextmanager
async def _grpc_node(_: Lab, kind: str, name: str, ailment: Ailment) -> AsyncIterator[AilingNode]:
    codes = {
        Failure.INTERNAL: grpc.StatusCode.INTERNAL,
        Failure.RATE_LIMIT: grpc.StatusCode.RESOURCE_EXHAUSTED,
        Failure.BUSY: grpc.StatusCode.UNAVAILABLE,
        Failure.BAD_GATEWAY: grpc.StatusCode.UNAVAILABLE,
    }

    async def respond(context: Any, message: bytes) -> bytes:
        await context.send_initial_metadata((("x-iota-checkpoint-height", str(_height())),))
        return message

    async def info(_: bytes, context: Any) -> bytes:
        message = MESSAGES["Info"](
            chain_id=MESSAGES["Digest"](digest=CHAIN),
            epoch=612,
            executed_checkpoint_height=_height(),
            executed_checkpoint_timestamp=MESSAGES["Timestamp"](seconds=int(time.time())),
        )
        return await respond(context, message.SerializeToString())

    async def echo(request: bytes, context: Any) -> bytes:
        if failure := await ailment.failure(request):
            await context.abort(codes[failure], failure.name)
        return await respond(context, request[:100])

    handler = grpc.unary_unary_rpc_method_handler
    methods = {
        "GetServiceInfo": handler(info),
        "ExecuteTransactions": handler(echo),
        "SimulateTransactions": handler(echo),
    }
    server = grpc.aio.server()
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler(each, methods) for each in (SERVICE, EXECUTION)]
    )
    port = server.add_insecure_port(f"127.0.0.1:{free_port()}")
    await server.start()
    try:
        yield AilingNode(name, kind, f"http://127.0.0.1:{port}", ailment, lambda: server.stop(0))
    finally:
        await server.stop(0)


_GRAPHQL_ERRORS = {
    Failure.INTERNAL: (200, "INTERNAL_SERVER_ERROR"),
    Failure.RATE_LIMIT: (429, "TOO_MANY_REQUESTS"),
    Failure.BUSY: (503, "UNAVAILABLE"),
    Failure.BAD_GATEWAY: (502, "BAD_GATEWAY"),
}


@asynccontextmanager
async def _graphql_node(_: Lab, kind: str, name: str, ailment: Ailment) -> AsyncIterator[AilingNode]:
    async def handle(request: web.BaseRequest) -> web.Response:
        body = await request.read()
        if b'"query"' not in body:
            return web.json_response({"errors": [{"message": "no query"}]}, status=400)
        if failure := await ailment.failure(body):
            status, code = _GRAPHQL_ERRORS[failure]
            errors = [{"message": failure.name, "extensions": {"code": code}}]
            return web.json_response({"data": None, "errors": errors}, status=status)
        checkpoint = {"sequenceNumber": _height(), "timestamp": datetime.now(UTC).isoformat()}
        return web.json_response({"data": {"chainIdentifier": "6364aad5", "checkpoint": checkpoint}})

    runner = web.ServerRunner(web.Server(handle, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    port = free_port()
    site = web.TCPSite(runner, "127.0.0.1", port)
    await site.start()
    try:
        yield AilingNode(name, kind, f"http://127.0.0.1:{port}", ailment, runner.cleanup)
    finally:
        await runner.cleanup()
