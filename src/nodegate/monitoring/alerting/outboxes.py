"""Per-channel alert queues. They live in memory and are persisted when possible, so a full disk delays no alert."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace

from nodegate.errors import Unavailable
from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.store import Delivery, EventStore
from nodegate.monitoring.outbox import MAX_RETRY_DELAY, Outbox, TryLater
from nodegate.ports import Clock
from nodegate.ports.channels import Channel

DELIVERY_TIMEOUT = 900.0
"""Seconds after which an attempt fails, even if a plug-in's channel ignores its `timeout`."""


class ChannelOutbox(Outbox[Delivery]):
    """The queue of notifications for one alert channel. It holds at most `queue` notifications, each for at most `keep`
    seconds. `deliveries` has them by id."""

    def __init__(
        self, name: str, channel: Channel, store: EventStore, clock: Clock, *, keep: Seconds, queue: int
    ) -> None:
        super().__init__(f"channel {name}", clock)
        self._channel = channel
        self._store = store
        self._keep = keep
        self._queue = queue
        self.deliveries: dict[int, Delivery] = {}
        # The ids of deliveries that have reached only some of their recipients.
        self._partly: set[int] = set()

    @property
    def waiting(self) -> int:
        return len(self.deliveries)

    def resume(self, stored: Sequence[Delivery]) -> None:
        """Restore a previous run's queue. A failing channel still counts as failing after a restart."""
        self.deliveries = {delivery.id: delivery for delivery in stored} | self.deliveries
        failed = [delivery for delivery in stored if delivery.error]
        if failed:
            self.fails(failed[0].error, min(delivery.made_at for delivery in failed))

    async def due(self) -> Sequence[Delivery]:
        """Drop expired and excess deliveries; return the due ones, most overdue first."""
        now = self._clock.now()
        kept = [one for one in self.deliveries.values() if one.made_at >= now - self._keep][-self._queue :]
        if dropped := self.deliveries.keys() - {delivery.id for delivery in kept}:
            self.log.error("%s: %s alerts waited too long and are dropped", self._name, len(dropped))
            self.dropped += len(dropped)
            await self._change(dict.fromkeys(dropped))
        due = _due(kept, self._partly)
        # A delivery is also due if its time is further ahead than any backoff allows. Such a time was set while the
        # clock was wrong.
        found = [one for one in kept if not now < due[one.id] <= now + 2 * MAX_RETRY_DELAY]
        return sorted(found, key=lambda delivery: (due[delivery.id], delivery.id))

    async def send(self, message: Delivery) -> None:
        try:
            async with asyncio.timeout(DELIVERY_TIMEOUT):
                await self._channel.deliver(json.loads(message.payload), str(message.id))
        except TimeoutError as error:
            raise Unavailable("the delivery timed out") from error
        except TryLater as error:
            if error.partly_delivered:
                self._partly.add(message.id)
            raise

    async def sent(self, message: Delivery) -> None:
        self._partly.discard(message.id)
        await self._change({message.id: None})

    async def refused(self, message: Delivery, why: str) -> None:
        """Drop an alert that the receiver has rejected permanently. The channel counts as failing until its next
        delivery, so that the operator learns of the loss."""
        self.fails(f"an alert was dropped: {why}")
        await self.sent(message)

    async def postpone(self, message: Delivery, why: str, until: Instant) -> None:
        await self._change({message.id: replace(message, tries=message.tries + 1, next_at=until, error=why)})

    async def _change(self, changes: Mapping[int, Delivery | None]) -> None:
        for delivery_id, delivery in changes.items():
            if delivery is None:
                self.deliveries.pop(delivery_id, None)
            else:
                self.deliveries[delivery_id] = delivery
        with suppress(Unavailable):  # the store retries with its next write
            await self._store.save({}, changes)


class Outboxes:
    def __init__(
        self, store: EventStore, channels: Mapping[str, Channel], clock: Clock, *, keep: Seconds, queue: int
    ) -> None:
        self._store = store
        self._clock = clock
        self.by_channel = {
            name: ChannelOutbox(name, channel, store, clock, keep=keep, queue=queue)
            for name, channel in channels.items()
        }
        self._others: dict[str, tuple[Instant, str]] = {}
        self._last_id = 0

    def put(self, payloads: Iterable[tuple[str, str]]) -> dict[int, Delivery]:
        """Queue (channel, payload) pairs, and return the new deliveries by id. The caller must store them, and then
        call `wake` to have them sent.

        Ids are based on the time in milliseconds. So they cannot collide with ids from before a restart, even if the
        stored queue could not be loaded.
        """
        now = self._clock.now()
        found = {}
        for channel, payload in payloads:
            self._last_id = max(self._last_id + 1, int(now * 1000))
            delivery = Delivery(id=self._last_id, channel=channel, made_at=now, payload=payload, next_at=now)
            self.by_channel[channel].deliveries[delivery.id] = delivery
            found[delivery.id] = delivery
        return found

    def wake(self) -> None:
        for outbox in self.by_channel.values():
            outbox.wake()

    def report(self, name: str, error: str) -> None:
        """Record why another sender, such as the registration page's mails, fails; an empty `error` means it works."""
        if error:
            since, _ = self._others.get(name, (self._clock.now(), ""))
            self._others[name] = (since, error)
        else:
            self._others.pop(name, None)

    def is_delivered(self, channel: str, at: Instant) -> bool:
        """Return True if the channel has delivered everything queued up to `at`."""
        outbox = self.by_channel.get(channel)
        return outbox is None or all(at < delivery.made_at for delivery in outbox.deliveries.values())

    def failing(self) -> dict[str, tuple[Instant, str]]:
        """Channels and other senders that fail: since when, and why."""
        return self._others | {
            name: (outbox.failing_since, outbox.error)
            for name, outbox in self.by_channel.items()
            if outbox.failing_since is not None
        }

    async def resume(self) -> None:
        """Restore a previous run's queues. Raises Unavailable if they are unreadable."""
        stored = {name: await self._store.deliveries(name) for name in self.by_channel}
        for name, deliveries in stored.items():
            self.by_channel[name].resume(deliveries)
            self._last_id = max([self._last_id, *(delivery.id for delivery in deliveries)])

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for outbox in self.by_channel.values():
                group.create_task(outbox.run())
            if not self.by_channel:
                await asyncio.Event().wait()


def _due(deliveries: Iterable[Delivery], partly: Set[int]) -> dict[int, Instant]:
    """The time at which each delivery is due, by id.

    A delivery is never due before an older one about the same alert, or a receiver could get "firing" after "resolved".
    The deliveries in `partly` hold back no others: they have reached some recipients, who should not have to wait for
    the rest.
    """
    due: dict[int, Instant] = {}
    before: dict[tuple[str, str], Instant] = {}
    for delivery in deliveries:
        document = json.loads(delivery.payload)
        about = [(document["rule"], row["subject"]) for row in document.get("alerts", ())]
        due[delivery.id] = max([delivery.next_at, *(before[key] for key in about if key in before)])
        if delivery.id not in partly:
            before.update(dict.fromkeys(about, due[delivery.id]))
    return due
