"""Reads request bodies within the memory budget, from clients that keep sending."""

from __future__ import annotations

import asyncio
from typing import Protocol

from nodegate.relay.memory.budget import WAIT_TIMEOUT, Reservation

MAX_BODY_BYTES = 4_194_304
"""The largest message on a client's WebSocket."""

UPLOAD_TIMEOUT = 10.0
"""Seconds that an upload may fall behind `MIN_UPLOAD_RATE`."""

MIN_UPLOAD_RATE = 16_384
"""Bytes per second."""


class Upload(Protocol):
    """A request's body as it arrives."""

    def at_eof(self) -> bool: ...

    def is_eof(self) -> bool:
        """Whether all of it has arrived, read or not."""

    async def readany(self) -> bytes: ...


async def read_body(upload: Upload, reservation: Reservation, max_bytes: int) -> bytes:
    """The body, or over `max_bytes` of it, reserved as it arrives. Raises OverBudget, or TimeoutError on a stall."""
    clock = asyncio.get_running_loop().time
    body = bytearray()
    allowance = UPLOAD_TIMEOUT
    waited = 0.0
    try:
        while len(body) <= max_bytes and not upload.at_eof():
            start = clock()
            if upload.is_eof():  # as most bodies are, which saves a timer
                chunk = await upload.readany()
            else:
                async with asyncio.timeout(allowance):
                    chunk = await upload.readany()
            # Capped, so that a fast start does not pay for a long stall. Waiting for memory is not the client's delay.
            allowance = min(UPLOAD_TIMEOUT, allowance - (clock() - start) + len(chunk) / MIN_UPLOAD_RATE)
            if not reservation.try_grow(len(chunk)):
                start = clock()
                await reservation.grow(len(chunk), within=WAIT_TIMEOUT - waited)
                waited += clock() - start
            body += chunk
        return bytes(body)
    finally:
        body.clear()  # an exception's traceback keeps this frame until the next garbage collection
