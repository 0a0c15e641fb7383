"""Reads request bodies within the memory budget, from clients that keep sending."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from nodegate.relay.memory.budget import WAIT_TIMEOUT, Reservation

MAX_BODY_BYTES = 4_194_304
"""The largest message on a client's WebSocket."""

UPLOAD_TIMEOUT = 30.0
"""Seconds that an upload may fall behind `MIN_UPLOAD_RATE`."""

MIN_UPLOAD_RATE = 64
"""Bytes per second."""

SCARCE_UPLOAD_TIMEOUT = 10.0
"""Seconds that an upload may be behind `SCARCE_UPLOAD_RATE` while memory is scarce."""

SCARCE_UPLOAD_RATE = 16_384
"""Bytes per second."""

SCARCITY_INTERVAL = 1.0
"""Seconds after which a silent upload checks again whether memory is scarce."""


class Upload(Protocol):
    """A request's body as it arrives."""

    def at_eof(self) -> bool: ...

    def is_eof(self) -> bool:
        """Whether all of it has arrived, read or not."""

    async def readany(self) -> bytes: ...


@dataclass(slots=True)
class _Lag:
    """The `seconds` by which an upload is behind `rate`."""

    rate: int
    seconds: float = 0.0

    def add(self, elapsed: float, size: int) -> None:
        # Never negative, so that a fast start does not pay for a long stall.
        self.seconds = max(0.0, self.seconds + elapsed - size / self.rate)


async def read_body(upload: Upload, reservation: Reservation, max_bytes: int) -> bytes:
    """The body, or over `max_bytes` of it, reserved as it arrives. Raises OverBudget, or TimeoutError if the upload
    stalls, or is slow while memory is scarce."""
    clock = asyncio.get_running_loop().time
    body = bytearray()
    lag = _Lag(MIN_UPLOAD_RATE)
    scarce_lag = _Lag(SCARCE_UPLOAD_RATE)
    waited = 0.0
    try:
        while len(body) <= max_bytes and not upload.at_eof():
            if upload.is_eof():  # as most bodies are, which saves a timer
                chunk = await upload.readany()
            else:
                is_slow = scarce_lag.seconds >= SCARCE_UPLOAD_TIMEOUT
                must_yield = is_slow and reservation.budget.is_scarce_for(reservation.client)
                if must_yield or lag.seconds >= UPLOAD_TIMEOUT:
                    raise TimeoutError
                start = clock()
                chunk = await _read_within(upload, SCARCITY_INTERVAL)
                for each in (lag, scarce_lag):
                    each.add(clock() - start, len(chunk))
            # Waiting for memory is not the client's delay.
            if not reservation.try_grow(len(chunk)):
                start = clock()
                await reservation.grow(len(chunk), within=WAIT_TIMEOUT - waited)
                waited += clock() - start
            body += chunk
        return bytes(body)
    finally:
        body.clear()  # an exception's traceback keeps this frame until the next garbage collection


async def _read_within(upload: Upload, seconds: float) -> bytes:
    """The next chunk, which is empty if none arrives in time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await upload.readany()
    return b""
