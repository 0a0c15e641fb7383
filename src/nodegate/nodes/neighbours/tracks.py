"""The history of an IOTA node's neighbours, and the detection of dead ones. Pure: the time is passed in.

Each neighbour has three idle times:
- `quiet`: the time since it last delivered a transaction that was new to the node.
- `behind`: the part of `quiet` during which other neighbours did deliver new transactions.
- `mute`: the time since it last sent any transaction at all.

A neighbour is dead once `behind` or `mute` reaches a grace period. `quiet` alone is not enough, because on a quiet
network IRI's neighbours send only old transactions.

Only `behind` leads to removal. If all neighbours are silent, the node is isolated or the network has stalled, and no
neighbour is to blame.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from itertools import pairwise
from typing import Any

from nodegate.model import Instant, Seconds
from nodegate.nodes.neighbours.values import Counters, Neighbour

RATE_WINDOW = Seconds(60.0)
"""Rates cover the last minute, or the two latest readings if those are further apart."""
NONE = Seconds(0.0)
MAX_SAMPLES = 61
"""The number of readings kept per neighbour: one minute at an interval of 1 s, ten minutes at 10 s."""
SPARKS = 20
BARS = "▁▂▃▄▅▆▇█"
GRACE = Seconds(1800.0)
"""The default time after which an idle neighbour counts as dead. Half an hour is enough for a neighbour to restart. The
IRI installer iri-playbook uses the same threshold for a stuck node."""
KEEP = 2
"""By default, the automatic removal of dead neighbours leaves at least this many, because having fewer triggers an
alert."""


class State(StrEnum):
    LIVE = "live"  # delivered something new between the last two readings
    QUIET = "quiet"  # nothing new lately, but not dead
    DEAD = "dead"  # for the grace period, it sent nothing at all, or nothing new while others did


@dataclass(frozen=True, slots=True, kw_only=True)
class Track:
    """One neighbour's history. `samples` holds its recent counters, oldest first, and is never empty."""

    neighbour: Neighbour
    samples: tuple[tuple[Instant, Counters], ...]
    state: State = State.LIVE
    quiet: Seconds = NONE
    behind: Seconds = NONE
    mute: Seconds = NONE
    is_overdue: bool = False
    """Whether the neighbour has delivered no new transaction for so long that the grace period has run out."""

    @property
    def news(self) -> tuple[int, ...]:
        """New transactions per interval between recent samples, oldest first."""
        return tuple(
            _new_transactions(earlier, later)
            for (_, earlier), (_, later) in pairwise(self.samples[-SPARKS - 1 :])
        )

    @property
    def per_minute(self) -> Mapping[str, float]:
        """The increase per minute of each of the neighbour's counters; empty until there are two samples."""
        if len(self.samples) < 2:
            return {}
        *before, (now, counters) = self.samples
        first, earlier = next((each for each in before if now - each[0] <= RATE_WINDOW), before[-1])
        minutes = (now - first) / 60
        return {
            name: max(0.0, (value - earlier[name]) / minutes)
            for name, value in counters.items()
            if name in earlier
        }


def _without_delivery(old: Track, track: Track, *, gap: Seconds, grace: Seconds, is_behind: bool) -> Track:
    """Return the `track` (history) of a neighbour that has delivered no new transaction since its previous track,
    `old`.

    Its idle times grow by `gap` seconds. `is_behind` says that another neighbour did deliver meanwhile. The neighbour
    is marked dead once it has been behind in that way, or completely silent, for `grace` seconds.
    """
    has_sent = track.neighbour.counters.get("all", 0) > old.neighbour.counters.get("all", 0)
    quiet = Seconds(old.quiet + gap)
    behind = Seconds(old.behind + gap) if is_behind else old.behind
    mute = NONE if has_sent else Seconds(old.mute + gap)
    state = State.DEAD if max(behind, mute) >= grace else State.QUIET
    return replace(track, state=state, quiet=quiet, behind=behind, mute=mute, is_overdue=quiet >= grace)


