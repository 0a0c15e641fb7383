"""The relay's HTTP server, on a UNIX socket that only HAProxy and the daemon connect to."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
from aiohttp import web

from nodegate import __version__
from nodegate.base.chains import parts
from nodegate.base.pace import until_tick
from nodegate.base.process.limits import own_resources
from nodegate.errors import Malformed
from nodegate.haproxy.contract.headers import (
    CLIENT_NETWORK,
    CONNECTION,
    EVENT_STREAM,
    FILL,
    GRPC,
    HEIGHTS,
    ID,
    POLICY_VERSION,
    POOL,
    REFERRAL,
    ROUTE,
    SUBSCRIPTION_LIMIT,
    WORKER,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard import receipts
from nodegate.model.refusals import INVALID_PARAMS
from nodegate.relay import BACKLOG, REVISION
from nodegate.relay.announcements import sessions_of
from nodegate.relay.billing import Bill
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.event_streams import EventStream
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import MAX_HEAD_BYTES
from nodegate.relay.http.server import HttpServer, Request
from nodegate.relay.jsonrpc import (
    OVER_BUDGET,
    Call,
    error,
    error_object,
    error_responses,
    is_error,
    join_batch,
    parse_batch,
    parse_call,
    parsed_size,
    to_bytes,
)
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, total_for
from nodegate.relay.memory.uploads import MAX_BODY_BYTES, read_body
from nodegate.relay.parts import RelayPart, Services
from nodegate.relay.requests.dispatch import Dispatcher
from nodegate.relay.requests.messages.bodies import REQUEST_BYTES, SMALL_RESPONSE_BYTES, BodyWriter
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.sending.sender import Sender, call_headers, policy_of
from nodegate.relay.revocation import Revocations
from nodegate.relay.routing.gateway import HaproxyGateway
from nodegate.relay.routing.handler import Referrals
from nodegate.relay.subscriptions.admission import Admission, Admitted
from nodegate.relay.subscriptions.calls import Caller, SubscriptionCalls, count_open
from nodegate.relay.subscriptions.connection import CLOSE_TIMEOUT, Connection
from nodegate.relay.subscriptions.declared import DeclaredSubscriptions
from nodegate.relay.subscriptions.relayed import Limits
from nodegate.relay.tasks import keep_running
from nodegate.relay.workers import WORKER_DRAIN_TIMEOUT, Workers, max_workers, report_load

T = TypeVar("T")

PING_INTERVAL = 30.0
"""Seconds between pings on a client's idle WebSocket. A client that misses a pong is disconnected."""

DRAIN_TIMEOUT = 3.0
"""Seconds that in-flight requests get to finish when the relay is stopped. A relay that is replaced waits as long as a
worker does, because the gateway keeps running."""

TAKEOVER_CHECK_INTERVAL = 0.2
"""Seconds between checks whether another relay has taken over the socket, while one is starting."""

SUCCESSOR_CHECK_INTERVAL = 0.5
"""Seconds between checks whether a new relay is starting to replace this one, which shows as a second socket file. That
file exists while the new relay imports its modules, which takes longer than this interval."""

RECHECK_TIMEOUT = 5.0
"""Seconds to wait for HAProxy's response when the relay asks whether an open connection would still be allowed."""

RESTART_SPREAD_SECONDS, RESTART_STEPS = 2.0, 40
"""At shutdown, clients are disconnected over this many seconds and in this many groups, to avoid a thundering herd."""

_JSON = {"content-type": "application/json"}

_UPGRADE = {
    "connection": "upgrade",
    "upgrade": "websocket",
    # HAProxy rejects a WebSocket upgrade that has no key.
    "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
    "sec-websocket-version": "13",
}


