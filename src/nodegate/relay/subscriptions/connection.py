"""A client's WebSocket: its calls go to the gateway as requests by HTTP, and news come back."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from http import HTTPStatus

from aiohttp import ClientError, ClientSession, WSCloseCode, WSMsgType, web

from nodegate.relay.jsonrpc import NO_ANSWER, OVER_BUDGET
from nodegate.relay.memory.budget import MemoryBudget, OverBudget, Reservation
from nodegate.relay.requests.responses import (
    REQUEST_BYTES,
    Answer,
    BrokenResponse,
    Responses,
    failure,
    ids_in,
    is_array,
    receive,
)
from nodegate.relay.subscriptions.channel import NO_MEMORY, Channel
from nodegate.relay.subscriptions.feed import Subscription

MOST_CALLS = 100
"""Calls of one connection under way; further ones wait in the client's socket."""

MAX_IN_FLIGHT_BYTES = 8 * 2**20
"""Reserved for the requests of one connection; further ones wait, too. A large request needs memory again on its way through HAProxy,
so a connection must not take all of its client's share."""

BYTES_PER_ID = 256
"""Reserved for matching a response to its call."""

MOST_HELD = 1000
"""Notifications that wait for the answer to their eth_subscribe."""

IDLE = 600.0
"""Seconds after which a connection without subscriptions is closed when nothing comes."""

LAST_WORDS = 4.0
"""Seconds for a client to read why it is dropped."""


