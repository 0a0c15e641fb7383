"""A client's WebSocket: forwards its calls to HAProxy as HTTP requests, and sends it responses and notifications."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from aiohttp import WSCloseCode, WSMsgType, web

from nodegate.base.net.addresses import table_key_of
from nodegate.haproxy.contract.headers import CLIENT
from nodegate.haproxy.guard.library import Guard
from nodegate.haproxy.guard.receipts import count_notification
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import NO_RESPONSE, OVER_BUDGET
from nodegate.relay.known_calls import FILTER_POLL
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.requests.messages.bodies import REQUEST_BYTES, HttpResponse, chunks_of, failure
from nodegate.relay.requests.messages.responses import BrokenResponse, Responses, ids_in
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.sending.executor import Executor
from nodegate.relay.requests.sending.job import Job
from nodegate.relay.requests.sending.pipeline import run_job
from nodegate.relay.subscriptions.channel import MAX_BURST_BYTES, NO_MEMORY, Channel

MAX_CALLS_IN_FLIGHT = 100
"""The most concurrent calls of one WebSocket. Further calls wait in the client's socket."""

MAX_IN_FLIGHT_BYTES = 8 * 2**20
"""Bytes that one WebSocket's calls in flight may reserve before further calls wait. HAProxy passes a large call back to
the relay, which needs memory for it a second time. So this limit must leave a part of the client's memory budget
free."""

BYTES_PER_ID = 256
"""Bytes reserved for each JSON-RPC id in a message, to match the responses to their calls."""

MAX_HELD_NOTIFICATIONS = 1000
"""The most notifications that may wait until the response to their subscribe call is sent. Beyond that, the client is
dropped."""

IDLE_TIMEOUT = 600.0
"""Seconds without a message after which a connection without subscriptions is closed."""

CLOSE_TIMEOUT = 4.0
"""Seconds that a dropped client gets to read the close frame before its connection is aborted."""

IDLE_GRACE = 5.0
"""Seconds for which a connection that has to close waits for its calls in flight."""

EXHAUSTED = "the quota of this API key is exhausted"

_CHANGES_QUERIES = re.compile(rb'"method"\s*:\s*"(un)?subscribe(_all)?"')
"""Matches the calls to subscribe to a query, and to unsubscribe. The relay completes such a call before it starts the
WebSocket's next one, because clients send them back to back and rely on their order."""


class Subscribed(NamedTuple):
    """An open subscription: the `method` to which its notifications are billed, and its `topic` in statistics."""

    method: str
    topic: str = "events"


