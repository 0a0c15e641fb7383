"""Request coalescing for the persistent cache: a call waits for an identical one that is in flight, and is then a hit."""

from __future__ import annotations

import asyncio
import time
from typing import Self

from nodegate.base.pace import wait_at_most
from nodegate.haproxy.contract.headers import UNITS
from nodegate.relay.cache.admission import Admission, is_likely_stored
from nodegate.relay.cache.store import PoolCache
from nodegate.relay.http.server import Request

LIGHT_CLIENT_UNITS = 200
"""The tolerance, in compute units, in deciding whether to wait for another client's identical call.

Client A waits for client B's call only if B's recent usage is at most twice A's plus this number. Fair queuing would
delay a heavier client's call, so A is then faster on its own."""

THIRD_PARTY_WAIT = 0.5
"""Seconds that a call waits for an identical one in a pool with third parties, whose nodes may withhold a response."""

_Name = tuple[str, str]
"""Identifies a cacheable call: (pool name, cache key)."""


class Flight:
    """A cacheable call in flight, for which identical calls may wait. As a context manager, it wakes them at its
    end."""

    __slots__ = ("_leaders", "_name", "_released", "request", "started")

    def __init__(self, leaders: dict[_Name, Flight], name: _Name, request: Request) -> None:
        self.request = request
        self.started = time.monotonic()
        self._released: asyncio.Event | None = None
        """The event that wakes the waiting calls. It is only created once a call waits."""
        self._leaders = leaders
        self._name = name

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Wake the calls that wait for this one."""
        if self._leaders.get(self._name) is self:
            del self._leaders[self._name]
        if self._released is not None:
            self._released.set()

    async def wait(self) -> None:
        """Wait until this call's result has been offered to the cache, or the call has failed."""
        if self._released is None:
            self._released = asyncio.Event()
        await self._released.wait()


class Coalescer:
    """Tracks the cacheable calls in flight, so that identical calls can wait for the first one."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self._leaders: dict[_Name, Flight] = {}

    async def join(self, request: Request, cache: PoolCache, method: str, key: str) -> Flight:
        """Wait for an identical call in flight, so that its result can be read from the cache. If there is none,
        register this call as the one for which later calls wait.

        It does not wait for a client with much higher recent usage, whose calls HAProxy's fair queuing delays. Once the
        caller has offered its result to the cache, it must release the returned object, which wakes the waiting
        calls."""
        name = cache.name, key
        flight = Flight(self._leaders, name, request)
        leader = self._leaders.get(name)
        node_seconds = 0.0
        if leader and _is_worth_waiting_for(leader, request) and is_likely_stored(cache, method):
            await wait_at_most(THIRD_PARTY_WAIT if cache.state.has_third_parties else None, leader.wait())
            node_seconds = time.monotonic() - leader.started
        else:
            self._leaders[name] = flight
        if self._admission.is_pending(name):
            try:
                await self._admission.wait_for(cache, [key], node_seconds)
            except asyncio.CancelledError:
                flight.release()
                raise
        return flight


def _is_worth_waiting_for(leader: Flight, request: Request) -> bool:
    return _units_of(leader.request) <= 2 * _units_of(request) + LIGHT_CLIENT_UNITS


def _units_of(request: Request) -> int:
    """The compute units that the request's client has used recently."""
    units = request.headers.get(UNITS, "")
    return int(units) if units.isdecimal() else 0
