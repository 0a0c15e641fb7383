"""Alert deduplication across a cluster: one cause produces one notice. Pure.

Each gateway publishes a mark for every alert and channel that it has notified. Gateways are ranked, differently for
each rule, and each waits for the marks of those ahead of it. So an alert that the first one does not see, or cannot
deliver on one channel, is sent later by the next, on that channel only."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import asdict, dataclass, field, replace
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from operator import itemgetter

from pydantic import TypeAdapter, ValidationError

from nodegate.common.model import Instant, Seconds
from nodegate.common.settings.alerts import ALERT_EVENTS
from nodegate.monitoring.alerting.rules import Alert, Alerts, Key, Notice, Silence

FAILOVER_DELAY = Seconds(20.0)
"""Seconds that each gateway gets to notify an alert before the next one does. Its next probe may be 10 s away, and its
mark takes 4 s to reach the peers."""
RESOLUTION_TTL = Seconds(86_400.0)
"""Seconds that a notified resolution stays published. A gateway that was away longer may notify it again."""
MAX_RESOLUTIONS = 1000
"""Maximum published resolutions; the oldest are dropped first."""
SHARED_SUBJECTS = ("node/", "pool/", "peer/", "registry")
"""Prefixes of the subjects that are the same for all gateways."""
NO_CHANNELS = ("",)
"""Placeholder channel for a rule without channels, whose alerts are only listed."""

Channels = Mapping[str, Sequence[str]]
"""Channel names by rule."""

Resolutions = Mapping[tuple[Key, str], Instant]
"""When a gateway notified a resolution, by alert and channel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A gateway's published record: marks of notified alerts (`told`), marks of notified resolutions with their times
    (`over`), and its silences. The field names are the wire format."""

    told: frozenset[str] = frozenset()
    over: Mapping[str, Instant] = field(default_factory=dict)
    silences: tuple[Silence, ...] = ()

    def shifted(self, seconds: float) -> Record:
        """The record with its times moved by `seconds`. Records are published in system time, from which a daemon's
        clock may differ."""
        return replace(
            self,
            over={digest: Instant(at + seconds) for digest, at in self.over.items()},
            silences=tuple(replace(one, until=Instant(one.until + seconds)) for one in self.silences),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerAlerts:
    """The peers' records. `notified` has the live peers' marks by name, `resolved` the latest resolution time by mark,
    and `silences` those of all peers by name. `me` is this gateway's name, and `rank` returns how many gateways are
    ahead of it for a rule."""

    me: str = ""
    notified: Mapping[str, Set[str]] = field(default_factory=dict)
    resolved: Mapping[str, Instant] = field(default_factory=dict)
    silences: Mapping[str, Sequence[Silence]] = field(default_factory=dict)
    rank: Callable[[str], int] = lambda rule: 0

    @property
    def all_silences(self) -> tuple[Silence, ...]:
        return tuple(chain.from_iterable(self.silences.values()))

    def notifiers(self, key: Key, channel: str) -> list[str]:
        """The peers that have notified the alert on this channel."""
        digest = mark(key, channel)
        return [name for name, notified in self.notified.items() if digest in notified]


def mark(key: Key, channel: str) -> str:
    """A short digest that identifies an alert on one channel. It includes the channel, so that a gateway with other
    channels still notifies those."""
    return blake2b("\0".join((*key, channel)).encode(errors="replace"), digest_size=6).hexdigest()


def peer_alerts_of(
    records: Mapping[str, bytes],
    now: Instant,
    *,
    me: str,
    living: Set[str],
    turn: Callable[[str], int],
    clock_error: float = 0.0,
) -> PeerAlerts:
    """Combine the peers' records. This gateway takes over the alerts of dead peers; their silences still apply."""
    read = {name: read_record(text).shifted(clock_error) for name, text in records.items()}
    over = dict[str, Instant]()
    for record in read.values():
        over.update({digest: max(at, over.get(digest, at)) for digest, at in record.over.items()})
    return PeerAlerts(
        me=me,
        notified={name: record.told for name, record in read.items() if name in living},
        resolved=over,
        silences={name: [one for one in record.silences if now < one.until] for name, record in read.items()},
        rank=turn,
    )


def record_of(
    alerts: Alerts,
    silences: tuple[Silence, ...],
    channels: Channels,
    is_delivered: Callable[[str, Instant], bool],
    ends: Resolutions,
) -> Record:
    """Build this gateway's record. `is_delivered` reports whether a channel has delivered everything queued up to a
    time; peers must send what it cannot. `ends` are the notified resolutions."""
    notified = (
        mark(alert.key, name)
        for alert in alerts.values()
        if (at := alert.told_at) is not None
        and not alert.told_by
        and alert.rule in channels  # otherwise it is from an earlier run, and about to be dropped
        and _is_shared(alert)
        for name in _own(alert, channels)
        if is_delivered(name, at)
    )
    over = {mark(key, name): at for (key, name), at in ends.items() if is_delivered(name, at)}
    return Record(told=frozenset(notified), over=over, silences=silences)


def with_resolutions(
    ends: Resolutions, notices: Iterable[Notice], channels: Channels, now: Instant
) -> Resolutions:
    """The notified resolutions after these notices were sent."""
    resolved = {
        (alert.key, name): now
        for notice in notices
        for alert in notice.ended
        if _is_shared(alert)
        for name in _own(alert, channels)
    }
    kept = [(key, at) for key, at in {**ends, **resolved}.items() if now - at < RESOLUTION_TTL]
    return dict(sorted(kept, key=itemgetter(1))[-MAX_RESOLUTIONS:])


