"""Probes all nodes regularly, and keeps the latest observation of each."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace

from nodegate.base.pace import wait_at_most
from nodegate.base.plugins import package_of
from nodegate.errors import Unavailable
from nodegate.kinds import PACKAGE, conventions_of
from nodegate.kinds.adapter import KindAdapter
from nodegate.kinds.sampling import POSTPONED
from nodegate.model import (
    Failure,
    FailureKind,
    Instant,
    Inventory,
    Node,
    Observation,
    Reading,
    Seconds,
    probe_interval,
)
from nodegate.nodes.probe.connections import raise_file_limit
from nodegate.nodes.probe.delegation import DelegatingExchanger
from nodegate.nodes.probe.exchange import Exchanger
from nodegate.nodes.probe.once import failed_observation, probe_once
from nodegate.nodes.probe.schedule import Schedule, Start
from nodegate.nodes.probe.target import Subject, Upstream, probe_config_changed, subject_of
from nodegate.ports import Adapter, Clock
from nodegate.settings.sections import ProbeSettings

__all__ = ["ProbeStats", "Prober", "probe_once"]

log = logging.getLogger("nodegate.probe")

# Minimum seconds between two runs (ticks) of the probe scheduler. Starting several probes in one run is cheaper than
# waking up for each.
MIN_TICK_INTERVAL = 0.01
# The most probes that the daemon itself starts per scheduler tick. A machine that is short of CPU ticks less often, and
# so starts fewer probes. Without this limit, its probes would slow each other down beyond the latency limit.
MAX_STARTS_PER_TICK = 10
# The most probes started per scheduler tick, including those handed to the separate probe process. With more, each
# event loop iteration would take so long that the daemon's reconciliation, which needs dozens of iterations, would
# starve.
MAX_DELEGATED_PER_TICK = 60
# The most probes in flight that may also sample what their node keeps. Samples multiply a probe's requests, and all
# nodes of a large pool are due at the same time. Together they would delay the detection of failed nodes.
MAX_SAMPLING_PROBES = 8
# With more nodes than this, the probes' requests are sent by the separate probe process.
MAX_NODES_IN_PROCESS = 1000
# Seconds until a node that has failed a probe, but still serves, is probed again. This applies only with very many
# nodes, where the regular interval is long.
RECHECK_DELAY = 1.0
# Seconds before the same kind of error is logged again.
LOG_REPEAT_INTERVAL = 60.0
# Seconds until a node that rate limited a probe is probed again.
RATE_LIMIT_BACKOFF = Seconds(5.0)
# Seconds between the full probes of a healthy node in a pool without traffic. The probes in between are shortened to
# fewer requests.
FULL_PROBE_INTERVAL = Seconds(60.0)
# The most measurements of how late probes started that are kept until `take_lateness` collects them.
MAX_SAMPLES = 20_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeStats:
    """Statistics on probes. `probes` counts the finished ones by node kind and outcome. The outcome is "reading" for a
    success, "fault" for an internal error, or else the type of the failure."""

    nodes: int
    in_flight: int
    probes: Mapping[tuple[str, str], int]


class Prober:
    """Probes all nodes on a schedule, and keeps the latest result of each. Use it only from the event loop's thread.

    `on_observation` is called with each new result. `upstreams` has the connection settings by pool. With very many
    nodes, the probe interval grows up to `max_interval` seconds.

    Gateways that divide the probes among themselves set two callback attributes: `may_skip` returns True if another
    gateway covers a node, and `record_own` receives each local result. A gateway that probes alone shortens most probes
    of the pools in the attribute `idle_pools`.
    """

    def __init__(
        self,
        settings: ProbeSettings,
        clock: Clock,
        on_observation: Callable[[Observation], None] | None = None,
        *,
        upstreams: Mapping[str, Upstream] | None = None,
        max_interval: float = 0.0,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._on_observation = on_observation
        self._upstreams = upstreams or {}
        self._schedule = Schedule(settings, max_interval)
        self._subjects: dict[str, Subject] = {}
        self._observations: dict[str, Observation] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sampling_probes = 0
        self._counts: Counter[tuple[str, str]] = Counter()
        self._lateness: deque[Seconds] = deque(maxlen=MAX_SAMPLES)
        self._logged_at: dict[tuple[str, str], float] = {}
        self._exchanger: Exchanger | None = None
        self._wake = asyncio.Event()
        self._waiting_until = float("inf")
        self._urgent: set[str] = set()
        self.may_skip: Callable[[Node, Instant], bool] = lambda node, now: False
        self.record_own: Callable[[Node, Observation], None] = lambda node, observation: None
        self.shares_probes = False
        self.idle_pools: Collection[str] = ()
        self.throttled: frozenset[str] = frozenset()
        self._idle_providers: frozenset[str] = frozenset()

    @property
    def observations(self) -> Mapping[str, Observation]:
        """A copy of the latest probe results, by node id. Nodes that have not been probed yet are absent."""
        return dict(self._observations)

    def subject(self, node_id: str) -> Subject | None:
        """The state that is kept for probing a node, such as its target and the options that probes have found out.
        None for an unknown id."""
        return self._subjects.get(node_id)

    def stats(self) -> ProbeStats:
        return ProbeStats(nodes=len(self._schedule), in_flight=len(self._tasks), probes=dict(self._counts))

    def take_lateness(self) -> tuple[Seconds, ...]:
        """How late each probe started since the last call, in seconds; at most the newest 20,000."""
        samples = tuple(self._lateness)
        self._lateness.clear()
        return samples

    def update(self, inventory: Inventory) -> frozenset[str]:
        """Probe the nodes of `inventory` from now on; unchanged nodes keep their schedule.

        Returns the ids of the nodes whose probe results were discarded, because they were removed or their connection
        or probe settings changed.
        """
        now = self._clock.now()
        before = self._subjects
        forgotten = set()
        self._subjects = {node.id: self._subject_for(node) for node in inventory.nodes}
        self._update_intervals()
        self._schedule.update(self._subjects, now)
        for node_id, subject in before.items():
            if (current := self._subjects.get(node_id)) is None:
                forgotten.add(node_id)
                if (task := self._tasks.pop(node_id, None)) is not None:
                    task.cancel()
            elif current is not subject and probe_config_changed(subject.node, current.node):
                forgotten.add(node_id)
                self._schedule.soon(node_id, now)
        for node_id in forgotten:
            self._observations.pop(node_id, None)
        if self._exchanger is not None:
            self._exchanger.keep({subject.target.host for subject in self._subjects.values()})
        self._wake.set()
        return frozenset(forgotten)

    def _update_intervals(self) -> None:
        intervals = {}
        for node_id, subject in self._subjects.items():
            subject.is_idle_provider = node_id in self._idle_providers
            if (limits := subject.checked_node.provider) is not None:
                intervals[node_id] = probe_interval(limits, Seconds(self._settings.interval))
        self._schedule.intervals = intervals

    def set_idle_providers(self, node_ids: Iterable[str]) -> None:
        """Set which nodes are idle backup providers; these are probed rarely.

        A provider that stops being idle is probed at once. The exception is one whose normal quota allows no more
        frequent probes, because it cannot afford a probe at each failover.
        """
        idle = frozenset(node_ids)
        if idle == self._idle_providers:
            return
        before = self._schedule.intervals
        self._idle_providers = idle
        self._update_intervals()
        for node_id, interval in before.items():
            if self._schedule.intervals.get(node_id, 0.0) < interval:
                self.probe_soon(node_id)

    def _subject_for(self, node: Node) -> Subject:
        """The probing state for `node`: the existing one if the node is unchanged, so that what probes have found out
        is kept, or else a new one."""
        known = self._subjects.get(node.id)
        if known is not None and (known.node is node or known.node == node):
            return known
        return subject_of(node, self._upstreams)

    def probe_soon(self, node_id: str) -> None:
        """Probe the node at once, or right after its probe in flight."""
        self._probe_at(node_id, self._clock.now())

    def recheck(self, failure: Observation) -> None:
        """Probe a node again soon after this failed probe, although it still serves. Does nothing unless there are so
        many nodes that the regular interval is long."""
        if self._is_large() and failure.node_id not in self._tasks:
            self._probe_at(failure.node_id, Instant(max(self._clock.now(), failure.at + RECHECK_DELAY)))

    def _probe_at(self, node_id: str, at: Instant) -> None:
        self._urgent.add(node_id)
        self._schedule.soon(node_id, at)
        self._wake.set()

    def set_throttled(self, node_ids: Iterable[str]) -> None:
        """Set which nodes are currently throttled by their providers. Their probes are paused. A node that is no longer
        throttled is probed at once."""
        before = self.throttled
        self.throttled = frozenset(node_ids)
        for node_id in before - self.throttled:
            self.probe_soon(node_id)

    def add_observation(self, observation: Observation) -> None:
        """Add an observation that was made elsewhere, unless a newer one is known."""
        known = self._observations.get(observation.node_id)
        if observation.node_id in self._subjects and (known is None or known.at < observation.at):
            self._keep(observation)
            if self._on_observation is not None:
                self._on_observation(observation)

    async def run(self) -> None:
        """Probe until cancelled. May be run again afterwards; observations are kept."""
        raise_file_limit()
        try:
            async with DelegatingExchanger(self._settings, is_wanted=self._is_large) as exchanger:
                self._exchanger = exchanger
                try:
                    while True:
                        self._start_due(exchanger)
                        await self._pause()
                finally:
                    await self._cancel_all()
        finally:
            self._exchanger = None

    def _is_large(self) -> bool:
        return len(self._subjects) > MAX_NODES_IN_PROCESS

    def _start_due(self, exchanger: DelegatingExchanger) -> None:
        self._wake.clear()
        now = self._clock.now()
        local = 0
        for _ in range(MAX_DELEGATED_PER_TICK):
            has_room = local < MAX_STARTS_PER_TICK and len(self._tasks) < self._settings.concurrency
            if not has_room or not (starts := self._schedule.start(now, 1)):
                return
            (start,) = starts
            local += not exchanger.delegates(self._subjects[start.node_id].target)
            if start.node_id in self.throttled or self._is_probed_by_peer(start.node_id, now):
                self._schedule.done(start.node_id, now, ok=None)
                continue
            self._lateness.append(start.lateness)
            self._tasks[start.node_id] = asyncio.create_task(self._probe(start, exchanger))

    def _is_probed_by_peer(self, node_id: str, now: Instant) -> bool:
        if node_id in self._urgent:
            self._urgent.discard(node_id)
            return False
        return self.may_skip(self._subjects[node_id].node, now)

    async def _pause(self) -> None:
        """Sleep until the next probe is due, or something changes."""
        self._waiting_until = float("inf")
        delay = None
        has_free_slot = len(self._tasks) < self._settings.concurrency
        if has_free_slot and (due := self._schedule.next_due()) is not None:
            self._waiting_until = due
            delay = max(MIN_TICK_INTERVAL, due - self._clock.now())
        await wait_at_most(delay, self._wake.wait())

    async def _probe(self, start: Start, exchanger: Exchanger) -> None:
        """One probe. An internal error is logged and not held against the node, which is probed again."""
        subject = self._subjects[start.node_id]
        ok: bool | None = None
        outcome = "fault"
        again_in = None
        try:
            observation = await self._observe(subject, exchanger)
            found = observation.outcome
            if isinstance(found, Reading):
                outcome = "reading"
                ok = True
            elif found.kind is FailureKind.LIMITED:  # says nothing about the node's health
                outcome = found.kind.value
                again_in = RATE_LIMIT_BACKOFF
            else:
                outcome = found.kind.value
                ok = False
            self._store(subject, observation)
        except Unavailable as error:
            self._log_internal_error(subject.node, error, trace=False)
        except Exception as error:  # a bug in an adapter must not stop the probes of all others
            self._log_internal_error(subject.node, error, trace=True)
        finally:
            if self._tasks.get(start.node_id) is asyncio.current_task():
                self._counts[subject.node.kind, outcome] += 1
                self._finish(start.node_id, ok, again_in)

    async def _observe(self, subject: Subject, exchanger: Exchanger) -> Observation:
        node = subject.node
        began = self._clock.now()
        if subject.adapter is None or subject.fault is not None:
            return failed_observation(node, self._clock, began, subject.fault or "no adapter")
        try:
            if (known := self._reusable_reading(subject, began)) is not None:
                return await self._probe_briefly(subject, subject.adapter, exchanger, known)
            subject.brief_until = began + FULL_PROBE_INTERVAL
            with self._limiting_samples(subject, began) as probed:
                return await probe_once(
                    subject.adapter,
                    probed,
                    self._settings,
                    self._clock,
                    exchanger=exchanger,
                    target=subject.target,
                    learn=lambda options: subject.learn(options, self._clock.now()),
                    reusable=subject.reusable,
                    grace=self._settings.timeout,
                )
        except Unavailable:
            raise
        except Exception as error:
            # A bug in nodegate is not held against the node, but a failing plug-in marks its nodes down.
            if (package := package_of(node.kind)) in {"", PACKAGE}:
                raise
            self._log_internal_error(node, error, trace=True)
            text = f"the package {package} failed: {type(error).__name__}: {error}"
            return failed_observation(node, self._clock, began, text)

    @contextmanager
    def _limiting_samples(self, subject: Subject, now: Instant) -> Iterator[Node]:
        """Provide the node with its options for one full probe. They postpone its samples if too many other probes may
        be taking some. A node whose last probe has failed is not counted, so that hung nodes cannot take all places."""
        last = self._observations.get(subject.node.id)
        has_failed = last is not None and last.reading is None
        knows_option = isinstance(subject.adapter, KindAdapter)  # a plug-in's own adapter does not
        is_postponed = knows_option and self._sampling_probes >= MAX_SAMPLING_PROBES
        places = 1 if knows_option and not (is_postponed or has_failed) else 0
        self._sampling_probes += places
        try:
            yield subject.with_learned_options(now, {POSTPONED: True} if is_postponed else None)
        finally:
            self._sampling_probes -= places

    def _reusable_reading(self, subject: Subject, now: Instant) -> Reading | None:
        """Return the node's last successful probe result if its next probe may be shortened, or None if it must be a
        full one. A shortened probe takes the missing values from that result.

        Probes are shortened only in pools without traffic. They never are if gateways share their probes, because the
        pool may have traffic on another gateway.
        """
        node = subject.node
        if node.pool not in self.idle_pools or self.shares_probes or now >= subject.brief_until:
            return None
        last = self._observations.get(node.id)
        if last is None or last.reading is None or last.reading.syncing:
            return None
        # A node on a paid plan needs no shortened probe, because its regular probes are minimal already.
        return last.reading if conventions_of(node.kind).brief_probe and node.paid_plan is None else None

    async def _probe_briefly(
        self, subject: Subject, adapter: Adapter, exchanger: Exchanger, known: Reading
    ) -> Observation:
        node = subject.with_learned_options(self._clock.now(), conventions_of(subject.node.kind).brief_probe)
        found = await probe_once(
            adapter,
            node,
            self._settings,
            self._clock,
            exchanger=exchanger,
            target=subject.target,
            grace=self._settings.timeout,
        )
        if found.reading is None:
            return found
        reading = replace(
            found.reading, syncing=known.syncing, peers=known.peers, app=known.app, version=known.version
        )
        return replace(found, outcome=reading)

    def _store(self, subject: Subject, observation: Observation) -> None:
        """Store the observation, unless the node was changed or removed during the probe."""
        current = self._subjects.get(subject.node.id)
        if current is None or probe_config_changed(subject.node, current.node):
            return
        if not _is_inconclusive(observation, self._observations):
            self._keep(observation)
        self.record_own(current.node, observation)
        if self._on_observation is not None:
            self._on_observation(observation)

    def _keep(self, observation: Observation) -> None:
        node_id = observation.node_id
        subject = self._subjects[node_id]
        subject.follow(observation)
        if subject.reusable is not None:
            subject.reusable.expire(observation.at, has_failed=observation.reading is None)
        self._observations[node_id] = observation.after(self._observations.get(node_id))

    def _finish(self, node_id: str, ok: bool | None, again_in: Seconds | None) -> None:
        was_full = len(self._tasks) >= self._settings.concurrency
        del self._tasks[node_id]
        self._schedule.done(node_id, self._clock.now(), ok=ok, again_in=again_in)
        due = self._schedule.next_due()
        if was_full or (due is not None and due < self._waiting_until):
            self._wake.set()

    async def _cancel_all(self) -> None:
        """Cancel all probes in flight; their nodes are due again."""
        tasks = self._tasks
        self._tasks = {}
        for node_id, task in tasks.items():
            task.cancel()
            self._schedule.done(node_id, self._clock.now(), ok=None)
        await asyncio.gather(*tasks.values(), return_exceptions=True)

    def _log_internal_error(self, node: Node, error: Exception, *, trace: bool) -> None:
        """Log an internal error, at most once a minute per kind of node and error, because it may affect all nodes."""
        key = (node.kind, type(error).__name__)
        now = self._clock.now()
        if now - self._logged_at.get(key, float("-inf")) < LOG_REPEAT_INTERVAL:
            return
        self._logged_at[key] = now
        package = package_of(node.kind) or "nodegate"
        where = (
            f"probe of node {node.id} (kind {node.kind}) failed because of an error in the package {package}"
        )
        if trace:
            log.error("%s: %s: %s", where, type(error).__name__, str(error), exc_info=error)
        else:
            log.error("%s: %s", where, str(error))


def _is_inconclusive(observation: Observation, known: Mapping[str, Observation]) -> bool:
    """True if the probe was rate limited and `known` has an earlier result for the node. That result should then be
    kept, because rate limiting says nothing about the node's health."""
    outcome = observation.outcome
    limited = isinstance(outcome, Failure) and outcome.kind is FailureKind.LIMITED
    return limited and observation.node_id in known
