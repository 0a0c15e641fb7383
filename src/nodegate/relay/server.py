"""The relay's HTTP server, on a UNIX socket that only HAProxy and the daemon connect to."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from nodegate import __version__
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
    LOG_INDEX,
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
from nodegate.relay.grpc.server import GrpcProxy
from nodegate.relay.grpc.whereabouts import Whereabouts
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import MAX_HEAD_BYTES
from nodegate.relay.http.server import HttpServer, Request
from nodegate.relay.jsonrpc import (
    NO_RESPONSE,
    OVER_BUDGET,
    Call,
    CallFailed,
    RawJson,
    encode_call,
    error,
    error_object,
    error_responses,
    is_error,
    items_of,
    join_batch,
    json_object,
    parse_batch,
    parse_call,
    parsed_size,
    to_bytes,
)
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation, total_for
from nodegate.relay.memory.uploads import MAX_BODY_BYTES, read_body
from nodegate.relay.requests.calls.range_splitting import TOO_LARGE
from nodegate.relay.requests.dispatch import Dispatcher
from nodegate.relay.requests.messages.bodies import REQUEST_BYTES, SMALL_RESPONSE_BYTES, BodyWriter
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.sending.sender import Sender, call_headers, policy_of
from nodegate.relay.revocation import Revocations
from nodegate.relay.routing.gateway import HaproxyGateway
from nodegate.relay.routing.handler import Referrals
from nodegate.relay.subscriptions import graphql
from nodegate.relay.subscriptions.admission import Admission, Admitted
from nodegate.relay.subscriptions.calls import Caller, SubscriptionCalls, count_open
from nodegate.relay.subscriptions.connection import CLOSE_TIMEOUT, Connection
from nodegate.relay.subscriptions.follower import Follower, keep_running
from nodegate.relay.workers import WORKER_DRAIN_TIMEOUT, Workers, max_workers, report_load
from nodegate.trust.audits.auditor import Auditor

MAX_PARSED_BYTES = 2**20
"""The size limit for a node's response that the relay parses to serve a subscription or filter call."""

PING_INTERVAL = 30.0
"""Seconds between pings on a client's idle WebSocket. A client that misses a pong is disconnected."""

