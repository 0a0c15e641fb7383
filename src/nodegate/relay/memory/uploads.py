"""Reads request bodies within the memory budget, and times out clients that send too slowly."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Protocol

from nodegate.base.pace import wait_at_most
from nodegate.relay.memory.budget import WAIT_TIMEOUT, Reservation

MAX_BODY_BYTES = 4_194_304
"""The size limit for a message on a client's WebSocket, and for the body of a subscription or filter call."""

UPLOAD_TIMEOUT = 30.0
"""Seconds by which a client's upload of a request body may lag behind an upload at the minimum rate
(`MIN_UPLOAD_RATE`), before the request times out."""

MIN_UPLOAD_RATE = 64
"""The bytes per second that a client must sustain while it sends a request's body."""

FAST_UPLOAD_RATE = 16_384
"""The bytes per second that an upload must keep up with so as not to count as slow. A slow upload is aborted if another
request needs its memory."""

SLOW_LAG, SLOW_DURATION = 2.0, 10.0
"""An upload counts as slow once it is `SLOW_LAG` seconds behind the rate `FAST_UPLOAD_RATE`, or has lasted
`SLOW_DURATION` seconds. A slow upload is aborted if another request needs its memory."""

CHECK_INTERVAL = 1.0
"""Seconds between checks of a client that has paused in the middle of a request's body."""


class Upload(Protocol):
    """A request's body as it arrives."""

    def at_eof(self) -> bool: ...

    def is_eof(self) -> bool:
        """Whether the whole body has arrived, even if some of it is still unread."""

    async def readany(self) -> bytes: ...


@dataclass(slots=True)
class _Lag:
    """Tracks how many seconds an upload has fallen behind a required rate in bytes per second."""

    rate: int
    seconds: float = 0.0

    def add(self, elapsed: float, size: int) -> None:
        # The lag never goes below zero, so that a fast start does not excuse a long stall.
        self.seconds = max(0.0, self.seconds + elapsed - size / self.rate)


async def read_body(upload: Upload, reservation: Reservation, max_bytes: int) -> bytes:
    """Read a request's body, and reserve memory for it as it arrives. Stop early once it exceeds `max_bytes`.

    Raises OverBudget. Raises TimeoutError if the upload stalls, or if it is slow and another request takes its
    memory."""
    clock = asyncio.get_running_loop().time
    body = bytearray()
    lag = _Lag(MIN_UPLOAD_RATE)
    fast_lag = _Lag(FAST_UPLOAD_RATE)
    duration = 0.0
    waited = 0.0
    has_given_way = False

    def give_way() -> None:
        nonlocal has_given_way
        has_given_way = True
        body.clear()

    try:
        while len(body) <= max_bytes and not upload.at_eof():
            # Most bodies have already arrived in full, and can be read without the cost of a timer.
            if upload.is_eof():
                chunk = await upload.readany()
            else:
                if lag.seconds >= UPLOAD_TIMEOUT:
                    raise TimeoutError
                if fast_lag.seconds >= SLOW_LAG or duration >= SLOW_DURATION:
                    reservation.offer(give_way)
                start = clock()
                chunk = await wait_at_most(CHECK_INTERVAL, upload.readany()) or b""
                elapsed = clock() - start
                duration += elapsed
                for each in (lag, fast_lag):
                    each.add(elapsed, len(chunk))
            # Time spent waiting for memory does not count against the client's upload rate.
            if not has_given_way and not reservation.try_grow(len(chunk)):
                start = clock()
                await reservation.grow(len(chunk), within=WAIT_TIMEOUT - waited)
                waited += clock() - start
            if has_given_way:
                raise TimeoutError
            body += chunk
        return bytes(body)
    finally:
        reservation.withdraw_offer()
        # An exception's traceback would keep this buffer in memory until the next garbage collection.
        body.clear()
