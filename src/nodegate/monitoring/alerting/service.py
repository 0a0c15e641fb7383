"""The alerting service: turns the daemon's snapshots and facts into stored events, and into alerts for the channels."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, replace
from operator import attrgetter
from pathlib import Path

from nodegate.base.net.addresses import local_host_port
from nodegate.base.pace import IDLE_INTERVAL, Pace, wait_at_most
from nodegate.errors import NotFound, Unavailable
from nodegate.model import Instant, Seconds, Snapshot, Status
from nodegate.model.actor import ActorType
from nodegate.monitoring.alerting import api_documents, notices, sharing
from nodegate.monitoring.alerting.channels import channels_of, try_channel
from nodegate.monitoring.alerting.claims import Claims
from nodegate.monitoring.alerting.defaults import rules_of
from nodegate.monitoring.alerting.evaluation import EvaluationState, evaluate
from nodegate.monitoring.alerting.events import StateChange, apply_changes, detect_changes
from nodegate.monitoring.alerting.facts import DAY, AlertFacts
from nodegate.monitoring.alerting.outboxes import Outboxes
from nodegate.monitoring.alerting.rules import Alert, Notice, Silence, resumed
from nodegate.monitoring.alerting.sharing import PeerAlerts
from nodegate.monitoring.alerting.signals import signal_of, signals, unknown, unmeasured
from nodegate.monitoring.alerting.states import Signal
from nodegate.monitoring.alerting.store import EventStore, Query
from nodegate.monitoring.alerting.summaries import RequestCounts, pool_states
from nodegate.monitoring.telemetry.events import Event, Kind, Severity
from nodegate.ports import Clock, clock_error
from nodegate.ports.channels import Channel
from nodegate.settings.alerts import ALERT_EVENTS
from nodegate.settings.sections import Settings
from nodegate.views.events import AlertsDocument, EventsDocument, SilenceRow, TestsDocument

log = logging.getLogger("nodegate.alerts")

EVALUATION_INTERVAL = 1.0
"""Seconds between two evaluations of all rules, in small fleets; events are stored as soon as they happen."""
IDLE_FACTOR = 30.0
"""After an evaluation, wait at least this many times its CPU time, so that even 10,000 nodes cost only a few percent of
a core."""
MAX_PENDING_EVENTS = 10_000
"""The maximum number of events that are kept in memory while the event log is unwritable. The oldest are dropped first,
but audit entries of manual changes are dropped last."""


class Alerting:
    """Records one daemon's events, evaluates its alert rules, and sends the notifications.

    - `listeners` receive each event once it is stored, for charts and metrics.
    - `pages` is the dashboard's URL for links in notifications, or "".
    - `outcomes` counts client requests, so that a notification can say how many have failed.
    - `others` returns what the cluster's other gateways have already sent.
    """

    def __init__(
        self,
        settings: Settings,
        store: EventStore,
        channels: Mapping[str, Channel],
        clock: Clock,
        *,
        gateway: str,
        pages: str = "",
        listeners: Sequence[Callable[[Iterable[Event]], None]] = (),
    ) -> None:
        self._settings = settings.alerts
        self._store = store
        self._clock = clock
        self._gateway = gateway
        self._listeners = listeners
        self._channels = channels
        self._pages = pages
        self.outcomes = RequestCounts()
        self.others: Callable[[], PeerAlerts] = PeerAlerts
        self._rules = rules_of(settings.alerts)
        self._channels_of = {
            rule.name: tuple(
                name
                for name in rule.channels or channels
                if rule.severity.rank >= Severity(settings.alerts.channels[name].severity).rank
            )
            for rule in self._rules
        }
        self._wanted = frozenset(name for rule in self._rules for name in rule.on)
        self.outboxes = Outboxes(
            store,
            channels,
            clock,
            keep=Seconds(settings.alerts.keep_undelivered),
            queue=settings.alerts.queue,
        )
        self.facts = AlertFacts(still_after=settings.alerts.still_after)
        self.fault: str | None = None
        self._snapshot: Snapshot | None = None
        self._resumed = False
        self._reported: dict[tuple[str, str], str] | None = None
        self._memory = EvaluationState()
        self._silences: tuple[Silence, ...] = ()
        self._pending: list[Event] = []
        self._changed: dict[tuple[str, str], StateChange] = {}
        self._occurred: list[Signal] = []
        self._claims = Claims()
        self._wake = asyncio.Event()
        self._next_detection = 0.0

    def update_snapshot(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._detect_changes(forced=False)

    def emit(self, *events: Event) -> None:
        self._pending += map(self._in_system_time, events)
        self._occurred += [signal_of(one) for one in events if one.kind.value in ALERT_EVENTS]
        del self._occurred[:-MAX_PENDING_EVENTS]
        self._wake.set()

    def _in_system_time(self, event: Event) -> Event:
        """Return the event with its time on the system clock.

        The caller may have dated it by the system clock or by the daemon's own clock, and the two can differ. The clock
        whose current time is nearer to the event's time is assumed to be the source.
        """
        error = clock_error(self._clock)
        if abs(event.at - self._clock.now()) < abs(error) / 2:
            return replace(event, at=Instant(event.at - error))
        return event

    def claim(self, kind: Kind, subject: str) -> None:
        """Announce that the caller is about to make a change, and will `emit` its event itself. The periodic comparison
        of states then does not report the same change a second time."""
        self._claims.add(kind, subject, self._clock.now())

    def update_facts(self, facts: AlertFacts) -> None:
        if facts != self.facts:
            self.facts = facts
            self._detect_changes(forced=True)

    @property
    def current_facts(self) -> AlertFacts:
        return replace(self.facts, failing=self.outboxes.failing())

    def _detect_changes(self, *, forced: bool) -> None:
        """Compare the current state with the last reported one, and emit an event for each change. To limit CPU use,
        runs are spaced by `IDLE_FACTOR` times the previous run's CPU time, unless `forced` is set."""
        if self._reported is None or self._snapshot is None:
            return
        if time.monotonic() < self._next_detection and not forced:
            return
        began = time.thread_time()  # CPU time, so that a busy machine does not make detection rarer
        changes = detect_changes(self._reported, self._snapshot, self.current_facts, self._clock.now())
        if changes:
            self._reported = apply_changes(self._reported, changes)
            self._changed.update({(item.topic, item.subject): item for item in changes})
            self.emit(*(item.event for item in changes if item.event and not self._claims.use(item.event)))
        self._next_detection = time.monotonic() + IDLE_FACTOR * (time.thread_time() - began)

    async def run(self, pace: Pace | None = None) -> None:
        """Store events, evaluate rules and queue notices until cancelled. While the file is unusable, `fault` is set
        and everything continues in memory, to be stored later."""
        while True:
            self._wake.clear()
            await self._save_events()
            began = time.thread_time()
            self._detect_changes(forced=True)  # an alert must never precede its event
            spent = time.thread_time() - began
            await self._save_events()
            spent += await self._evaluate_rules()
            await self._save_events_for(max(EVALUATION_INTERVAL, IDLE_FACTOR * spent))
            if pace is not None and pace.is_idle and not self._occurred:
                await wait_at_most(IDLE_INTERVAL - EVALUATION_INTERVAL, self._wake.wait())

    async def _resume(self) -> None:
        """Load the states, alerts and queued notifications that were stored before the restart. If an alert has already
        been sent since the restart, its state in memory is kept, so that it is not sent twice."""
        reported = await self._store.last_reported()
        now = self._clock.now()
        alerts = {key: resumed(one, now) for key, one in (await self._store.alerts()).items()}
        await self.outboxes.resume()
        own = self._memory.alerts
        notified = {key: alert for key, alert in own.items() if alert.told_at is not None}
        self._memory = replace(self._memory, alerts={**own, **alerts, **notified})
        self._reported = reported | (self._reported or {})
        self._resumed = True
        if self._store.put_aside is not None:
            log.error("%s", self._store.put_aside)

    async def _save_events_for(self, duration: float) -> None:
        """Store events as they arrive, for `duration` seconds."""
        loop = asyncio.get_running_loop()
        until = loop.time() + duration
        while (left := until - loop.time()) > 0:
            if not await wait_at_most(left, self._wake.wait()):
                return
            self._wake.clear()
            await self._save_events()

    async def end(self, *last: Event) -> None:
        """Store all pending events and the final events `last`, then close the event database. Called when the daemon
        stops or is replaced."""
        for each in last:
            self.emit(each)
        await self._save_events()
        if self._pending:
            log.error("the last events are lost: %s", self.fault)
        await self._store.close()

    async def _save_events(self) -> None:
        """Write pending events and unsaved alerts to the event database. If that fails, they stay in memory and
        `self.fault` gets the reason."""
        try:
            if not self._resumed:
                await self._resume()
            await self._store.save({}, {})
            await self._append()
        except Unavailable as error:
            if self.fault is None:
                log.error("alerting continues, but no events are stored: %s", error)
            self.fault = f"no events are stored: {error}"
            self._pending = _most_important(self._pending)
            self._reported = self._reported or {}
        else:
            self.fault = None

    async def _append(self) -> None:
        waiting = self._pending
        self._pending = []
        changed = self._changed
        self._changed = {}
        if not waiting and not changed:
            return
        try:
            kept = await self._store.append(waiting, changed.values())
        except BaseException:
            self._pending = [*waiting, *self._pending]
            self._changed = changed | self._changed
            raise
        for listener in self._listeners:
            listener(kept)

    async def _evaluate_rules(self) -> float:
        """Evaluate all rules; returns the CPU seconds that it took."""
        snapshot = self._snapshot
        if snapshot is None or not snapshot.ready:
            return 0.0
        now = self._clock.now()
        silences = await self._silences_at(now)
        began = time.thread_time()
        occurred = len(self._occurred)
        before = self._memory.alerts
        present = [*signals(snapshot, self.current_facts, now, self._wanted), *self._occurred]
        self._memory, due, events = evaluate(
            self._rules,
            self._channels_of,
            self._memory,
            present,
            now,
            silences=silences,
            others=self.others(),
            unknown=unknown(snapshot),
            unmeasured=unmeasured(snapshot),
        )
        deliveries = self.outboxes.put(
            delivery for notice in due for delivery in self._deliveries(notice, snapshot, now)
        )
        after = self._memory.alerts
        changed = {
            key: after.get(key)
            for key in {**before, **after}
            if _state(after.get(key)) != _state(before.get(key))
        }
        spent = time.thread_time() - began
        # After a failure, the store keeps these changes and retries them when the next events are saved.
        with suppress(Unavailable):
            await self._store.save(changed, deliveries)
        del self._occurred[:occurred]
        if deliveries:
            self.outboxes.wake()
        self.emit(*events)
        return spent

    async def _silences_at(self, now: Instant) -> tuple[Silence, ...]:
        # If the database cannot be read, keep using the silences that were read last.
        with suppress(Unavailable):
            self._silences = await self._store.silences(now)
        return tuple(silence for silence in self._silences if now < silence.until)

    def _deliveries(self, notice: Notice, snapshot: Snapshot, now: Instant) -> list[tuple[str, str]]:
        """(channel, payload) for each channel that the notice goes to."""
        names = self._channels_of[notice.rule.name]
        found = list[tuple[str, str]]()
        if not names:
            return found
        began = min(alert.since for alert in (*notice.firing, *notice.ended))
        pools = pool_states(snapshot, self.outcomes, began)
        for name in names:
            own = notice.for_channel(name)
            for document in notices.documents(own, self._gateway, now, pools=pools, pages=self._pages):
                if document["status"] == "firing" or self._settings.channels[name].resolved:
                    found.append((name, notices.payload(document)))
        return found

    async def events(self, query: Query, within: Seconds = Seconds(0.0)) -> EventsDocument:  # noqa: B008 -- a number
        """Events as a document; waits up to `within` seconds for the first one. Raises Unavailable."""
        # Read the newest id before the query. The client continues after that id, so reading it later could skip an
        # event that was stored in between.
        newest = 0 if query.first else await self._store.newest()
        found = await self._store.wait(query, within)
        return api_documents.events_document(found, last=max(newest, found[-1].id if found else query.after))

    async def recent(
        self,
        limit: int,
        *,
        since: Instant | None = None,
        until: Instant | None = None,
        actor: str | None = None,
    ) -> tuple[Event, ...]:
        """The newest events from `since` up to `until`, oldest first. Raises Unavailable."""
        return await self._store.events(Query(limit=limit, since=since, until=until, actor=actor))

    async def last_statuses(self) -> dict[str, tuple[Status, Instant]]:
        """Each node's last status and its start time, by id. Raises Unavailable."""
        return await self._store.last_statuses()

    async def document(self) -> AlertsDocument:
        now = self._clock.now()
        silences = {"": await self._silences_at(now), **self.others().silences}
        return api_documents.alerts_document(
            self._rules, self._memory.alerts, silences, self._settings.channels, self.outboxes.by_channel, now
        )

    def record(self) -> bytes | None:
        """Serialise which alerts this gateway has sent, and its silences, for the cluster's other gateways. None until
        the alerts from before the restart are loaded."""
        if not self._resumed:
            return None
        channels = self._channels_of
        # Do not publish alerts that other gateways have resolved while this gateway was stopped.
        alerts = sharing.without_ended(self._memory.alerts, self.others(), channels)
        return sharing.write_record(
            sharing.record_of(
                alerts, self._silences, channels, self.outboxes.is_delivered, self._memory.ends
            ).shifted(-clock_error(self._clock))
        )

    def firing(self) -> list[Severity]:
        return [alert.severity for alert in self._memory.alerts.values() if alert.firing]

    def waiting(self) -> dict[str, int]:
        return {name: outbox.waiting for name, outbox in self.outboxes.by_channel.items()}

    async def silence(self, rule: str, subject: str, seconds: float, reason: str) -> SilenceRow:
        """Silence alerts for a while. Raises Unavailable."""
        until = Instant(self._clock.now() + seconds)
        return api_documents.silence_row(await self._store.silence(Silence(rule, subject, until, reason)))

    async def unsilence(self, silence_id: int) -> SilenceRow | None:
        """End a silence and return it; None if it had expired. Raises NotFound, Unavailable."""
        active = [one for one in await self._store.silences(self._clock.now()) if one.id == silence_id]
        if not await self._store.unsilence(silence_id):
            for name, silences in self.others().silences.items():
                if any(one.id == silence_id for one in silences):
                    raise NotFound(f"silence {silence_id} was made on gateway {name}: end it there")
            raise NotFound(f"there is no silence {silence_id}; `nodegate alerts list` shows the active ones")
        if not active:
            return None
        return api_documents.silence_row(active[0])

    async def test(self, channel: str | None) -> TestsDocument:
        """Send a test alert through one channel or all. Raises NotFound for an unknown channel."""
        if channel is not None and channel not in self._channels:
            known = ", ".join(self._channels) or "none is set"
            raise NotFound(f"there is no channel {channel!r}; known: {known}")
        if channel is not None:
            names = [channel]
        else:
            names = list(self._channels)
        now = self._clock.now()
        tests = (try_channel(name, self._channels[name], self._gateway, now) for name in names)
        results = tuple(await asyncio.gather(*tests))
        for result in results:
            outbox = self.outboxes.by_channel[result.channel]
            # A successful test clears the channel's failure if its queue is empty. Otherwise the next real delivery
            # does.
            if result.ok and not outbox.waiting:
                outbox.works()
        return TestsDocument(results=results)