DRAIN_TIMEOUT = 3.0
"""Seconds that in-flight requests get to finish when the relay is stopped or replaced."""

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
        self._paths = paths
        self._followers: dict[str, Follower] = {}
        self._connections: dict[str, Connection] = {}
        self._event_streams: set[EventStream] = set()
        self._names = count(1)
        self._is_closing = False
        self._budget = MemoryBudget(total_for(own_resources().memory))
        self._calls = SubscriptionCalls(self._follower, self._budget, paths)
        self._gateway = Client(paths.calls_socket)
        self._dispatcher = Dispatcher(paths, self._gateway, self._budget)
        self._referrals = Referrals(
            HaproxyGateway(paths, self._gateway, self._budget, self._dispatcher.guards)
        )
        nodes = Nodes(paths.evidence_socket)
        whereabouts = Whereabouts(nodes, self._dispatcher.guards.members.of, time.monotonic)
        self._grpc = GrpcProxy(paths, self._budget, whereabouts)
        self._revocations = Revocations(paths.api_keys, self._dispatcher.guards)
        self._admission = Admission(paths, self._admitted, self._recheck, self._dispatcher.guards.policy_of)
        self._auditor = Auditor(nodes, self._dispatcher.guards.members.of)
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
        elif LOG_INDEX in request.headers:
            await self._log_index(request)
        elif request.method == "POST":
            serve = _admit_graphql if graphql.is_graphql(request.headers) else self._call
            await serve(request)
        elif CLIENT_NETWORK in request.headers:
            # The request is from a client, which must not reach the internal endpoints below.
            await request.respond(HTTPStatus.UPGRADE_REQUIRED, {})
        elif request.method == "PUT":
            await self._auditor.handle(request)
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
        if GRPC not in request.headers:
            return await self._websocket(request)
        with self._revocations.watching(request):
            return await self._grpc.handle(request)

    def state(self) -> dict[str, Any]:
        """Return the relay's version and pid, and each pool's head and numbers of connections, subscriptions and
        filters."""
        counts = count_open(self._open(), self._calls.filters.installed, "pool")
        heads = {
            pool: {"head": follower.chain.head and follower.chain.head.number, "node": follower.reads.node}
            for pool, follower in self._followers.items()
        }
        pools = {pool: {**counts.get(pool, {}), **heads.get(pool, {})} for pool in counts | heads}
        return {"version": __version__, "revision": REVISION, "pid": os.getpid(), "pools": pools}

    def clients(self) -> list[dict[str, Any]]:
        counts = count_open(self._open(), self._calls.filters.installed, "pool", "client_id")
        return [{"pool": pool, "client": client, **numbers} for (pool, client), numbers in counts.items()]

    async def maintain(self) -> None:
        """Run the background jobs until cancelled: restore and expire filters, close connections that HAProxy would now
        refuse, and have cache entries confirmed."""
        jobs = (self._calls.filters.maintain, self._admission.run, self._dispatcher.confirm_backlog)
        await asyncio.gather(*map(keep_running, jobs))

    async def disconnect(self) -> None:
        """End gRPC streams, event streams and WebSockets, asking their clients to reconnect."""
        self._grpc.close()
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
        self._calls.filters.hand_over()
        await self.disconnect()
        # This makes aiohttp close its idle connections.
        self._streams.pre_shutdown()
        await asyncio.gather(self.http.shutdown(within), self._streams.shutdown(max(within, 0.01)))
        for follower in self._followers.values():
            await follower.close()
        await self._calls.close()
        await self._admission.close()
        await self._auditor.close()
        await self._dispatcher.close()
        self._referrals.close()
        self._gateway.close()

    def _open(self) -> list[Connection]:
        """The clients' WebSockets, except those that the relay has dropped and that are still closing."""
        return [each for each in self._connections.values() if not each.dropped]

    def _admitted(self) -> list[Admitted]:
        return [*self._connections.values(), *self._event_streams]

    def _follower(self, pool: str) -> Follower:
        if pool not in self._followers:
            self._followers[pool] = Follower(
                pool, self._paths.reads_socket, self._budget, self._dispatcher.guards
            )
        return self._followers[pool]

    async def _log_index(self, request: Request) -> None:
        """Serve a request that asks which of some servers have indexed a block's logs. The response has one line per
        server, `STATE HEIGHT HASH SERVER`, with a state such as `indexed`, `late` or `absent`."""
        block, *servers = request.headers[LOG_INDEX].split(" ")
        states = await self._follower(request.headers[POOL]).log_index.states(block, servers)
        lines = (f"{index.state} {index.height} {index.hash} {server}\n" for server, index in states.items())
        await request.respond(HTTPStatus.OK, {"content-type": "text/plain"}, "".join(lines).encode())

    async def _websocket(self, request: web.BaseRequest) -> web.StreamResponse:
        is_graphql = graphql.is_graphql(request.headers)
        socket = web.WebSocketResponse(
            heartbeat=PING_INTERVAL,
            autoping=False,
            compress=False,
            max_msg_size=graphql.MAX_MESSAGE_BYTES if is_graphql else MAX_BODY_BYTES,
            protocols=(graphql.PROTOCOL,) if is_graphql else (),
        )
        if is_graphql and socket.can_prepare(request).protocol is None:
            return web.Response(
                status=HTTPStatus.BAD_REQUEST, text=f"ask for the subprotocol {graphql.PROTOCOL}\n"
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
                if is_graphql:
                    limit = int(request.headers[SUBSCRIPTION_LIMIT])
                    await self._calls.graphql_session(connection, self._gateway, limit).serve()
                else:
                    await connection.serve(partial(connection.start_call, self._gateway))
        finally:
            del self._connections[name]
            self._calls.forget(connection)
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
                call=lambda method, params: self._call_as_client(request, reservation, method, params),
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

    async def _call_as_client(
        self, request: Request, reservation: Reservation, method: str, params: list[Any]
    ) -> Any:
        """Make a call on the client's behalf and within its limits, and return the result. The result of `eth_getLogs`
        stays unparsed, as `RawJson`. Raises CallFailed."""
        body = encode_call(method, params)
        is_logs = method == "eth_getLogs"
        try:
            response = await Sender(self._gateway, request, reservation).fetch(body)
        except OSError as cause:
            raise CallFailed(NO_RESPONSE) from cause
        except OverBudget:
            raise CallFailed(TOO_LARGE if is_logs else OVER_BUDGET) from None
        if is_logs and (items := items_of(response.body, "1")) is not None:
            return RawJson([b"[", items, b"]"])
        if len(response.body) > MAX_PARSED_BYTES:
            raise CallFailed(OVER_BUDGET)
        document = json_object(response.body)
        if document.get("error") or "result" not in document:
            raise CallFailed(document.get("error") or NO_RESPONSE)
        return document["result"]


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
    jobs = [asyncio.create_task(run) for run in (server.maintain(), _until_replaced(paths, stop))]
    jobs.append(asyncio.create_task(Workers(directory, shared, max_workers(own_resources())).run()))
    await stop.wait()
    listening.close()
    sharing.close()
    shared.close()
    for job in jobs:
        job.cancel()
    await server.close(DRAIN_TIMEOUT)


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


async def _admit_graphql(request: Request) -> None:
    """Respond with 204 to the POST by which the relay has HAProxy check a GraphQL subscription. If that POST arrives
    back here, HAProxy has allowed the subscription. A POST that comes directly from a client is refused."""
    is_from_session = bool(request.headers.get(CONNECTION))
    await request.respond(HTTPStatus.NO_CONTENT if is_from_session else HTTPStatus.UPGRADE_REQUIRED, {})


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