@dataclass(eq=False, slots=True, kw_only=True)
class Connection:
    """`who` is how its client is counted, `worker` the process of HAProxy that carries it. `headers` are those that its
    calls have: who the client is, and what it sent with the upgrade. `subscriptions` are by
    their ids. `socket` has to leave pings to its caller."""

    socket: web.WebSocketResponse
    transport: asyncio.Transport
    budget: MemoryBudget
    who: str
    pool: str
    policy: str
    worker: str
    url: str
    headers: Mapping[str, str]
    subscriptions: dict[str, Subscription] = field(default_factory=dict)
    held: dict[str, list[bytes]] = field(default_factory=dict)
    dropped: bool = False
    _channel: Channel = field(init=False)
    _held_memory: Reservation = field(init=False)
    _calls: dict[asyncio.Task[None], int] = field(
        default_factory=dict
    )  # in flight, with their requests' bytes
    _large_response: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __post_init__(self) -> None:
        self._channel = Channel(self.transport, self.budget, self.who, self.drop)
        self._held_memory = self.budget.reserve(self.who)

    def notify(self, subscription: str, frame: bytes) -> None:
        """Send the client what a subscription has for it (`Subscription.notify`)."""
        if self.dropped:
            return
        if self.held and (waiting := self.held.get(subscription)) is not None:
            waiting.append(frame)
            if len(waiting) > MOST_HELD:
                self.drop("the answer to eth_subscribe was not read")
            elif not self._held_memory.try_grow(len(frame)):
                self.drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
        else:
            self._channel.notify(frame)

    def drop(self, why: str, code: int = WSCloseCode.POLICY_VIOLATION) -> None:
        """Tell the client why, if it still reads, and end the connection."""
        if self.dropped:
            return
        self.dropped = True
        self._channel.close()
        text = code.to_bytes(2, "big") + why.encode()
        if not self.transport.is_closing():
            self.transport.write(bytes((0x88, len(text))) + text)
        asyncio.get_running_loop().call_later(LAST_WORDS, self.transport.abort)

    async def serve(self, gateway: ClientSession, anew: ClientSession) -> None:
        """Answer the client's calls until it leaves. `anew` connects to the gateway for each call."""
        try:
            while (body := await self._receive()) is not None:
                if not self.dropped:
                    await self._start(gateway, anew, body)
                self._channel.handled(len(body))
                del body  # it may have megabytes, and the next one may be long in coming
        finally:
            for task in self._calls:
                task.cancel()
            self._channel.close()
            self._held_memory.release()

    async def _receive(self) -> bytes | None:
        """The next message, None at the end."""
        while True:
            try:
                async with asyncio.timeout(IDLE):
                    while (message := await self.socket.receive()).type in {WSMsgType.PING, WSMsgType.PONG}:
                        self._channel.handled(len(message.data))
                        if message.type is WSMsgType.PING:
                            await self.socket.pong(message.data)
            except TimeoutError:
                if self.subscriptions:
                    continue
                await self.socket.close(code=WSCloseCode.GOING_AWAY, message=b"nothing came for ten minutes")
                return None
            except ConnectionError:
                return None
            if message.type not in {WSMsgType.TEXT, WSMsgType.BINARY}:
                return None
            return message.data.encode() if isinstance(message.data, str) else bytes(message.data)

    async def _start(self, gateway: ClientSession, anew: ClientSession, body: bytes) -> None:
        """Start a call once the client reads and there is memory for it, or refuse it. Meanwhile no further message is taken."""
        while len(self._calls) >= MOST_CALLS or sum(self._calls.values()) > MAX_IN_FLIGHT_BYTES:
            await asyncio.wait(self._calls, return_when=asyncio.FIRST_COMPLETED)
        await self._channel.drain()
        ids, reservation = await ids_in(body), self.budget.reserve(self.who)
        try:
            await reservation.grow(REQUEST_BYTES + len(body) + BYTES_PER_ID * len(ids))
        except OverBudget:
            await self._respond(failure(OVER_BUDGET), body, ids, reservation)
            return
        task = asyncio.create_task(self._call(gateway, anew, body, ids, reservation))
        self._calls[task] = reservation.size
        task.add_done_callback(self._calls.pop)
        task.add_done_callback(lambda _: reservation.release())

    async def _call(
        self,
        gateway: ClientSession,
        anew: ClientSession,
        body: bytes,
        ids: list[str],
        reservation: Reservation,
    ) -> None:
        """Send a message through the gateway, and the response to the client."""
        async with AsyncExitStack() as stack:
            try:
                for session in (gateway, anew):
                    response = await stack.enter_async_context(
                        session.post(self.url, data=body, headers=self.headers)
                    )
                    # A worker that was replaced knows no node, and hangs up.
                    hangs_up = response.headers.get("connection", "").lower() == "close"
                    if response.status != HTTPStatus.SERVICE_UNAVAILABLE or not hangs_up:
                        break
                answer = await stack.enter_async_context(receive(response, reservation))
            except (ClientError, OSError):
                answer = failure(NO_ANSWER)
            except OverBudget:
                await stack.aclose()
                answer = failure(OVER_BUDGET)
            if answer.rest is not None:  # one at a time is held back; the others wait in their sockets
                await stack.enter_async_context(self._large_response)
            await self._respond(answer, body, ids, reservation)

    async def _respond(self, answer: Answer, body: bytes, ids: list[str], reservation: Reservation) -> None:
        confirmed: set[str] = set()

        async def chunks() -> AsyncIterator[bytes]:
            async for chunk in _message(answer, ids, reservation, is_batch=is_array(body)):
                confirmed.update(each for each in self.held if each.encode() in chunk)
                yield chunk

        try:
            await self._channel.send(chunks())
        except BrokenResponse:
            self.drop("a node failed in the middle of a large response", WSCloseCode.INTERNAL_ERROR)
        for subscription in confirmed:
            for frame in self.held.pop(subscription, ()):
                self._held_memory.release(len(frame))
                self.notify(subscription, frame)
        if not self.held:  # with the frames of subscriptions that ended before they were confirmed
            self._held_memory.release()


async def _message(
    answer: Answer, ids: list[str], reservation: Reservation, *, is_batch: bool
) -> AsyncIterator[bytes]:
    """The message with one response for each of these ids, and with the errors for invalid calls. Raises BrokenResponse."""
    responses, has_array = Responses(answer, ids, reservation), is_array(answer.text)
    as_array = is_batch and (bool(ids) or has_array)
    separator = b"[" if as_array else b""
    for call_id in ids if as_array else ids[:1]:
        yield separator
        separator = b","
        async for chunk in responses.to(call_id):
            yield chunk
    anonymous = await responses.finish()
    if as_array:
        for text in anonymous if has_array else ():
            yield separator + text
            separator = b","
        yield b"]" if separator == b"," else b""
    elif anonymous and not ids:
        yield anonymous[0]
