"""One memory budget for all that the relay holds for its clients."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

TOTAL_BYTES = 160 * 2**20

MEMORY_SHARE = 1 / 4
"""The largest fraction of the machine's memory that the budget may take. It only matters on small machines."""

TIERS = ((1 / 2048, 1.0), (1 / 320, 0.85), (1 / 20, 0.75), (2 / 5, 0.6))
"""Limits that keep clients who hold much memory from starving the others. Each pair has two fractions of the memory
budget: a client that holds at most the first may reserve more until all clients together hold the second.

With the default budget, a client with up to 80 KiB may fill it completely, one with 512 KiB to 85%, one with 8 MiB to
75%, and one with 64 MiB to 60%. No client may hold more."""

SPARE_SHARE, SPARE_FILL = 1 / 20, 0.25
"""Two limits for optional buffers, as fractions of the memory budget. Such a buffer is granted only if its client stays
within `SPARE_SHARE`, and all clients together within `SPARE_FILL`. This keeps most memory free for buffers that
requests cannot do without."""

SCARCE_FILL = 0.5
"""The fraction of the memory budget above which memory counts as scarce, including the bytes that requests are waiting
for. Slow uploads then time out sooner. The fraction is low, so that they free their memory before the relay has to
refuse requests."""

WAIT_TIMEOUT = 10.0
"""Seconds that a request waits for memory from the budget before it fails."""

MAX_WAITERS, MAX_WAITERS_PER_CLIENT = 96, 32
"""The most requests that may wait for memory, in total and per client. They are limited because each waiting request
has socket buffers, which the memory budget does not count."""


def total_for(memory: int) -> int:
    """Return the size in bytes of the relay's memory budget, on a machine or in a container with `memory` bytes."""
    return min(TOTAL_BYTES, int(memory * MEMORY_SHARE))


class OverBudget(Exception):
    """The memory budget, or the client's share of it, is exhausted."""


@dataclass(eq=False, frozen=True, slots=True)
class _Waiter:
    reservation: Reservation
    size: int
    granted: asyncio.Event


class MemoryBudget:
    """Accounts for the bytes that the relay holds for its clients, and limits them in total and per client."""

    def __init__(self, total: int = TOTAL_BYTES) -> None:
        self.total = total
        self.used = 0
        self._held: dict[str, int] = {}
        """The bytes that each client has reserved."""
        self._waiters: list[_Waiter] = []

    def reserve(self, client: str) -> Reservation:
        return Reservation(self, client)

    def is_scarce_for(self, client: str) -> bool:
        """Whether other requests may soon need the memory that `client` holds."""
        waiting = [each for each in self._waiters if not each.granted.is_set()]
        if any(each.reservation.client == client for each in waiting):
            return True
        wanted = self.used + sum(each.size for each in waiting)
        return wanted > self.total * SCARCE_FILL

    def _allows(self, held: int, used: int) -> bool:
        """Whether one client may hold `held` bytes while all together hold `used`."""
        for share, fill in TIERS:
            if held <= self.total * share:
                # The more memory a client holds, the emptier the budget must be for it to get more. The limits are
                # sorted by the client's share, so the first one that covers this client is the most generous that
                # applies.
                return used <= self.total * fill
        return False

    def _resize(self, reservation: Reservation, size: int) -> bool:
        client = reservation.client
        change = size - reservation.size
        held = self._held.get(client, 0) + change
        if change > 0 and not self._allows(held, self.used + change):
            return False
        reservation.size = size
        self.used += change
        if held:
            self._held[client] = held
        else:
            self._held.pop(client, None)
        if change < 0:
            for waiter in self._waiters:
                if not waiter.granted.is_set() and waiter.reservation.try_grow(waiter.size):
                    waiter.granted.set()
        return True

    async def _wait(self, reservation: Reservation, size: int, within: float) -> None:
        waiting = [each.reservation for each in self._waiters if not each.granted.is_set()]
        queued = sum(each.client == reservation.client for each in waiting)
        # Waiting requests release no memory. If what they hold already leaves too little for this request, waiting
        # would deadlock, so the request fails at once.
        blocked = {reservation, *waiting}
        held = sum(each.size for each in blocked if each.client == reservation.client)
        hopeless = not self._allows(held + size, sum(each.size for each in blocked) + size)
        if hopeless or len(waiting) >= MAX_WAITERS or queued >= MAX_WAITERS_PER_CLIENT:
            raise OverBudget
        waiter = _Waiter(reservation, size, asyncio.Event())
        self._waiters.append(waiter)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(within):
                    await waiter.granted.wait()
        except asyncio.CancelledError:
            # The request may have been granted its memory just as it was cancelled. That memory is released here,
            # because the request's own cleanup may already have run.
            if waiter.granted.is_set():
                reservation.release(size)
            raise
        finally:
            self._waiters.remove(waiter)
        if not waiter.granted.is_set():
            raise OverBudget


@dataclass(eq=False, slots=True)
class Reservation:
    """A resizable amount of the memory budget, held for one client. Use it as a context manager, or call `release`."""

    budget: MemoryBudget
    client: str
    size: int = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.budget._resize(self, 0)

    def try_resize(self, size: int) -> bool:
        """Hold `size` bytes from now on, if they are available. Shrinking always succeeds."""
        return self.budget._resize(self, size)

    def try_grow(self, size: int) -> bool:
        """Hold `size` more bytes, if they are available now."""
        return self.budget._resize(self, self.size + size)

    def try_spare(self, size: int) -> bool:
        """Reserve `size` more bytes for an optional buffer, if the client holds little and the budget is mostly
        free."""
        budget = self.budget
        holds_little = budget._held.get(self.client, 0) + size <= budget.total * SPARE_SHARE
        return holds_little and budget.used + size <= budget.total * SPARE_FILL and self.try_grow(size)

    async def grow(self, size: int, within: float | None = None) -> None:
        """Reserve `size` more bytes, waiting until they are available.

        Raises OverBudget after `within` seconds (by default `WAIT_TIMEOUT`). It is raised immediately if too many
        requests are waiting, or if the bytes would not fit even after all running requests had released their
        memory."""
        if not self.try_grow(size):
            await self.budget._wait(self, size, WAIT_TIMEOUT if within is None else within)

    def release(self, size: int | None = None) -> None:
        """Return `size` bytes to the budget, or all of them."""
        self.budget._resize(self, 0 if size is None else max(0, self.size - size))
