from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from nodegate.errors import Refused, Unavailable
from nodegate.model import Seconds
from nodegate.monitoring.alerting.events import StateChange
from nodegate.monitoring.alerting.outboxes import Outboxes
from nodegate.monitoring.alerting.store import EventStore
from nodegate.monitoring.outbox import MAX_RETRY_DELAY, POLL_INTERVAL, TryLater
from nodegate.ports.channels import Channel, Document
from nodegate.settings.alerts import ChannelSettings
from support.daemon.daemon_double import SetClock


class Receiver(Channel):
    """Takes documents, or raises what a test says."""

    def __init__(self) -> None:
        super().__init__(ChannelSettings(kind="command", command=("true",)))
        self.error: Exception | None = None
        self.poison: int | None = None
        self.taken: list[int] = []
        self.tries = 0

    async def deliver(self, document: Document, number: str) -> None:
        self.tries += 1
        if self.error is not None:
            raise self.error
        if document["n"] == self.poison:
            raise Unavailable("not this one")
        self.taken.append(document["n"])


class Rig:
    def __init__(self, path: Path, queue: int = 100) -> None:
        self.clock = SetClock()
        self.store = EventStore(path, keep_events=1000, keep=Seconds(1e6))
        self.receiver = Receiver()
        self.outboxes = Outboxes(
            self.store, {"ops": self.receiver}, self.clock, keep=Seconds(1000.0), queue=queue
        )
        self.outbox = self.outboxes.by_channel["ops"]

    async def put(self, *numbers: int) -> None:
        deliveries = self.outboxes.put(("ops", json.dumps({"n": number})) for number in numbers)
        await self.store.save({}, deliveries)

    async def rounds(self, count: int, step: float = MAX_RETRY_DELAY) -> None:
        for _ in range(count):
            await self.outbox.deliver()
            self.clock.forward(step)


@pytest.fixture
async def rig(tmp_path: Path) -> AsyncIterator[Rig]:
    rig = Rig(tmp_path / "events.db")
    yield rig
    await rig.store.close()


async def test_queued_notifications_are_delivered_in_order_and_once(rig: Rig) -> None:
    await rig.put(1, 2, 3)
    assert await rig.outbox.deliver() == POLL_INTERVAL
    await rig.rounds(2)
    assert rig.receiver.taken == [1, 2, 3]
    assert (rig.outbox.waiting, rig.outbox.delivered) == (0, 3)


async def test_earlier_notifications_count_as_delivered_while_a_newer_one_is_queued(rig: Rig) -> None:
    first = rig.clock.now()
    await rig.put(1)
    rig.clock.forward(1)
    await rig.rounds(1)
    second = rig.clock.now()
    await rig.put(2)
    rig.receiver.error = Unavailable("away")
    await rig.rounds(1)
    assert [rig.outboxes.is_delivered("ops", at) for at in (first, second)] == [True, False]
    rig.receiver.error = None
    await rig.rounds(1)
    assert rig.outboxes.is_delivered("ops", second)


@pytest.mark.parametrize("error", [Unavailable("away"), RuntimeError("a bug")])
async def test_a_failing_receiver_is_retried_with_backoff_and_gets_everything_when_it_recovers(
    rig: Rig, error: Exception
) -> None:
    await rig.put(1, 2)
    rig.receiver.error = error
    delays = []
    for _ in range(12):
        delays.append(await rig.outbox.deliver())
        rig.clock.forward(1)
    assert rig.receiver.tries < 12
    assert max(delays) <= MAX_RETRY_DELAY
    [(since, why)] = rig.outboxes.failing().values()
    assert since == pytest.approx(rig.clock.time - 12)
    assert why
    rig.receiver.error = None
    await rig.rounds(2)
    assert sorted(rig.receiver.taken) == [1, 2]
    assert rig.outboxes.failing() == {}


async def test_a_channel_that_failed_still_does_after_a_restart(rig: Rig) -> None:
    await rig.put(1)
    rig.receiver.error = Unavailable("away")
    await rig.rounds(1, step=1)
    again = Outboxes(rig.store, {"ops": rig.receiver}, rig.clock, keep=Seconds(1000.0), queue=100)
    await again.resume()
    assert again.failing() == rig.outboxes.failing() == {"ops": (rig.clock.time - 1, "away")}
    rig.receiver.error = None
    rig.clock.forward(MAX_RETRY_DELAY)
    await again.by_channel["ops"].deliver()
    assert (rig.receiver.taken, again.failing()) == ([1], {})


async def test_one_alert_that_is_never_taken_holds_up_no_other(rig: Rig) -> None:
    rig.receiver.poison = 1
    await rig.put(1, 2, 3)
    await rig.rounds(3)
    assert rig.receiver.taken == [2, 3]
    await rig.rounds(4)
    assert rig.outbox.dropped == 1  # older than the thousand seconds that it may wait
    assert await rig.store.deliveries("ops") == ()


