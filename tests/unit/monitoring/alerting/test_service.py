"""Which channels are notified of alerts, also while the alert store is unavailable."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.errors import NotFound, Unavailable
from nodegate.model import Instant, Seconds, Status
from nodegate.monitoring.alerting.channels import channels_of
from nodegate.monitoring.alerting.evaluation import EvaluationState
from nodegate.monitoring.alerting.rules import Silence
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.alerting.sharing import PeerAlerts
from nodegate.monitoring.alerting.store import EventStore
from nodegate.monitoring.telemetry.events import Event, Kind, Severity, event
from nodegate.ports.channels import Channel, Document
from nodegate.settings.sections import Settings
from support import until
from support.daemon.daemon_double import T0, DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server


class Lost(EventStore):
    """A file that cannot be read or written as long as a test says."""

    away = False

    async def transact(self, work: Any, *, write: bool = True) -> Any:
        if self.away:
            raise Unavailable("the disk is full")
        return await super().transact(work, write=write)


class RecordingChannel(Channel):
    """Keeps the titles of what it gets."""

    async def deliver(self, document: Document, number: str) -> None:
        titles.append(document["title"])


titles: list[str] = []


async def test_while_the_file_cannot_be_used_alerts_are_sent_and_all_is_stored_later(tmp_path: Path) -> None:
    daemon = DaemonDouble(tmp_path)
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a"))
    settings = Settings.model_validate(
        {
            "alerts": {
                "group": 0,
                "default_rules": False,
                "rules": {"bans": {"on": ["banned"], "severity": "warning"}},
                "channels": {"ops": {"kind": "command", "command": ["true"]}},
            }
        }
    )
    store = Lost(tmp_path / "events.db", keep_events=1000, keep=Seconds(1e9))
    channels = {"ops": RecordingChannel(settings.alerts.channels["ops"])}
    alerting = Alerting(settings, store, channels, daemon.clock, gateway="gw1")
    daemon.refresh()
    alerting.update_snapshot(daemon.snapshot)
    alerting.emit(event(daemon.clock.now(), Kind.BANNED, "client/192.0.2.7", "192.0.2.7 is banned"))
    store.away = True
    running = asyncio.gather(alerting.run(), alerting.outboxes.run())
    try:
        await until(lambda: titles, what="the alert is sent")
        assert alerting.fault == "no events are stored: the disk is full"
        assert len(alerting.firing()) == 1
        assert (await alerting.document()).alerts
        store.away = False
        await until(lambda: alerting.fault is None, what="events are stored again")
        assert ("bans", "client/192.0.2.7") in await store.alerts()
        assert "192.0.2.7 is banned" in [one.text for one in await alerting.recent(9)]
        assert len(titles) == 1
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await store.close()


async def test_the_first_channel_that_takes_an_alert_gets_what_fires_already(tmp_path: Path) -> None:
    daemon = DaemonDouble(tmp_path)
    daemon.add(an_iri("a"), a_verdict("a", Status.DOWN), a_server("a"))
    daemon.refresh()

    async def notified(**channels: str) -> list[str]:
        """By which of these channels an alert is sent after a start with them."""
        command = {"kind": "command", "command": ["true"]}
        rule = {"on": ["node-down"], "severity": "warning"}
        alerts = {
            "group": 0,
            "default_rules": False,
            "rules": {"down": rule},
            "channels": {name: command | {"severity": severity} for name, severity in channels.items()},
        }
        settings = Settings.model_validate({"alerts": alerts})
        store = EventStore(tmp_path / "events.db", keep_events=1000, keep=Seconds(1e9))
        alerting = Alerting(settings, store, channels_of(settings), daemon.clock, gateway="gw1")
        alerting._memory = EvaluationState(alerts=await store.alerts())
        alerting.update_snapshot(daemon.snapshot)
        await alerting._evaluate_rules()
        [row] = (await alerting.document()).alerts
        waiting = [name for name in channels if await store.deliveries(name)]
        assert bool(row.told_at) == bool(waiting)
        await store.close()
        return waiting

    assert await notified() == []
    assert await notified(pager="critical") == []
    assert await notified(pager="critical", mail="warning") == ["mail"]


@asynccontextmanager
async def alerting_on_a_dead_node(
    directory: Path, **channels: Any
) -> AsyncIterator[tuple[Alerting, DaemonDouble]]:
    """Alerts on node a, which is down, without the tasks that evaluate and send."""
    daemon = DaemonDouble(directory)
    daemon.add(an_iri("a"), a_verdict("a", Status.DOWN), a_server("a"))
    daemon.refresh()
    alerts = {
        "group": 0,
        "default_rules": False,
        "rules": {"down": {"on": ["node-down"], "severity": "warning"}},
        "channels": {name: {"kind": "command", "command": ["true"], **own} for name, own in channels.items()},
    }
    settings = Settings.model_validate({"alerts": alerts})
    store = EventStore(directory / "events.db", keep_events=1000, keep=Seconds(1e9))
    alerting = Alerting(settings, store, channels_of(settings), daemon.clock, gateway="gw1")
    alerting.update_snapshot(daemon.snapshot)
    try:
        yield alerting, daemon
    finally:
        await store.close()


async def test_a_silenced_alert_fires_unheard_until_the_silence_ends(tmp_path: Path) -> None:
    async with alerting_on_a_dead_node(tmp_path, mail={}) as (alerting, daemon):
        made = await alerting.silence("down", "node/*", 60.0, "new disk")
        await alerting._evaluate_rules()
        assert (alerting.firing(), alerting.waiting()) == ([Severity.WARNING], {"mail": 0})
        assert [(one.reason, one.gateway) for one in (await alerting.document()).silences] == [
            ("new disk", "")
        ]
        elsewhere = Silence("down", "*", Instant(daemon.clock.now() + 9), id=made.id + 1)
        alerting.others = lambda: PeerAlerts(silences={"gw2": [elsewhere]})
        with pytest.raises(NotFound, match=f"silence {made.id + 1} was made on gateway gw2: end it there"):
            await alerting.unsilence(made.id + 1)
        with pytest.raises(NotFound, match="there is no silence 99"):
            await alerting.unsilence(99)
        alerting.others = PeerAlerts
        await alerting.unsilence(made.id)
        await alerting._evaluate_rules()
        assert alerting.waiting() == {"mail": 1}


async def test_the_end_goes_only_to_channels_that_want_it(tmp_path: Path) -> None:
    async with alerting_on_a_dead_node(tmp_path, mail={}, pager={"resolved": False}) as (alerting, daemon):
        await alerting._evaluate_rules()
        assert alerting.waiting() == {"mail": 1, "pager": 1}
        daemon.add(an_iri("a"), a_verdict("a"), a_server("a"))
        for seconds in (0, 31):
            daemon.clock.forward(seconds)
            daemon.refresh()
            alerting.update_snapshot(daemon.snapshot)
            await alerting._evaluate_rules()
        assert alerting.waiting() == {"mail": 2, "pager": 1}
        assert alerting.firing() == []


async def test_a_channel_is_tried_out_by_its_name_or_all_are(tmp_path: Path) -> None:
    channels = {"good": {}, "bad": {"command": ["false"]}}
    async with alerting_on_a_dead_node(tmp_path, **channels) as (alerting, _):
        assert [(one.channel, one.ok) for one in (await alerting.test(None)).results] == [
            ("good", True),
            ("bad", False),
        ]
        assert [one.channel for one in (await alerting.test("good")).results] == ["good"]
        with pytest.raises(NotFound, match="there is no channel 'mail'; known: good, bad"):
            await alerting.test("mail")
        assert alerting.record() is None  # nothing is known yet of an earlier run


async def test_more_events_at_once_than_may_wait_for_the_disk_are_all_stored_and_none_comes_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.monitoring.alerting.service.MAX_PENDING_EVENTS", 2)

    async def stored_kinds(*happened: Event) -> list[Kind]:
        """After a start with these events."""
        async with alerting_on_a_dead_node(tmp_path) as (alerting, daemon):
            await alerting._save_events()
            alerting.update_snapshot(daemon.snapshot)
            alerting.emit(*happened)
            await alerting._save_events()
            return [one.kind for one in await alerting.recent(99)]

    bans = [event(Instant(0.0), Kind.BANNED, f"client/{name}", "banned") for name in "abc"]
    first = await stored_kinds(*bans)
    assert first.count(Kind.BANNED) == 3
    assert first.count(Kind.NODE_DOWN) == 1
    assert await stored_kinds() == first


@pytest.mark.parametrize("error", [-3600, 3600])
async def test_events_are_stored_in_the_corrected_time(tmp_path: Path, error: int) -> None:
    clock: Any = SimpleNamespace(now=lambda: T0 + error, system=SimpleNamespace(now=lambda: T0))
    store = EventStore(tmp_path / "events.db", keep_events=1000, keep=Seconds(1e9))
    alerting = Alerting(Settings(), store, {}, clock, gateway="gw1")
    alerting.emit(*(event(each.now(), Kind.STARTED, "gateway", "started") for each in (clock, clock.system)))
    await alerting._save_events()
    assert [each.at for each in await alerting.recent(9)] == [T0, T0]
    await store.close()