def observed(
    before: Sequence[Track], neighbours: Sequence[Neighbour], at: Instant, *, max_gap: Seconds, grace: Seconds
) -> tuple[Track, ...]:
    """Update the neighbour histories `before` with one poll of the node, which listed `neighbours` at the monotonic
    time `at`. Neighbours that are no longer listed are dropped. `grace` is the idle time after which one counts as
    dead.

    The time since the last poll counts as at most `max_gap` seconds, so that unobserved time is not held against a
    neighbour. If the counters of all neighbours went backwards, the node has restarted, and all idle times are reset.
    If only one neighbour's counters did, it has reconnected, which does not count as activity.
    """
    elapsed = 0.0
    if before:
        elapsed = min(at - before[0].samples[-1][0], max_gap)
    gap = Seconds(elapsed)
    if before and gap <= 0:
        return tuple(before)
    tracks = {track.neighbour.uri: track for track in before}
    known = {
        one.uri: (tracks[one.uri].neighbour.counters, one.counters) for one in neighbours if one.uri in tracks
    }
    went_back = {uri for uri, (earlier, now) in known.items() if _went_back(earlier, now)}
    delivered = {uri for uri, (earlier, now) in known.items() if _new_transactions(earlier, now) > 0}
    if len(went_back) == len(known):
        tracks = {}
    after = []
    for one in neighbours:
        old = tracks.get(one.uri)
        kept = old.samples[1 - MAX_SAMPLES :] if old and one.uri not in went_back else ()
        track = Track(neighbour=one, samples=(*kept, (at, one.counters)))
        if old and one.uri not in delivered:
            track = _without_delivery(old, track, gap=gap, grace=grace, is_behind=bool(delivered))
        after.append(track)
    return tuple(after)


def removable(found: Sequence[Track], *, grace: Seconds, keep: int) -> tuple[Track, ...]:
    """Select the neighbours to remove, worst first: those that delivered no new transaction for `grace` seconds while
    others did. At least `keep` neighbours remain."""
    worst = sorted((row for row in found if row.behind >= grace), key=lambda row: -row.behind)
    return tuple(worst[: max(0, len(found) - keep)])


def cut_off(found: Sequence[Track]) -> bool:
    """True if every neighbour has gone too long without delivering a new transaction. The fault then probably lies with
    the node or the network, not with the neighbours."""
    return bool(found) and all(row.is_overdue for row in found)


def turned(before: Sequence[Track], after: Sequence[Track]) -> tuple[Track, ...]:
    old = {row.neighbour.uri: row.state is State.DEAD for row in before}
    return tuple(row for row in after if old.get(row.neighbour.uri, False) != (row.state is State.DEAD))


def sparkline(values: Sequence[int]) -> str:
    """One bar per value, scaled to the maximum; all zeros give a flat line."""
    peak = max(values, default=0)
    if peak <= 0:
        return BARS[0] * len(values)
    return "".join(BARS[min(len(BARS) - 1, max(0, value) * (len(BARS) - 1) // peak)] for value in values)


def _new_transactions(before: Counters, after: Counters) -> int:
    """The number of new transactions that a neighbour delivered between two polls. If the node's software does not
    count new transactions separately, all received ones are counted."""
    earlier, later = (each.get("new", each.get("all", 0)) for each in (before, after))
    if later < earlier:
        return later
    return later - earlier


def _went_back(before: Counters, after: Counters) -> bool:
    return any(after.get(name, value) < value for name, value in before.items())


def list_document(node: str, neighbours: Sequence[Neighbour]) -> dict[str, Any]:
    return {"node": node, "url": node, "neighbours": [asdict(one) for one in neighbours]}


def poll_document(node: str, at: str, found: Sequence[Track], removed: Sequence[str]) -> dict[str, Any]:
    """Build the JSON object that `nodegate neighbours watch` prints after each poll. Durations are in seconds."""
    return {
        "node": node,
        "url": node,
        "at": at,
        "cut_off": cut_off(found),
        "removed": list(removed),
        "neighbours": [
            asdict(row.neighbour)
            | {
                "state": row.state.value,
                "quiet_seconds": round(row.quiet, 1),
                "behind_seconds": round(row.behind, 1),
                "per_minute": {name: round(rate, 1) for name, rate in row.per_minute.items()},
                "news": list(row.news),
            }
            for row in found
        ],
    }