@pytest.mark.parametrize("error", [Unavailable("away"), TryLater("not all", partly_delivered=True)])
async def test_the_end_of_an_alert_does_not_overtake_its_beginning(rig: Rig, error: Exception) -> None:
    def about(number: int, subject: str) -> tuple[str, str]:
        return "ops", json.dumps({"n": number, "rule": "node-down", "alerts": [{"subject": subject}]})

    async def put(*deliveries: tuple[str, str]) -> None:
        await rig.store.save({}, rig.outboxes.put(deliveries))

    rig.receiver.error = error
    await put(about(1, "node/a"))
    await rig.rounds(5, step=30.0)
    await rig.rounds(1, step=1.0)  # the next try is half a minute away
    rig.receiver.error = None
    await put(about(2, "node/a"), about(3, "node/b"))
    await rig.rounds(5, step=10.0)
    # A receiver that has the first one need not wait for the others.
    assert rig.receiver.taken == ([2, 3, 1] if isinstance(error, TryLater) else [3, 1, 2])


async def test_a_receivers_retry_after_is_respected(rig: Rig) -> None:
    await rig.put(1, 2)
    rig.receiver.error = TryLater("slow down", retry_after=3600.0)
    assert await rig.outbox.deliver() == 3600.0
    assert rig.receiver.tries == 1
    rig.receiver.error = None
    rig.clock.forward(900)
    await rig.outbox.deliver()
    assert sorted(rig.receiver.taken) == [1, 2]


async def test_one_recipient_that_is_refused_delays_no_alert_for_the_others(rig: Rig) -> None:
    rig.receiver.error = TryLater("relay access denied", partly_delivered=True)
    for number in range(1, 9):
        await rig.put(number)
        assert await rig.outbox.deliver() == POLL_INTERVAL
        assert rig.receiver.tries >= number
        rig.clock.forward(1)
    [(_, why)] = rig.outboxes.failing().values()
    assert why == "relay access denied"
    assert len(await rig.store.deliveries("ops")) == 8


async def test_another_sender_is_listed_as_failing_until_it_recovers(rig: Rig) -> None:
    rig.outboxes.report("mails", "no route")
    rig.clock.forward(5)
    rig.outboxes.report("mails", "no login")
    assert rig.outboxes.failing() == {"mails": (rig.clock.time - 5, "no login")}
    rig.outboxes.report("mails", "")
    assert rig.outboxes.failing() == {}


async def test_a_final_no_drops_that_one_alone(rig: Rig) -> None:
    rig.receiver.error = Refused("550 no such mailbox")
    await rig.put(1)
    await rig.outbox.deliver()
    assert rig.outboxes.failing()["ops"][1] == "an alert was dropped: 550 no such mailbox"
    rig.receiver.error = None
    await rig.put(2)
    await rig.outbox.deliver()
    assert rig.receiver.taken == [2]
    assert (rig.outbox.dropped, rig.outboxes.failing()) == (1, {})


async def test_only_so_many_wait_and_the_oldest_go_first(tmp_path: Path) -> None:
    rig = Rig(tmp_path / "events.db", queue=2)
    rig.receiver.error = Unavailable("away")
    await rig.put(1, 2, 3, 4)
    await rig.outbox.deliver()
    assert rig.outbox.dropped == 2
    rig.receiver.error = None
    await rig.rounds(2)
    assert sorted(rig.receiver.taken) == [3, 4]
    await rig.store.close()


async def test_a_full_disk_holds_up_no_alert_and_sends_none_twice(rig: Rig) -> None:
    await rig.put(1)
    await rig.store.transact(lambda db: db.execute("PRAGMA max_page_count = 1"))
    with suppress(Unavailable):
        for number in range(10_000):  # the space left in the file's pages
            await rig.store.append([], [StateChange("topic", str(number), "x" * 200, None)])
    deliveries = rig.outboxes.put(("ops", json.dumps({"n": n, "text": "x" * 9000})) for n in (2, 3))
    with pytest.raises(Unavailable, match="full"):
        await rig.store.save({}, deliveries)
    rig.receiver.poison = 3
    await rig.rounds(2)
    assert rig.receiver.taken == [1, 2]
    await rig.store.transact(lambda db: db.execute("PRAGMA max_page_count = 10000"))
    await rig.store.save({}, {})
    [waiting] = await rig.store.deliveries("ops")
    assert (json.loads(waiting.payload)["n"], waiting.tries) == (3, 2)


async def test_a_clock_that_was_ahead_before_a_restart_holds_no_alert_back(rig: Rig) -> None:
    rig.clock.forward(1e9)
    await rig.put(1)
    rig.receiver.error = Unavailable("away")
    await rig.outbox.deliver()
    rig.clock.forward(-1e9)
    rig.receiver.error = None
    await rig.outbox.deliver()
    assert rig.receiver.taken == [1]