class Server:
    """Owns the relay's components, and routes each request from HAProxy or the daemon to one of them."""

    def __init__(self, paths: Paths) -> None:
        receipts.count_in(paths.directory)
        self._connections: dict[str, Connection] = {}
        self._event_streams: set[EventStream] = set()
        self._names = count(1)
        self._is_closing = False
        self._budget = MemoryBudget(total_for(own_resources().memory))
        self._gateway = Client(paths.calls_socket)
        self._dispatcher = Dispatcher(paths, self._gateway, self._budget)
        self._nodes = Nodes(paths.evidence_socket)
        guards = self._dispatcher.guards
        services = Services(
            paths=paths,
            budget=self._budget,
            guards=guards,
            gateway=self._gateway,
            nodes=self._nodes,
            lanes=self._dispatcher.lanes,
            limits=Limits(self._budget),
        )
        self._parts: list[RelayPart] = [part(services) for part in parts("relay")]
        for part in self._parts:
            self._dispatcher.handlers |= part.routes
        self._declared = DeclaredSubscriptions(paths.reads_socket, services.limits)
        methods = {name: method for part in self._parts for name, method in part.methods.items()}
        self._calls = SubscriptionCalls(methods, self._declared)
        self._referrals = Referrals(HaproxyGateway(paths, self._gateway, self._budget, guards))
        self._revocations = Revocations(paths.api_keys, guards)
        self._admission = Admission(paths, self._admitted, self._recheck, guards.policy_of)
        self.http = HttpServer(self._handle, self._take_over)
        """The protocol factory for the relay's listening sockets."""
        self._streams = web.Server(
            self._handle_stream,
            access_log=None,
            # A handler is cancelled when its client leaves, because nobody needs the response.
            handler_cancellation=True,
            auto_decompress=False,
            # The read buffer is small, because it is outside the memory budget.
            read_bufsize=16_384,
            max_line_size=MAX_HEAD_BYTES,
            max_field_size=MAX_HEAD_BYTES,
        )

    async def listen(self, listener: socket.socket) -> asyncio.Server:
        return await asyncio.get_running_loop().create_unix_server(self.http, sock=listener, backlog=BACKLOG)

    async def _handle(self, request: Request) -> None:
        if _is_for_dispatcher(request):
            await self._dispatcher.handle(request)
        elif REFERRAL in request.headers:
            await self._referrals.handle(request)
        elif _is_recheck(request):
            await request.respond(HTTPStatus.NO_CONTENT, {})
        elif EVENT_STREAM in request.headers:
            await self._event_stream(request)
        elif endpoint := _first(part.endpoint_for(request) for part in self._parts):
            await endpoint(request)
        elif request.method == "POST":
            await self._call(request)
        elif CLIENT_NETWORK in request.headers:
            # The request is from a client, which must not reach the internal endpoints below.
            await request.respond(HTTPStatus.UPGRADE_REQUIRED, {})
        elif self._is_closing and request.path == "/alive":
            # This relay is shutting down. Failing HAProxy's liveness check makes HAProxy wait for the relay that
            # replaces it.
            await request.respond(HTTPStatus.SERVICE_UNAVAILABLE, {})
        else:
            await request.respond(HTTPStatus.OK, _JSON, to_bytes(self._document(request.path)))

    def _document(self, path: str) -> object:
        # HAProxy requests this liveness check before each new WebSocket, so the response is empty: gathering the
        # relay's statistics would cost too much.
        if path == "/alive":
            return {}
        return self.clients() if path == "/clients" else self.state()

    def _take_over(self, request: Request) -> asyncio.Protocol | None:
        """Hand the connection of a WebSocket or gRPC request over to aiohttp, by returning aiohttp's protocol. Return
        None for any other request, which the relay's own HTTP server handles.

        aiohttp never has to hand the connection back, because HAProxy does not reuse it for other requests."""
        headers = request.headers
        if _is_for_dispatcher(request) or EVENT_STREAM in headers or _is_recheck(request):
            return None
        if GRPC in headers or "upgrade" in headers:
            return self._streams()
        return None

    async def _handle_stream(self, request: web.BaseRequest) -> web.StreamResponse:
        stream = _first(part.stream_for(request.headers) for part in self._parts)
        if stream is None:
            return await self._websocket(request)
        with self._revocations.watching(request):
            return await stream(request)

    def state(self) -> dict[str, Any]:
        """Return the relay's version and pid, and each pool's head and numbers of connections, subscriptions and
        filters."""
        counts = {pool: numbers for (pool, _), numbers in self._count_open(by_client=False).items()}
        heads = {pool: head for part in self._parts for pool, head in part.heads().items()}
        pools = {pool: {**counts.get(pool, {}), **heads.get(pool, {})} for pool in counts | heads}
        return {"version": __version__, "revision": REVISION, "pid": os.getpid(), "pools": pools}

    def clients(self) -> list[dict[str, Any]]:
        counts = self._count_open(by_client=True)
        return [{"pool": pool, "client": client, **numbers} for (pool, client), numbers in counts.items()]

    async def maintain(self) -> None:
        """Run the background jobs until cancelled: run the parts' jobs, close connections that HAProxy would now
        refuse, and have cache entries confirmed."""
        jobs = [job for part in self._parts for job in part.jobs]
        jobs += self._admission.run, self._dispatcher.confirm_backlog
        await asyncio.gather(*map(keep_running, jobs))

    async def disconnect(self) -> None:
        """End event streams and WebSockets, asking their clients to reconnect."""
        for stream in self._event_streams:
            stream.drop("connect again")
        connections = list(self._connections.values())
        for count_closed, connection in enumerate(connections, 1):
            connection.drop("connect again", code=aiohttp.WSCloseCode.SERVICE_RESTART)
            if count_closed % max(1, len(connections) // RESTART_STEPS) == 0:
                await asyncio.sleep(
                    RESTART_SPREAD_SECONDS / RESTART_STEPS if len(connections) > RESTART_STEPS else 0
                )
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT):
                while self._connections:  # noqa: ASYNC110 -- any of thousands may be the last to close
                    await asyncio.sleep(0.05)

    async def close(self, within: float = 0.0) -> None:
        """Shut down. Requests that are still in flight after `within` seconds fail."""
        self._is_closing = True
        for part in self._parts:
            part.stop()
        await self.disconnect()
        # This makes aiohttp close its idle connections.
        self._streams.pre_shutdown()
        await asyncio.gather(self.http.shutdown(within), self._streams.shutdown(max(within, 0.01)))
        for part in self._parts:
            await part.close()
        await self._declared.close()
        await self._admission.close()
        await self._dispatcher.close()
        await self._nodes.close()
        self._referrals.close()
        self._gateway.close()

    def _count_open(self, *, by_client: bool) -> dict[tuple[str, str], dict[str, Any]]:
        connections = (each for each in self._connections.values() if not each.dropped)
        filters = (each for part in self._parts for each in part.filters())
        return count_open(connections, filters, by_client=by_client)

    def _admitted(self) -> list[Admitted]:
        return [*self._connections.values(), *self._event_streams]

    async def _websocket(self, request: web.BaseRequest) -> web.StreamResponse:
        protocol = _first(part.subprotocol_for(request.headers) for part in self._parts)
        socket = web.WebSocketResponse(
            heartbeat=PING_INTERVAL,
            autoping=False,
            compress=False,
            max_msg_size=protocol.max_message_bytes if protocol else MAX_BODY_BYTES,
            protocols=(protocol.name,) if protocol else (),
        )
        if protocol and socket.can_prepare(request).protocol is None:
            return web.Response(
                status=HTTPStatus.BAD_REQUEST, text=f"ask for the subprotocol {protocol.name}\n"
            )
        await socket.prepare(request)
        assert request.transport is not None
        name = f"{os.getpid()}-{next(self._names)}"
        connection = Connection(
            socket=socket,
            transport=request.transport,
            budget=self._budget,
            client_id=request.headers[CLIENT_NETWORK],
            pool=request.headers[POOL],
            policy=request.headers[ROUTE].rpartition("/")[2],
            worker=request.headers[WORKER],
            guard=partial(self._dispatcher.guards.for_pool, request.headers[POOL]),
            policy_version=request.headers[POLICY_VERSION],
            target=request.rel_url.raw_path_qs,
            headers={**call_headers(request.headers), CONNECTION: name},
        )
        self._connections[name] = connection
        try:
            with self._revocations.watching(request, connection.drop):
                if protocol:
                    await protocol.serve(connection, int(request.headers[SUBSCRIPTION_LIMIT]))
                else:
                    await connection.serve(partial(connection.start_call, self._gateway))
        finally:
            del self._connections[name]
            connection.dropped = True
            self._declared.forget(connection)
            for part in self._parts:
                part.forget(connection)
            if connection.transport.is_closing():
                # Close the WebSocket even though its connection is already closing. That stops aiohttp's ping timer,
                # which would keep a partly received message in memory.
                await socket.close()
        return socket

    async def _event_stream(self, request: Request) -> None:
        name = f"{os.getpid()}-{next(self._names)}"
        stream = EventStream(request, name, self._gateway, self._dispatcher.guards.policy_of)
        self._event_streams.add(stream)
        try:
            await stream.serve(self._budget, self._dispatcher.guards.members.of)
        finally:
            self._event_streams.remove(stream)

    async def _recheck(self, connection: Admitted) -> int:
        """Ask HAProxy whether it would still allow an open connection, by repeating the connection's first request.
        Return the HTTP status. An allowed request comes back to the relay, which responds with 204."""
        headers = dict(connection.headers)
        if isinstance(connection, Connection):
            headers |= _UPGRADE
        async with asyncio.timeout(RECHECK_TIMEOUT):
            with await self._gateway.request(
                "GET", connection.target, headers.items(), b"", reuse=False
            ) as reply:
                return reply.status

    async def _call(self, request: Request) -> None:
        """Serve a subscription or filter call, or a batch of them."""
        with self._budget.reserve(request.headers[CLIENT_NETWORK]) as reservation:
            try:
                await reservation.grow(REQUEST_BYTES)
                body = await read_body(request.content, reservation, MAX_BODY_BYTES)
                await reservation.grow(parsed_size(body))
                is_batch = is_array(body)
                calls = parse_batch(body) if is_batch else [parse_call(body)]
            except Malformed as cause:
                refusal = error_responses(["null"], error_object(INVALID_PARAMS, str(cause)))
                await request.respond(HTTPStatus.OK, _JSON, refusal)
                return
            except OverBudget:
                await request.respond(
                    HTTPStatus.SERVICE_UNAVAILABLE, _JSON, error_responses(["null"], OVER_BUDGET)
                )
                return
            writer = BodyWriter(request, _JSON)
            await writer.write(b"[" if is_batch else b"")
            served = []
            for number, call in enumerate(calls):
                await writer.write(b"," if number else b"")
                if await self._respond(request, call, writer):
                    served.append(call)
            if len(served) < len(calls) and not writer.has_started:
                self._bill_only(request, served)
            await writer.write(b"]" if is_batch else b"")
            await writer.end()

    def _bill_only(self, request: Request, served: list[Call]) -> None:
        """Charge the API key only for the calls in `served`. The request's other calls are free, because they have
        failed."""
        with Bill.of(request.headers) as bill:
            if bill.key and served:
                guard = self._dispatcher.guards.for_policy(policy_of(request))
                body = join_batch(call.text for call in served)
                for each in guard.validate_calls((), body):
                    bill.replace(each.decision)
                    bill.commit()
            bill.cancel()

    async def _respond(self, request: Request, call: Call, writer: BodyWriter) -> bool:
        """Write the response to a subscription or filter call. Return True for a result, and False for an error."""
        headers = request.headers
        with self._budget.reserve(headers[CLIENT_NETWORK]) as reservation:
            caller = Caller(
                client_id=headers[CLIENT_NETWORK],
                client=sessions_of(headers),
                pool=headers[POOL],
                max_subscriptions=int(headers[SUBSCRIPTION_LIMIT]),
                connection=self._connections.get(headers.get(CONNECTION, "")),
                websocket=bool(headers.get(CONNECTION)),
                fetch=lambda body: Sender(self._gateway, request, reservation).fetch(body),
                declared=self._dispatcher.guards.subscriptions(headers[POOL]),
                request=headers.get(ID, ""),
            )
            chunks = await self._calls.handle(call, caller)
            size = sum(map(len, chunks))
            try:
                if size > SMALL_RESPONSE_BYTES:
                    # The reservation grows only by the part of the response that it does not cover yet. If the result
                    # was fetched from a node, its bytes were reserved at that time.
                    await reservation.grow(max(0, size - reservation.size))
            except OverBudget:
                chunks = error(call, OVER_BUDGET)
            for chunk in chunks:
                await writer.write(chunk)
            return len(chunks) > 1 or not is_error(chunks[0])


