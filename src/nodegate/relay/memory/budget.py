"""One memory budget for all that the relay holds for its clients."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from nodegate.base.pace import wait_at_most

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
requests cannot do without. Slow uploads do not count, because they are ended when a request needs their memory."""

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
        self._offers: dict[str, dict[Reservation, Callable[[], None]]] = {}
        """The memory reservations of slow uploads, which other requests may take over, by client. Each reservation maps
        to a callback that aborts its upload."""
        self._offered_bytes = 0

    def reserve(self, client: str) -> Reservation:
        return Reservation(self, client)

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
        change = size - reservation.size
        while change > 0 and not self._has_room(reservation.client, change):
            if not self._end_slow_upload(reservation, change):
                return False
        self._change(reservation, change)
        if change < 0:
            self._grant_waiters()
        return True

    def _has_room(self, client: str, size: int) -> bool:
        return self._allows(self._held.get(client, 0) + size, self.used + size)

    def _change(self, reservation: Reservation, change: int) -> None:
        client = reservation.client
        held = self._held.get(client, 0) + change
        reservation.size += change
        self.used += change
        if self._is_offered(reservation):
            self._offered_bytes += change
        if held:
            self._held[client] = held
        else:
            self._held.pop(client, None)

    def _grant_waiters(self) -> None:
        for waiter in self._waiters:
            if not waiter.granted.is_set() and waiter.reservation.try_grow(waiter.size):
                waiter.granted.set()

    def _end_slow_upload(self, needy: Reservation, size: int) -> bool:
        """Abort one slow upload to free memory, so that the reservation `needy` can grow by `size` bytes. The victim is
        normally the largest upload of the client that holds the most memory. Return False if no upload may be aborted,
        or if aborting all of them would not free enough."""
        if not self._offers or not self._allows(needy.size + size, self.used - self._offered_bytes + size):
            return False
        client = max(self._offers, key=lambda each: self._held.get(each, 0))
        if self._held.get(client, 0) <= self._held.get(needy.client, 0) + size:
            # No client with a slow upload holds more memory than the requesting client would. So abort one of the
            # requesting client's own slow uploads, unless this request is a slow upload too.
            client = needy.client
            if client not in self._offers or self._is_offered(needy):
                return False
        victim, end = max(self._offers[client].items(), key=lambda offer: offer[0].size)
        victim.withdraw_offer()
        self._change(victim, -victim.size)
        end()
        return True

    def _is_offered(self, reservation: Reservation) -> bool:
        return reservation in self._offers.get(reservation.client, ())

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
            await wait_at_most(within, waiter.granted.wait())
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
        is_mostly_free = budget.used - budget._offered_bytes + size <= budget.total * SPARE_FILL
        return holds_little and is_mostly_free and self.try_grow(size)

    def offer(self, end: Callable[[], None]) -> None:
        """Mark this reservation as a slow upload's, so that other requests may take its memory. If a request does, the
        reservation is emptied, and `end` is called to abort the upload and free its buffer."""
        budget = self.budget
        if not budget._is_offered(self):
            budget._offers.setdefault(self.client, {})[self] = end
            budget._offered_bytes += self.size
            budget._grant_waiters()

    def withdraw_offer(self) -> None:
        budget = self.budget
        if budget._is_offered(self):
            budget._offered_bytes -= self.size
            del budget._offers[self.client][self]
            if not budget._offers[self.client]:
                del budget._offers[self.client]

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


class Charge:
    """A memory reservation that holds the same number of bytes in several budgets at once."""

    __slots__ = ("_reservations", "size")

    def __init__(self, *reservations: Reservation) -> None:
        self._reservations = reservations
        self.size = 0

    def try_resize(self, size: int) -> bool:
        """Hold `size` bytes from now on, if every budget has them. Shrinking always succeeds."""
        if all(each.try_resize(size) for each in self._reservations):
            self.size = size
            return True
        for each in self._reservations:
            each.try_resize(self.size)
        return False

    def close(self) -> None:
        """Release the memory, and detach from the budgets, so that later resizes reserve nothing."""
        self.try_resize(0)
        self._reservations = ()
