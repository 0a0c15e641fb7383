"""`retry_statuses`: data that only some nodes have, such as blobs, is looked for at one node after another."""

from __future__ import annotations

from nodegate.common.model.lanes import LaneConfig
from nodegate.haproxy.config.firewall import failover
from nodegate.haproxy.config.language.conditions import cond, from_guard
from nodegate.haproxy.config.language.syntax import Words

MIN_RETRIES = 5
"""In a lane whose methods all have such statuses, since a single node may have the data."""


def rules(lane: LaneConfig | None) -> tuple[Words, ...]:
    return tuple(
        failover.elsewhere(*cond("status", *statuses), *cond(from_guard("method"), "-m", "str", method))
        for method, statuses in (lane.retry_statuses if lane else ())
    )


def retries(configured: int, lane: LaneConfig | None) -> int:
    """The lane's retries, given the pool's; 0 stays 0."""
    searches = lane is not None and 0 < len(lane.methods) == len(lane.retry_statuses)
    return max(configured, MIN_RETRIES) if configured and searches else configured
