"""Flow control for a client's WebSocket: backpressure, and dropping slow consumers. It sits between aiohttp's parser
and the transport, so that the buffers in both directions count against the memory budget."""

from __future__ import annotations

import asyncio
import codecs
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import cast

from aiohttp import WSCloseCode

from nodegate.relay.jsonrpc import text_frame
from nodegate.relay.memory.budget import MemoryBudget, OverBudget
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES

SOCKET_BUFFER_BYTES = 16_384
"""Bytes that a connection may buffer in each direction without being charged to the memory budget."""

MAX_FRAME_HEADER_BYTES = 14

MAX_READ_AHEAD_BYTES = 2**20
"""An upper bound on the bytes that aiohttp reads beyond the message that is being handled."""

MAX_BACKLOG_BYTES = 2**20
"""The most bytes of notifications that are queued for one WebSocket. Beyond that, its client is disconnected as a slow
consumer."""

MAX_BURST_BYTES = 32 * 2**20
"""The most bytes of queued notifications for a WebSocket that subscribes to receipts or to non-EVM events, such as
CometBFT's. It is higher than the usual limit, because all such notifications for a block arrive at once."""

SEND_TIMEOUT = 60.0
"""Seconds for which a client's write buffer may stay full before the client is dropped."""

SLOW_CONSUMER = "notifications are not read fast enough"
NO_MEMORY = "the memory budget for this client is exhausted"


class Channel(asyncio.Protocol):
    """Flow control for one client's WebSocket. It inserts itself between the transport and aiohttp's parser.

    - `drop`: disconnects the client, given a reason and a close code."""

    def __init__(
        self,
        transport: asyncio.Transport,
        budget: MemoryBudget,
        client: str,
        drop: Callable[[str, int], None],
    ) -> None:
        self._transport = transport
        self._parser = cast(asyncio.Protocol, transport.get_protocol())
        self._drop = drop
        self._closed = False
        # Received bytes that aiohttp still buffers, as whole messages or as the beginning of one.
        self._unhandled = 0
        self._inbound = budget.reserve(client)
        self._outbound = budget.reserve(client)
        self._throttle: asyncio.Task[None] | None = None
        self._backlog: deque[bytes] = deque()
        # This lock keeps other messages from coming between the fragments of one message.
        self._sending = asyncio.Lock()
        self._writable = asyncio.Event()
        self._writable.set()
        self._send_timer: asyncio.TimerHandle | None = None
        transport.set_protocol(self)
        transport.set_write_buffer_limits(SOCKET_BUFFER_BYTES)

    def close(self) -> None:
        """Send nothing more, and release the buffers."""
        self._closed = True
        # Drop the callback, which refers back to the connection. That cycle would keep aiohttp's buffers in memory
        # until the next garbage collection.
        self._drop = lambda *_: None
        self._backlog.clear()
        self._writable.set()
        if self._throttle is not None:
            self._throttle.cancel()
        self._outbound.release()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close()
        self._inbound.release()
        if self._send_timer is not None:
            self._send_timer.cancel()
        self._parser.connection_lost(exc)

    # The following methods limit how much of the client's incoming data is buffered.

    def data_received(self, data: bytes) -> None:
        self._unhandled += len(data)
        self._parser.data_received(data)
        if not self._reserve_inbound():
            self._transport.pause_reading()
            if self._throttle is None and not self._closed:
                self._throttle = asyncio.create_task(self._wait_for_memory())

    def eof_received(self) -> bool | None:
        return self._parser.eof_received()

    def handled(self, size: int) -> None:
        """Release the memory of a received message of `size` bytes, which has left aiohttp's buffers.

        aiohttp does not report the size of the message's frame headers, so the number of bytes still buffered is an
        estimate. It is capped at what aiohttp can buffer, so that errors do not accumulate."""
        self._unhandled = min(max(0, self._unhandled - size - MAX_FRAME_HEADER_BYTES), MAX_READ_AHEAD_BYTES)
        self._reserve_inbound()

    def _reserve_inbound(self) -> bool:
        size = max(0, self._unhandled - SOCKET_BUFFER_BYTES)
        return size == self._inbound.size or self._inbound.try_resize(size)

    async def _wait_for_memory(self) -> None:
        try:
            while not self._reserve_inbound():
                await self._inbound.grow(self._unhandled - SOCKET_BUFFER_BYTES - self._inbound.size)
        except OverBudget:
            self._drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
        else:
            self._transport.resume_reading()
        finally:
            self._throttle = None

    # The following methods send data to the client, and apply backpressure if it reads slowly.

    def pause_writing(self) -> None:
        self._parser.pause_writing()
        if not self._closed:
            self._writable.clear()
            self._send_timer = asyncio.get_running_loop().call_later(
                SEND_TIMEOUT, self._drop, "responses are not read", WSCloseCode.POLICY_VIOLATION
            )

    def resume_writing(self) -> None:
        self._parser.resume_writing()
        if self._send_timer is not None:
            self._send_timer.cancel()
        self._writable.set()
        asyncio.get_running_loop().call_soon(self._flush)

    async def drain(self) -> None:
        """Wait until the client has read what was sent, or is gone."""
        while not self._writable.is_set():
            await self._writable.wait()

    def notify(self, frame: bytes, max_backlog: int = MAX_BACKLOG_BYTES) -> None:
        """Send a notification's frame, or queue it if the socket is busy. Disconnect the client if the queue exceeds
        `max_backlog` bytes or the memory budget."""
        if not self._backlog and self._is_idle:
            self._write(frame)
        elif self._outbound.size > max_backlog:
            self._drop(SLOW_CONSUMER, WSCloseCode.POLICY_VIOLATION)
        elif not self._outbound.try_grow(len(frame)):
            self._drop(NO_MEMORY, WSCloseCode.TRY_AGAIN_LATER)
        else:
            self._backlog.append(frame)

    async def send(self, chunks: AsyncIterator[bytes]) -> None:
        """Send the chunks as one text message, unless it is empty. A long message goes in fragments, as fast as the
        client reads."""
        # Invalid UTF-8 is replaced, because clients close the connection when they receive it.
        decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        unsent = bytearray()
        is_first = True
        async with AsyncExitStack() as stack:

            async def send_fragment(*, is_last: bool) -> None:
                if is_first:
                    stack.callback(self._flush)
                    await stack.enter_async_context(self._sending)
                await self.drain()
                text = decoder.decode(unsent, is_last).encode()
                self._write(text_frame(text, is_first=is_first, is_last=is_last))
                unsent.clear()

            async for chunk in chunks:
                if len(unsent) >= CHUNK_BYTES:
                    await send_fragment(is_last=False)
                    is_first = False
                unsent += chunk
            if unsent or not is_first:
                await send_fragment(is_last=True)
        await self.drain()

    @property
    def _is_idle(self) -> bool:
        return self._writable.is_set() and not self._sending.locked()

    def _flush(self) -> None:
        while self._backlog and self._is_idle:
            frame = self._backlog.popleft()
            self._outbound.release(len(frame))
            self._write(frame)

    def _write(self, frame: bytes) -> None:
        if not self._closed and not self._transport.is_closing():
            self._transport.write(frame)