async def serve(directory: Path, listener: socket.socket, stop: asyncio.Event) -> None:
    """Serve the HAProxy in `directory` until `stop` is set, or another relay takes over the socket."""
    paths = Paths(directory=directory)
    shared = socket.socket(socket.AF_UNIX)
    paths.new_requests_socket.unlink(missing_ok=True)
    try:
        shared.bind(str(paths.new_requests_socket))
    except FileNotFoundError:
        # Exit, because the gateway's directory was removed while the relay was starting.
        shared.close()
        return
    server = Server(paths)
    sharing = await server.listen(shared.dup())
    paths.new_requests_socket.replace(paths.requests_socket)
    with suppress(FileExistsError):
        paths.ready_socket.symlink_to(paths.requests_socket.name)
    listening = await server.listen(listener)
    # Renaming the new socket to the path that HAProxy uses takes the traffic over from the previous relay. If there was
    # none, the daemon has already renamed the socket.
    with suppress(FileNotFoundError):
        paths.new_subscriptions_socket.replace(paths.subscriptions_socket)
    replaced = asyncio.create_task(_until_replaced(paths, stop))
    jobs = [replaced, asyncio.create_task(server.maintain())]
    jobs.append(asyncio.create_task(Workers(directory, shared, max_workers(own_resources())).run()))
    await stop.wait()
    timeout = WORKER_DRAIN_TIMEOUT if replaced.done() else DRAIN_TIMEOUT
    listening.close()
    sharing.close()
    shared.close()
    for job in jobs:
        job.cancel()
    await server.close(timeout)