@dataclass(eq=False, slots=True, kw_only=True)
class Connection:
    """One client's WebSocket, with its subscriptions and its calls in flight."""

    socket: web.WebSocketResponse
    """The WebSocket. It must have `autoping` off, because this class answers pings and accounts for their bytes."""
    transport: asyncio.Transport
    budget: MemoryBudget
    client_id: str
    """The client as its limits count it: its API key, or else its address."""
    pool: str
    policy: str
    worker: str
    """The process id of the HAProxy worker that carries the connection."""
    target: str
    """The path and query with which the connection's calls are sent to HAProxy."""
    headers: Mapping[str, str]
    """The headers sent to HAProxy with each call: the client's identity, and the headers of its upgrade request."""
    guard: Callable[[], Guard | None]
    policy_version: str = ""
    """The version of the policy that admitted the connection."""
    subscriptions: dict[str, Subscribed] = field(default_factory=dict)
    """The open subscriptions, by the key with which `notify` is called."""
    queries: set[str] = field(default_factory=set)
    """The open subscriptions that have no id, by their query."""
    held: dict[str, list[bytes]] = field(default_factory=dict)
    """The notifications that wait until the client has the response to its subscribe call. Each key is a string that
    will occur in that response, such as the subscription id."""
    has_bursts: bool = False
    """Whether the connection has subscribed to something that can be megabytes for one block."""
    dropped: bool = False
    _drop_when_idle: Callable[[], None] | None = None
    api_key: str = ""
    """The name of the client's API key, learned when its first call is billed; empty without a key."""
    _channel: Channel = field(init=False)
    _held_memory: Reservation = field(init=False)
    # Calls in flight, with the bytes reserved for their requests.
    _calls: dict[asyncio.Task[None], int] = field(default_factory=dict)
    _polls: set[asyncio.Task[None]] = field(default_factory=set)
    """The calls in flight that poll filters."""
    _large_response: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __post_init__(self) -> None:
        self._channel = Channel(self.transport, self.budget, self.client_id, self.drop)
        self._held_memory = self.budget.reserve(self.client_id)

    @property
    def network(self) -> str:
        """The client's IPv4 address or IPv6 /64 as HAProxy's ban tables write it, even if the client has an API key."""
        return table_key_of(self.headers[CLIENT])

    def notify(self, subscription: str, frame: bytes) -> None:
        """Send a notification to the client. If the response to its subscribe call has not been sent yet, queue it
        until then."""
        if self.dropped or self._drop_when_idle:
            return
        if self.held and (waiting := self.held.get(subscription)) is not None:
            waiting.append(frame)
            if len(waiting) > MAX_HELD_NOTIFICATIONS:
                self.drop("the response to a subscription was not read")
            elif not self._held_memory.try_grow(len(frame)):
                self.drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
        elif self.api_key and not self._count_notification(subscription):
            self.drop(EXHAUSTED)
        elif self.has_bursts:
            self._channel.notify(frame, MAX_BURST_BYTES)
        else:
            self._channel.notify(frame)

    def _count_notification(self, subscription: str) -> bool:
        subscribed = self.subscriptions.get(subscription)
        return count_notification(self.api_key, self.pool, subscribed.method if subscribed else "subscribe")

    def release_held(self, subscription: str) -> None:
        """Send the notifications that have waited for the response to a subscribe call, now that the client has it.
        Later ones are sent at once."""
        for frame in self.held.pop(subscription, ()):
            self._held_memory.release(len(frame))
            self.notify(subscription, frame)

    async def send(self, text: bytes) -> None:
        """Send a short response, and wait until the client reads again."""
        await self._channel.send(chunks_of(text))

    def drop(self, reason: str, code: int = WSCloseCode.POLICY_VIOLATION) -> None:
        """Close the connection, and send the reason in case the client still reads."""
        if self.dropped:
            return
        self.dropped = True
        self._channel.close()
        text = code.to_bytes(2, "big") + reason.encode()
        if not self.transport.is_closing():
            self.transport.write(bytes((0x88, len(text))) + text)
        asyncio.get_running_loop().call_later(CLOSE_TIMEOUT, self.transport.abort)

    def drop_when_idle(self, reason: str, code: int) -> None:
        """Close the connection gracefully: stop its notifications now, but give its calls in flight a few seconds to
        get their responses. Use this if the client is not at fault."""
        if self._drop_when_idle is None:
            self._drop_when_idle = partial(self.drop, reason, code)
            asyncio.get_running_loop().call_later(IDLE_GRACE, self._drop_when_idle)
        if not self._calls:
            self._drop_when_idle()

    async def polls_answered(self) -> None:
        """Wait until the filter polls that are now in flight have their responses."""
        if self._polls:
            await asyncio.wait(self._polls)

    async def serve(self, handle: Callable[[bytes], Awaitable[None]]) -> None:
        """Pass the client's messages to `handle`, one at a time, until it leaves."""
        try:
            while (body := await self._receive()) is not None:
                if not self.dropped:
                    await handle(body)
                self._channel.handled(len(body))
                # The body may be megabytes, so it is freed before the wait for the next message.
                del body
        finally:
            for task in self._calls:
                task.cancel()
            self._channel.close()
            self._held_memory.release()

    async def _receive(self) -> bytes | None:
        """Wait for the client's next message. Return None once the connection has closed, or has been idle too long."""
        while True:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT):
                    while (message := await self.socket.receive()).type in {WSMsgType.PING, WSMsgType.PONG}:
                        self._channel.handled(len(message.data))
                        if message.type is WSMsgType.PING:
                            await self.socket.pong(message.data)
            except TimeoutError:
                if self.subscriptions or self.queries:
                    continue
                await self.socket.close(code=WSCloseCode.GOING_AWAY, message=b"idle for ten minutes")
                return None
            except ConnectionError:
                return None
            if message.type not in {WSMsgType.TEXT, WSMsgType.BINARY}:
                return None
            if isinstance(message.data, str):
                return message.data.encode()
            return bytes(message.data)

    async def start_call(self, gateway: Client, body: bytes) -> None:
        """Start a task for a message's JSON-RPC calls, or refuse them if the memory budget is exhausted.

        For backpressure, this first waits until the connection is below its limits on calls in flight, and the client
        has read earlier responses."""
        while len(self._calls) >= MAX_CALLS_IN_FLIGHT or sum(self._calls.values()) > MAX_IN_FLIGHT_BYTES:
            await asyncio.wait(self._calls, return_when=asyncio.FIRST_COMPLETED)
        await self._channel.drain()
        ids = await ids_in(body)
        reservation = self.budget.reserve(self.client_id)
        try:
            await reservation.grow(REQUEST_BYTES + len(body) + BYTES_PER_ID * len(ids))
        except OverBudget:
            await self._respond(failure(OVER_BUDGET), body, ids, reservation)
            return
        task = asyncio.create_task(self._call(gateway, body, ids, reservation))
        self._calls[task] = reservation.size
        if FILTER_POLL in body:
            self._polls.add(task)
        task.add_done_callback(self._end_call)
        task.add_done_callback(lambda _: reservation.release())
        if _CHANGES_QUERIES.search(body, 0, REQUEST_BYTES):
            await asyncio.wait([task])

    def _end_call(self, task: asyncio.Task[None]) -> None:
        del self._calls[task]
        self._polls.discard(task)
        if self._drop_when_idle and not self._calls:
            self._drop_when_idle()

    async def _call(self, gateway: Client, body: bytes, ids: list[str], reservation: Reservation) -> None:
        """Send a client's message to HAProxy as an HTTP request, charge its API key, and send the response to the
        client."""
        async with AsyncExitStack() as stack:
            bill = stack.enter_context(Bill(self.pool))
            try:
                job = Job(target=self.target, fields=self.headers.items(), body=body, reuse=True)
                executor = Executor(gateway, reservation, bill, self.guard)
                response = stack.enter_context(await run_job(executor, job))
            except OSError:
                response = failure(NO_RESPONSE)
            except OverBudget:
                await stack.aclose()
                response = failure(OVER_BUDGET)
            self.api_key = self.api_key or bill.key
            # To bound memory, a WebSocket handles only one large, streamed response at a time. Others stay unread on
            # their connections to HAProxy until then.
            if response.rest is not None:
                await stack.enter_async_context(self._large_response)
            bill.check(response.status, response.headers)
            stack.enter_context(bill.postponed(response.rest))
            if not self.dropped and not self.transport.is_closing():
                bill.commit()
            await self._respond(response, body, ids, reservation)

    async def _respond(
        self, response: HttpResponse, body: bytes, ids: list[str], reservation: Reservation
    ) -> None:
        confirmed: set[str] = set()

        async def chunks() -> AsyncIterator[bytes]:
            async for chunk in _message(response, ids, reservation, is_batch=is_array(body)):
                confirmed.update(each for each in self.held if each.encode() in chunk)
                yield chunk

        try:
            await self._channel.send(chunks())
        except BrokenResponse:
            self.drop("a node failed in the middle of a large response", WSCloseCode.INTERNAL_ERROR)
        for subscription in confirmed:
            self.release_held(subscription)
        # Once no notification is waiting for a subscribe call's response, release all memory reserved for waiting
        # notifications. Otherwise memory would leak for subscriptions that ended before their response was sent.
        if not self.held:
            self._held_memory.release()


async def _message(
    response: HttpResponse, ids: list[str], reservation: Reservation, *, is_batch: bool
) -> AsyncIterator[bytes]:
    """Yield the chunks of the reply to a client: one response per call id, and the errors for invalid calls. Raises
    BrokenResponse."""
    responses = Responses(response, ids, reservation)
    has_array = is_array(response.body)
    as_array = is_batch and (bool(ids) or has_array)
    separator = b"[" if as_array else b""
    for call_id in ids if as_array else ids[:1]:
        yield separator
        separator = b","
        async for chunk in responses.for_call(call_id):
            yield chunk
    anonymous = await responses.finish()
    if as_array:
        for text in anonymous if has_array else ():
            yield separator + text
            separator = b","
        yield b"]" if separator == b"," else b""
    elif anonymous and not ids:
        yield anonymous[0]
