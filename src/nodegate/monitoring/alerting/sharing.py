"""Deduplicates alerts across a cluster, so that one cause produces one notification. Pure.

Each gateway publishes a "mark" (a short hash) for every alert and channel that it has notified. The gateways take
turns, in a different order for each rule. A gateway sends an alert only if the gateways before it have published no
mark in time. So if the first gateway misses an alert, or one of its channels fails, the next gateway sends the alert
later, to the missing channels only.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import asdict, dataclass, field, replace
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from operator import itemgetter

from pydantic import TypeAdapter, ValidationError

from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.rules import Alert, Alerts, Key, Notice, Silence
from nodegate.settings.alerts import ALERT_EVENTS

FAILOVER_DELAY = Seconds(20.0)
"""Seconds that each gateway of a cluster gets to send an alert before the next gateway sends it instead. A gateway may
need 10 s to notice the problem, and 4 s to tell the others that it has sent the alert."""
RESOLUTION_TTL = Seconds(86_400.0)
"""Seconds for which a gateway keeps telling the cluster that it has sent an alert's "resolved" notification. A gateway
that was offline for longer may send that notification again."""
MAX_RESOLUTIONS = 1000
"""Maximum published resolutions; the oldest are dropped first."""
SHARED_SUBJECTS = ("node/", "pool/", "peer/", "registry")
"""Prefixes of the alert subjects that all gateways of a cluster observe alike. Only alerts about these subjects are
deduplicated."""
NO_CHANNELS = ("",)
"""Placeholder channel for a rule without channels, whose alerts are only listed."""

Channels = Mapping[str, Sequence[str]]
"""Channel names by rule."""

Resolutions = Mapping[tuple[Key, str], Instant]
"""When a gateway notified a resolution, by alert and channel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """What a gateway publishes to its cluster about alerts. The field names are the wire format.

    `told` has a hash for each pair of alert and channel that the gateway has notified as firing. `over` maps such a
    hash to the time at which the gateway notified the resolution.
    """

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
    """What the cluster's other gateways (peers) have published about alerts. A "mark" is a hash of an alert and a
    channel.

    - `me`: this gateway's name.
    - `notified`: the marks of the alerts that each live peer has sent, by peer name.
    - `resolved`: the latest time at which a peer sent a resolution, by mark.
    - `silences`: the silences of each peer, live or dead, by peer name.
    - `rank`: returns how many gateways get to send a rule's alerts before this one.
    """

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
    """Parse and combine the alert `records` that the other gateways have published, by gateway name. Alerts sent by
    gateways that are not in `living` are ignored, so that this gateway takes them over. The silences of those gateways
    still apply."""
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
    """Build the record that tells the other gateways which notifications this gateway has sent. `ends` are the
    resolutions that it has sent.

    `is_delivered` says whether a channel has delivered everything queued up to a given time. Undelivered notifications
    are left out of the record, so that another gateway sends them.
    """
    notified = (
        mark(alert.key, name)
        for alert in alerts.values()
        if (at := alert.told_at) is not None
        and not alert.told_by
        # An alert of an unknown rule was stored before a restart, and is about to be dropped.
        and alert.rule in channels
        and _is_shared(alert)
        for name in _own(alert, channels)
        if is_delivered(name, at)
    )
    over = {mark(key, name): at for (key, name), at in ends.items() if is_delivered(name, at)}
    return Record(told=frozenset(notified), over=over, silences=silences)


def with_resolutions(
    ends: Resolutions, notices: Iterable[Notice], channels: Channels, now: Instant
) -> Resolutions:
    """Add the resolved alerts in `notices` to `ends`, which holds the time of each "resolved" notification that this
    gateway has sent. Expired and excess entries are dropped."""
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
    """Parse the JSON that another gateway has published about its alerts. Returns an empty record if the format is
    incompatible, as it may be from another release."""
    try:
        return _RECORD.validate_json(text)
    except ValidationError:
        return Record()


def without_ended(alerts: Alerts, others: PeerAlerts, channels: Channels) -> Alerts:
    """Drop the alerts that this gateway sent, but whose resolution another gateway sent later, such as while this one
    was offline. If the problem recurs, it is then notified as a new alert."""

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
    """Return the alerts, with `told_by` set to the other gateway that has already sent each one, if any. Resolved
    alerts that another gateway reports are dropped."""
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
    """Decide which gateway of the cluster is responsible for notifying `alert`, and record that in `told_by`. Returns
    None if the alert has resolved and another gateway sends the resolution."""
    by_channel = {name: others.notifiers(alert.key, name) for name in channels or NO_CHANNELS}
    notifiers = set.intersection(*map(set, by_channel.values()))
    notifier = alert.told_by if alert.told_by in notifiers else min(notifiers, default="")
    if not notifier:
        if not alert.told_by:
            return _without_peer_channels(alert, by_channel, others.me, now)
        if alert.told_by not in others.notified:
            # The gateway that sent the alert is gone, so this gateway must send the resolution.
            return replace(alert, told_by="")
        # The gateway that sent the alert no longer publishes it, so it has resolved there. If it still fires here, send
        # it again.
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
    """Record in `alert.elsewhere` the channels that other gateways notify, for an alert that this gateway has sent.

    The list is updated only while the alert's condition holds. Once it resolves, the other gateways stop publishing
    which channels they have notified.
    """
    if alert.told_at is None or alert.seen_at < now:
        return alert
    elsewhere = (
        name
        for name, notifiers in by_channel.items()
        if any(name in alert.elsewhere or notifier < me for notifier in notifiers)
    )
    return replace(alert, elsewhere=tuple(elsewhere))


def without_notified(notices: Iterable[Notice], others: PeerAlerts, channels: Channels) -> tuple[Notice, ...]:
    """Mark each new alert in `notices` so that it skips the channels to which another gateway has already sent it."""

    def spared(alert: Alert) -> Alert:
        if alert.told_at is not None or not _is_shared(alert):
            return alert
        notified = (name for name in channels[alert.rule] if others.notifiers(alert.key, name))
        return replace(alert, elsewhere=tuple(notified))

    return tuple(replace(notice, firing=tuple(map(spared, notice.firing))) for notice in notices)


def defer_to_peers(
    notices: Iterable[Notice], waiting: Mapping[Key, Instant], others: PeerAlerts, now: Instant
) -> tuple[tuple[Notice, ...], dict[Key, Instant]]:
    """Hold back new alerts while the gateways that rank before this one still have time to send them.

    Returns the notices to send now, and the time since which each held alert has waited. Pass those times as `waiting`
    in the next call.
    """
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
