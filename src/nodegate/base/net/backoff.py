"""Retries of requests that a server has rate-limited, and the `Retry-After` header."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Hashable, Sequence
from email.utils import parsedate_to_datetime
from typing import TypeVar

from nodegate.errors import Unavailable

T = TypeVar("T")

MAX_RETRY_AFTER = 86_400.0
"""Cap on `Retry-After`, in seconds; more is assumed to be a mistake."""
MAX_PAUSE = 60.0
"""The longest pause, in seconds, that a `Backoff` takes for one `Retry-After`. The Kubernetes API server asks for up to
32."""
MAX_WAIT = 10.0
"""The longest time, in seconds, that one request may be delayed by a server's `Retry-After` before it fails."""
MAX_JITTER = 0.25
"""The maximum random time, in seconds, that is added to a pause, so that requests that were rejected together are not
retried together."""


class Throttled(Unavailable):
    """The server rate-limited the request and did not process it. `retry_after` is the pause that the server asked for,
    in seconds; 0 if it asked for none."""

    def __init__(self, text: str, *, retry_after: float = 0.0) -> None:
        super().__init__(text)
        self.retry_after = retry_after


def retry_after(header: str, now: float) -> float:
    """Parse `Retry-After` (RFC 9110, 10.2.3: seconds or a date) into seconds, at most a day; 0 if it is invalid."""
    try:
        delay = float(header)
    except ValueError:
        try:
            delay = parsedate_to_datetime(header).timestamp() - now
        except ValueError:
            return 0.0
    if not math.isfinite(delay):
        return 0.0
    return min(max(delay, 0.0), MAX_RETRY_AFTER)


class Backoff:
    """Retries requests that a server has rate-limited. `delays` has the minimum pause before each retry, in seconds.

    A `Retry-After` pause is remembered for the requested resource. It delays all later requests for that resource,
    including a caller's own retries, but no requests for other resources."""

    def __init__(self, delays: Sequence[float]) -> None:
        self._delays = delays
        self._paused: dict[Hashable, tuple[float, Throttled]] = {}

    async def run(self, resource: Hashable, send: Callable[[], Awaitable[T]]) -> T:
        """Call `send`, and retry it while it raises Throttled. Raises Throttled after the last retry, or if the wait
        would exceed `MAX_WAIT`. Other errors are raised at once."""
        deadline = asyncio.get_running_loop().time() + MAX_WAIT
        for delay in self._delays:
            await self._wait(resource, deadline)
            try:
                return await self._attempt(resource, send)
            except Throttled:
                await asyncio.sleep(delay)
        await self._wait(resource, deadline)
        return await self._attempt(resource, send)

    async def _wait(self, resource: Hashable, deadline: float) -> None:
        if resource not in self._paused:
            return
        until, error = self._paused[resource]
        if until > deadline:
            raise type(error)(str(error), retry_after=error.retry_after)
        await asyncio.sleep(until - asyncio.get_running_loop().time())

    async def _attempt(self, resource: Hashable, send: Callable[[], Awaitable[T]]) -> T:
        try:
            return await send()
        except Throttled as error:
            now = asyncio.get_running_loop().time()
            self._paused = {other: pause for other, pause in self._paused.items() if pause[0] > now}
            if error.retry_after:
                pause = min(error.retry_after, MAX_PAUSE) + random.uniform(0, MAX_JITTER)
                self._paused[resource] = now + pause, error
            raise
