"""One-line alert titles with the impact: `eu-1 down, 4 of 5 serve, clients unharmed`. Pure."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nodegate.base.text.formats import span
from nodegate.model import Instant, Seconds, Snapshot
from nodegate.monitoring.alerting.facts import serving
from nodegate.monitoring.alerting.rules import Alert
from nodegate.monitoring.alerting.signals import NODE_STATES
from nodegate.views.nodes import is_on_standby

BUCKET_SECONDS = Seconds(10.0)
MAX_BUCKETS = 360
"""Buckets kept: one hour. In a long alert, recent failures matter more than early ones."""


class RequestCount(NamedTuple):
    ended: int
    failed: int


class RequestCounts:
    """Request counts by pool, in buckets of `BUCKET_SECONDS`. The input may be a sample."""

    def __init__(self) -> None:
        self._buckets: deque[tuple[Instant, Counter[str], Counter[str]]] = deque(maxlen=MAX_BUCKETS)

    def add(self, ended: Mapping[str, int], failed: Mapping[str, int], at: Instant) -> None:
        if not self._buckets or not 0 <= at - self._buckets[-1][0] < BUCKET_SECONDS:
            self._buckets.append((at, Counter(), Counter()))
        self._buckets[-1][1].update(ended)
        self._buckets[-1][2].update(failed)

    def since(self, begin: Instant, pools: Iterable[str]) -> dict[str, RequestCount]:
        """Count the finished and the failed requests of each of the `pools` since `begin`.

        If the records do not reach back to `begin`, pools without recorded failures are omitted, because they may have
        had earlier ones.
        """
        ended: Counter[str] = Counter()
        failed: Counter[str] = Counter()
        for at, all_, bad in self._buckets:
            if at + BUCKET_SECONDS > begin:
                ended.update(all_)
                failed.update(bad)
        is_whole = bool(self._buckets) and begin >= self._buckets[0][0] - BUCKET_SECONDS
        return {pool: RequestCount(ended[pool], failed[pool]) for pool in pools if is_whole or failed[pool]}


MAX_NAMED_SUBJECTS = 3
"""Maximum subjects named in a title."""
MAX_TEXT_CHARS = 160
"""Maximum length of an alert's text in a title; quoted responses may be much longer."""
_STATUSES = ("node-down", "node-degraded", "node-unknown")
"""The names of the alert signals about a node's health status. For these, a notification's title gives only the status,
such as "eu-1 down", and omits the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolState:
    """A pool's node count, how many are serving and not down, and its request outcomes; None means unknown."""

    nodes: int
    serving: int | None = None
    standby: int = 0
    outcome: RequestCount | None = None


def pool_states(snapshot: Snapshot, outcomes: RequestCounts, began: Instant) -> dict[str, PoolState]:
    """The current state of all pools, with their request outcomes since `began`."""
    counts = serving(snapshot, with_down=False) or {}
    totals = Counter(node.pool for node in snapshot.nodes)
    standby = Counter(node.pool for node in snapshot.nodes if is_on_standby(snapshot, node.id))
    by_pool = outcomes.since(began, totals)
    return {
        pool: PoolState(
            nodes=total, serving=counts.get(pool), standby=standby[pool], outcome=by_pool.get(pool)
        )
        for pool, total in totals.items()
    }


def summary(alerts: Sequence[Alert], pools: Mapping[str, PoolState]) -> str:
    """Build the one-line title of a notification. `alerts` belong to one rule and are sorted worst first. They must be
    either all firing or all resolved."""
    affected = sorted({alert.pool for alert in alerts if alert.pool is not None} & pools.keys())
    effects = [
        text
        for pool in affected[:MAX_NAMED_SUBJECTS]
        for text in _effects(pool, pools[pool], alone=len(pools) == 1)
    ]
    resolved = all(alert.ended_at is not None for alert in alerts)
    if not resolved:
        prefix = "Still: " if all(alert.told_at is not None for alert in alerts) else ""
        return ", ".join([prefix + _describe(alerts), *effects])
    lasted = span(max(alert.seen_at - alert.since for alert in alerts))
    text = f"Over after {lasted}: {_describe(alerts)}"
    if effects:
        text += f"; now {', '.join(effects)}"
    return text


def _describe(alerts: Sequence[Alert]) -> str:
    first = alerts[0]
    state = NODE_STATES.get(first.signal)
    if len(alerts) == 1 and (state is None or first.signal not in _STATUSES):
        if len(first.text) <= MAX_TEXT_CHARS:
            return first.text
        return f"{first.text[: MAX_TEXT_CHARS - 1]}…"
    names = [alert.subject.partition("/")[2] or alert.subject for alert in alerts]
    if len(names) > MAX_NAMED_SUBJECTS:
        names[MAX_NAMED_SUBJECTS:] = [f"{len(names) - MAX_NAMED_SUBJECTS} more"]
    listed = " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
    if state is not None and all(alert.signal == first.signal for alert in alerts):
        return f"{listed} {state}"
    return f"{first.rule}: {listed}"


def _effects(pool: str, state: PoolState, *, alone: bool) -> list[str]:
    """The impact on a pool and its clients; a gateway's only pool is not named."""
    found = []
    if state.serving is not None:
        where = "" if alone else f" in {pool}"
        found.append(f"{state.serving} of {state.nodes}{where} serve")
    if state.standby:
        found.append(f"{state.standby} on standby")
    # Omit the impact on clients if the pool has no serving node and has had no requests yet. "Clients unharmed" would
    # be misleading there.
    if state.outcome is not None and (state.outcome.ended or state.serving != 0):
        found.append(_client_impact(state.outcome))
    return found


def _client_impact(outcome: RequestCount) -> str:
    if not outcome.failed:
        return "clients unharmed"
    share = 100 * outcome.failed / outcome.ended
    if share < 0.1:
        return "under 0.1 % of requests failed"
    percent = f"{share:.1f}".removesuffix(".0")
    return f"{percent} % of requests failed"