def write_record(record: Record) -> bytes:
    return json.dumps(asdict(record) | {"told": sorted(record.told)}).encode()


EMPTY_RECORD = write_record(Record())
_RECORD = TypeAdapter(Record)


@lru_cache(maxsize=64)
def read_record(text: bytes) -> Record:
    """The inverse of `write_record`; an empty record if another version wrote an incompatible one."""
    try:
        return _RECORD.validate_json(text)
    except ValidationError:
        return Record()


def without_ended(alerts: Alerts, others: PeerAlerts, channels: Channels) -> Alerts:
    """Drop alerts notified before this gateway's absence and since resolved by a peer: a recurrence is a new alert."""

    def is_over(alert: Alert) -> bool:
        if alert.told_at is None or alert.told_by or alert.rule not in channels or not _is_shared(alert):
            return False
        ends = [others.resolved.get(mark(alert.key, name)) for name in _own(alert, channels)]
        return bool(ends) and all(at is not None and at > alert.told_at for at in ends)

    if not others.resolved:
        return alerts
    return {key: alert for key, alert in alerts.items() if not is_over(alert)}


def assign_notifiers(
    alerts: Alerts, others: PeerAlerts, channels: Channels, now: Instant
) -> dict[Key, Alert]:
    """Assign the alerts that peers have notified to those peers (`told_by`)."""
    if not others.notified and not any(alert.told_by or alert.elsewhere for alert in alerts.values()):
        return dict(alerts)
    after = {}
    for key, alert in alerts.items():
        found: Alert | None = alert
        if _is_shared(alert):
            found = _assign_notifier(alert, others, channels[alert.rule], now)
        if found is not None:
            after[key] = found
    return after


def _assign_notifier(alert: Alert, others: PeerAlerts, channels: Sequence[str], now: Instant) -> Alert | None:
    """Assign the alert to its notifier; None if it has resolved and a peer reports that."""
    by_channel = {name: others.notifiers(alert.key, name) for name in channels or NO_CHANNELS}
    notifiers = set.intersection(*map(set, by_channel.values()))
    notifier = alert.told_by if alert.told_by in notifiers else min(notifiers, default="")
    if not notifier:
        if not alert.told_by:
            return _without_peer_channels(alert, by_channel, others.me, now)
        if alert.told_by not in others.notified:  # that peer is gone: we send the resolution
            return replace(alert, told_by="")
        # The peer has withdrawn its mark, so the alert resolved there. If it still fires here, notify it again.
        if alert.ended_at is not None:
            return None
        return replace(alert, told_by="", told_at=None)
    if alert.told_by or (alert.fired_at is not None and (alert.told_at is None or notifier < others.me)):
        ended = alert.ended_at is not None
        if ended:
            return None
        return replace(alert, told_by=notifier, told_at=alert.told_at or now, elsewhere=())
    return alert


def _without_peer_channels(alert: Alert, by_channel: Channels, me: str, now: Instant) -> Alert:
    """Exclude the channels that a peer handles from an alert that this gateway notifies. This is decided while the
    condition holds, because the peers' marks disappear when it resolves."""
    if alert.told_at is None or alert.seen_at < now:
        return alert
    elsewhere = (
        name
        for name, notifiers in by_channel.items()
        if any(name in alert.elsewhere or notifier < me for notifier in notifiers)
    )
    return replace(alert, elsewhere=tuple(elsewhere))


def without_notified(notices: Iterable[Notice], others: PeerAlerts, channels: Channels) -> tuple[Notice, ...]:
    """Exclude from new alerts the channels on which peers have already notified them."""

    def spared(alert: Alert) -> Alert:
        if alert.told_at is not None or not _is_shared(alert):
            return alert
        notified = (name for name in channels[alert.rule] if others.notifiers(alert.key, name))
        return replace(alert, elsewhere=tuple(notified))

    return tuple(replace(notice, firing=tuple(map(spared, notice.firing))) for notice in notices)


def defer_to_peers(
    notices: Iterable[Notice], waiting: Mapping[Key, Instant], others: PeerAlerts, now: Instant
) -> tuple[tuple[Notice, ...], dict[Key, Instant]]:
    """Hold back the alerts that higher-ranked peers still have time to notify. Return the remaining notices, and since
    when each held alert has waited; pass that as `waiting` in the next call."""
    found = []
    left = dict[Key, Instant]()
    for notice in notices:
        delay = FAILOVER_DELAY * others.rank(notice.rule.name)
        for alert in notice.firing:
            since = waiting.get(alert.key, now)
            if alert.told_at is None and _is_shared(alert) and now - since < delay:
                left[alert.key] = since
        firing = tuple(alert for alert in notice.firing if alert.key not in left)
        if firing or notice.ended:
            found.append(replace(notice, firing=firing))
    return tuple(found), left


def _own(alert: Alert, channels: Channels) -> list[str]:
    """The channels on which this gateway notifies the alert."""
    return [name for name in channels[alert.rule] or NO_CHANNELS if name not in alert.elsewhere]


def _is_shared(alert: Alert) -> bool:
    return alert.subject.startswith(SHARED_SUBJECTS) and alert.signal not in ALERT_EVENTS