async def serve_as_worker(directory: Path, listener: socket.socket, stop: asyncio.Event) -> None:
    """Serve requests from the shared `listener` until `stop` is set, or the main process is gone."""
    server = Server(Paths(directory=directory))
    listening = await server.listen(listener)
    reporting = asyncio.create_task(report_load())
    reporting.add_done_callback(lambda _: stop.set())
    await stop.wait()
    listening.close()
    reporting.cancel()
    # Pause before shutting down, so that requests can still arrive on connections that this worker has only just
    # accepted.
    await asyncio.sleep(TAKEOVER_CHECK_INTERVAL)
    await server.close(WORKER_DRAIN_TIMEOUT)


def _first(claims: Iterable[T | None]) -> T | None:
    return next(filter(None, claims), None)


def _is_for_dispatcher(request: Request) -> bool:
    return HEIGHTS in request.headers or FILL in request.headers


def _is_recheck(request: Request) -> bool:
    """Whether the relay itself has sent this request, to test whether HAProxy would still allow an open connection."""
    is_long_lived = "upgrade" in request.headers or EVENT_STREAM in request.headers
    return is_long_lived and bool(request.headers.get(CONNECTION))


async def _until_replaced(paths: Paths, stop: asyncio.Event) -> None:
    # If the socket file is missing, as when HAProxy's directory was deleted, `stat` fails, and the relay stops as if it
    # had been replaced.
    with suppress(OSError):
        inode = paths.subscriptions_socket.stat().st_ino
        while paths.subscriptions_socket.stat().st_ino == inode:
            is_expected = paths.new_subscriptions_socket.exists()
            await asyncio.sleep(
                TAKEOVER_CHECK_INTERVAL if is_expected else until_tick(SUCCESSOR_CHECK_INTERVAL)
            )
    stop.set()
