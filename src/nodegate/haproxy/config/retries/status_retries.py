"""Retries a request at one node after another while they return an HTTP status in its method's `retry_statuses`, such
as 404. This finds data that only some nodes have, such as blobs."""

from __future__ import annotations

from nodegate.haproxy.config.language.conditions import cond, from_guard
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.model.lanes import LaneConfig

MIN_RETRIES = 5
"""Minimum retries in a lane whose methods all search the nodes for rare data, such as blobs (`retry_statuses` in the
policy). It is high because only one node may have the data."""

METHODS_PER_LINE = 30
"""Maximum method names in one rule, because a configuration line has at most `syntax.MAX_WORDS` words."""


def rules(lane: LaneConfig | None, referrals: Referrals) -> tuple[Words, ...]:
    """Rules that try another node if a response's HTTP status, such as 404, is in the policy's `retry_statuses` for its
    method. Methods with the same statuses share a rule, because HAProxy evaluates each rule for every response.

    The relay also counts each list of blobs, because a short one counts like such a status."""
    if lane is None:
        return ()
    methods: dict[tuple[int, ...], list[str]] = {}
    for method, statuses in lane.retry_statuses:
        methods.setdefault(statuses, []).append(method)
    lines = []
    for statuses, names in methods.items():
        for start in range(0, len(names), METHODS_PER_LINE):
            is_method = cond(from_guard("method"), "-m", "str", *names[start : start + METHODS_PER_LINE])
            lines.append(referrals.review("elsewhere", *cond("status", *statuses), *is_method))
    if lane.blob_lists:
        is_method = cond(from_guard("method"), "-m", "str", *lane.blob_lists)
        lines.append(referrals.review("elsewhere", *cond("status", 200), *is_method))
    return tuple(lines)


def retries(configured: int, lane: LaneConfig | None) -> int:
    """Return a lane's number of retries. That is normally the `configured` one, but at least `MIN_RETRIES` if all of
    the lane's methods search the nodes for rare data (`retry_statuses` in the policy). A configured 0 always disables
    retries."""
    searches = lane is not None and 0 < len(lane.methods) == len(lane.retry_statuses)
    if configured and searches:
        return max(configured, MIN_RETRIES)
    return configured
