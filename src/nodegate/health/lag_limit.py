"""Converts a lag limit in seconds (`Criteria.lag_seconds`) to a limit in blocks.

The limit is the number of blocks that the pool has added in that time. Dividing by an average block time would give the
same on a steady chain, but would be far too high long after a burst of blocks. The blocks are counted at the quorum
height and by the gateway's own clock, so that no single node can change the result.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import replace

from nodegate.health.samples import Sample
from nodegate.model import Criteria, Instant, PoolView, Seconds

MIN_LAG_HEIGHTS = 2
"""The smallest lag limit in blocks on a slow chain, unless the kind's `max_lag` is lower. A short reorg or one slow
block must not eject a node."""

MAX_HEIGHTS_PER_SECOND = 20
"""The highest plausible block rate, above that of the fastest known chains. Faster progress is a burst, or nodes that
are catching up."""


def with_lag_limit(view: PoolView, criteria: Criteria, votes: Collection[Sample]) -> PoolView:
    """Return the pool's state with its lag limit, `max_lag`, adapted to the chain's recent block rate.

    The returned state also records the current height, from which later calls measure the rate.
    """
    window = criteria.lag_seconds
    if window is None or criteria.max_lag is None or view.height is None or view.height_at is None:
        return replace(view, criteria=criteria, recent_heights=())
    start = max((vote.at for vote in votes), default=view.height_at) - window
    heights = _since(start, view.recent_heights, (view.height_at, view.height))
    first_at, first_height = heights[0]
    added = view.height - first_height
    # Just after the daemon's start, heights have been recorded for less than `lag_seconds`. The number of blocks added
    # in that time is then estimated from block timestamps.
    if first_at > start:
        added = max(added, _added_by_timestamps(view.height, votes, window))
    added = min(added, math.ceil(window * MAX_HEIGHTS_PER_SECOND))
    least = criteria.max_lag
    if view.step is not None:
        least = min(least, max(MIN_LAG_HEIGHTS, math.ceil(window / view.step)))
    return replace(view, criteria=replace(criteria, max_lag=max(least, added)), recent_heights=heights)


def _since(
    start: float, heights: tuple[tuple[Instant, int], ...], latest: tuple[Instant, int]
) -> tuple[tuple[Instant, int], ...]:
    """Return a pool's recent (time, height) pairs, with `latest` appended and old pairs dropped. Of the pairs up to the
    time `start`, only the last is kept, because it gives the height at `start`."""
    if latest not in heights[-1:]:
        heights = (*heights, latest)
    earlier = sum(at <= start for at, _ in heights)
    return heights[max(0, earlier - 1) :]


def _added_by_timestamps(height: int, votes: Collection[Sample], window: Seconds) -> int:
    """Estimate how many blocks the chain added in the `window` seconds before block `height`, from the timestamps of
    lagging nodes' latest blocks."""
    times = {vote.height: vote.head_time for vote in votes if vote.head_time is not None}
    if height not in times:
        return 0
    added = 0
    for other, head_time in times.items():
        age = times[height] - head_time
        is_plausible = height - other <= age * MAX_HEIGHTS_PER_SECOND
        if is_plausible and age <= window:
            added = max(added, height - other)
    return added