def _most_important(events: list[Event]) -> list[Event]:
    """Trim `events` to `MAX_PENDING_EVENTS`, keeping their order. The oldest are dropped first, but audit entries of
    manual changes are dropped last."""
    if len(events) <= MAX_PENDING_EVENTS:
        return events
    manual = [each.actor is not None and each.actor.type is not ActorType.AUTOMATIC for each in events]
    kept = sorted(range(len(events)), key=manual.__getitem__)[-MAX_PENDING_EVENTS:]
    return [events[index] for index in sorted(kept)]


_stored = attrgetter(*({field.name for field in fields(Alert)} - {"text", "signal", "value", "seen_at"}))


def _state(alert: Alert | None) -> object:
    """The alert's fields that must be written to disk as soon as they change. Fields such as the measured value are
    left out, because they need not survive a restart."""
    return alert and _stored(alert)


def make_alerting(
    settings: Settings,
    directory: Path,
    clock: Clock,
    *,
    listeners: Sequence[Callable[[Iterable[Event]], None]],
    environ: Callable[[], Mapping[str, str]],
) -> Alerting:
    """Create the service, with `events.db` in the state directory and the configured channels, whose commands inherit
    `environ`. Raises BadDocument for inconsistent rules."""
    alerts = settings.alerts
    dashboard = settings.dashboard
    keep = Seconds(alerts.keep_days * DAY)
    store = EventStore(directory / "events.db", keep_events=alerts.keep_events, keep=keep, clock=clock)
    base_url = dashboard.public_url or f"http://{local_host_port(settings.gateway.admin)}"
    return Alerting(
        settings,
        store,
        channels_of(settings, environ),
        clock,
        gateway=os.uname().nodename,
        listeners=listeners,
        pages=f"{base_url}/ui" if dashboard.enabled else "",
    )
