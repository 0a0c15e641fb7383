"""Outbox: a delivery queue for one receiver, with exponential backoff. Used for alerts and for mails to node owners."""

from __future__ import annotations

import asyncio
import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Generic, Protocol, TypeVar

from nodegate.base.doubling import doubled
from nodegate.base.pace import wait_at_most
from nodegate.errors import NodegateError, Refused, Unavailable
from nodegate.model import Instant
from nodegate.ports import Clock

MIN_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 300.0
"""The upper bound of the delay between attempts, in seconds. The delay doubles from `MIN_RETRY_DELAY`, so that a short
outage delays little, and a receiver that is down for days costs little."""
POLL_INTERVAL = 5.0
"""Seconds after which an idle outbox is polled even without a wake-up."""


class TryLater(Unavailable):
    """The receiver did not accept the message now; wait at least `retry_after` seconds before the next attempt.

    `partly_delivered`: some recipients have it, so the receiver works, and only the others are retried."""

    def __init__(self, text: str, *, retry_after: float = 0.0, partly_delivered: bool = False) -> None:
        super().__init__(text)
        self.retry_after = retry_after
        self.partly_delivered = partly_delivered


class Message(Protocol):
    """A queued message; `tries` attempts have failed so far."""

    @property
    def tries(self) -> int: ...


M = TypeVar("M", bound=Message)


class Outbox(ABC, Generic[M]):
    """The base class for a queue of messages to one receiver, with retries. A subclass stores and sends the messages.

    `failing_since` and `error` are set while the receiver accepts nothing. `delivered` and `dropped` are the numbers of
    messages since startup. `last_at` is the time of the last delivery.
    """

    log = logging.getLogger("nodegate.alerts")
    failure_note = "its alerts wait and are tried again"
    """Log text for a failing receiver."""
    failure_threshold = 1
    """Consecutive failed messages after which the whole queue backs off."""

    def __init__(self, name: str, clock: Clock) -> None:
        """`name` identifies the receiver in log messages."""
        self._name = name
        self._clock = clock
        self._wake = asyncio.Event()
        self._failures = 0
        self._backing_off = False
        self.failing_since: Instant | None = None
        self.error = ""
        self.delivered = self.dropped = 0
        self.last_at: Instant | None = None

    @abstractmethod
    async def due(self) -> Sequence[M]:
        """The messages to send now, in order. May be a partial batch: the next call returns the rest."""

    @abstractmethod
    async def send(self, message: M) -> None:
        """Deliver one message. Raises NodegateError if it was not accepted; it is then retried, except after
        Refused."""

    @abstractmethod
    async def sent(self, message: M) -> None:
        """Record a successful delivery."""

    @abstractmethod
    async def refused(self, message: M, why: str) -> None:
        """Record that the receiver has rejected `message` permanently. The implementation should call `works` or
        `fails`, depending on whether the rejection means that the receiver is broken."""

    @abstractmethod
    async def postpone(self, message: M, why: str, until: Instant) -> None:
        """Record a failed attempt; the next is due at `until`."""

    def wake(self) -> None:
        self._wake.set()

    async def run(self) -> None:
        while True:
            self._wake.clear()
            delay = await self.deliver()
            if self._backing_off:  # new messages do not shorten the backoff
                await asyncio.sleep(delay)
                continue
            await wait_at_most(delay, self._wake.wait())

    async def deliver(self) -> float:
        """Send due messages until the receiver appears to be down; return the seconds until the next round."""
        self._backing_off = False
        consecutive = 0
        while messages := await self.due():
            for message in messages:
                delay = await self._attempt(message)
                if delay is None:
                    consecutive = 0
                else:
                    consecutive += 1
                if delay is not None and consecutive >= self.failure_threshold:
                    self._backing_off = True
                    return delay
        return POLL_INTERVAL

    async def _attempt(self, message: M) -> float | None:
        """Try to send one message. If the receiver seems to accept nothing at present, returns the seconds to wait
        before the next attempt. Otherwise returns None."""
        retry_after = 0.0
        partly = False
        try:
            await self.send(message)
        except Refused as error:
            self.log.error("%s refuses a message, which is dropped: %s", self._name, error)
            self.dropped += 1
            await self.refused(message, str(error))
            return None
        except NodegateError as error:
            why = str(error)
            if isinstance(error, TryLater):
                retry_after = error.retry_after
                partly = error.partly_delivered
        except Exception:  # a bug with one message must not stop the others
            self.log.exception("%s failed because of an internal error", self._name)
            why = "an internal error; the log has the details"
        else:
            self.delivered += 1
            self.last_at = self._clock.now()
            self.works()
            await self.sent(message)
            return None
        if partly:
            self._failures = 0
        else:
            self._failures += 1
        self.fails(why)
        await self.postpone(message, why[:1000], Instant(self._clock.now() + _backoff(message.tries + 1)))
        if partly:
            return None
        return max(_backoff(self._failures), retry_after)

    def works(self) -> None:
        self._failures = 0
        if self.failing_since is not None:
            self.log.info("%s works again", self._name)
        self.failing_since = None
        self.error = ""

    def fails(self, why: str, since: Instant | None = None) -> None:
        """Mark the receiver as failing, and log that once. Pass `since` to restore a failure from before a restart,
        which is not logged again."""
        if self.failing_since is None and since is None:
            self.log.error("%s fails; %s: %s", self._name, self.failure_note, why)
        self.failing_since = self.failing_since or since or self._clock.now()
        self.error = why


def _backoff(failures: int) -> float:
    """The backoff in seconds after `failures` failed attempts, with jitter."""
    return doubled(MIN_RETRY_DELAY, failures - 1, limit=MAX_RETRY_DELAY) * random.uniform(0.75, 1.0)
