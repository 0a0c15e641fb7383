"""A request's attempts at nodes, from the access log. Pure.

HAProxy's own retries share one line. Each attempt of the relay has a line, with the same id as the other calls of its
batch or WebSocket. Nothing marks a discarded attempt's line, so it is found from the `tried` field of a later one."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence

from pydantic import Field

from nodegate.common.model.call_stats import RetryReason
from nodegate.core.access_line import AccessLine
from nodegate.core.views.models import View

Attempts = tuple[tuple[str, str], ...]
"""Nodes and reasons, in order."""

MAX_PAUSE = 5.0
"""Seconds between the end of an attempt and the start of a later one."""

MAX_CANDIDATES = 100
"""Lines that are examined for one attempt. A WebSocket may have thousands of similar ones."""

REASONS: Mapping[str, str] = {
    RetryReason.FAILED: "gave no response, or status 502 or 503",
    RetryReason.BROKEN: "broke off its response",
    RetryReason.INVALID: "returned a status, content type or encoding that its API does not have",
    RetryReason.INTERNAL: "returned an internal error",
    RetryReason.MISSING: "lacked data that it should have",
    RetryReason.PRUNED: "does not keep the data",
    RetryReason.UNSUPPORTED: "does not offer the method",
    RetryReason.REFUSED: "refused the gateway's key, or its quota is exhausted",
    RetryReason.BEHIND: "did not have the item yet",
    RetryReason.OLDER: "may have been behind what the client has seen",
    RetryReason.ELSEWHERE: "returned a status in the method's retry_statuses",
}


class Attempt(View):
    """One attempt of a request at a node."""

    node: str | None
    reason: str | None = Field(description="why it was discarded; null for the last attempt")
    text: str


def earlier_attempts(line: AccessLine) -> Attempts:
    """The node and reason of the attempts before the line's own. A line also lists its own attempt if HAProxy has
    rejected the response, but could not retry. A node that was behind may really have had two attempts."""
    tried = line.discarded
    if tried and tried[-1][1] in {RetryReason.BEHIND, RetryReason.OLDER}:
        return tried
    return _before_node(line)


def attempts_of(line: AccessLine, outcome: str) -> tuple[Attempt, ...]:
    """The discarded attempts and the line's own, which `outcome` describes. Empty if none was discarded."""
    discarded = [
        Attempt(node=node, reason=reason, text=f"{node} {REASONS.get(reason, 'was tried')} ({reason})")
        for node, reason in earlier_attempts(line)
    ]
    return (*discarded, Attempt(node=line.node, reason=None, text=outcome)) if discarded else ()


def superseded(lines: Sequence[AccessLine]) -> set[int]:
    """The positions of the lines whose attempt another line has repeated. Their order does not matter."""
    earlier = defaultdict[tuple[object, ...], deque[int]](lambda: deque(maxlen=MAX_CANDIDATES))
    found = set[int]()
    for position, line in sorted(enumerate(lines), key=lambda each: (each[1].at, len(_before_node(each[1])))):
        tried = earlier_attempts(line)
        # The last attempts in `tried` may be HAProxy's retries within this line.
        for number in reversed(range(len(tried))):
            similar = earlier[line.id, line.method, tried[:number], tried[number][0]]
            candidates = [
                index
                for index in reversed(similar)
                if index not in found and _may_be_attempt(lines[index], line, tried[number:])
            ]
            if candidates:
                found.add(max(candidates, key=lambda index: _has_failed(lines[index])))
                break
        for before in {tried, _before_node(line)}:
            earlier[line.id, line.method, before, line.node].append(position)
    return found


def _before_node(line: AccessLine) -> Attempts:
    """The line's discarded attempts, without the last one if that was at its own node."""
    tried = line.discarded
    return tried[:-1] if tried and tried[-1][0] == line.node else tried


def _may_be_attempt(earlier: AccessLine, line: AccessLine, tried: Attempts) -> bool:
    """Whether `earlier` fits the first of `tried`, which are the last attempts before `line`."""
    if line.at - earlier.at - (earlier.total_ms or 0) / 1000 > MAX_PAUSE:
        return False
    is_failure = tried[0][1] in {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID}
    if len(tried) <= (line.retries or 0):  # probably HAProxy's retry, which has no line
        return is_failure and _has_failed(earlier)
    return is_failure or earlier.verdict == "served"


def _has_failed(line: AccessLine) -> bool:
    ended_by_node = (line.termination or "").startswith(("S", "s"))
    return line.verdict == "failed" or (line.status or 0) >= 500 or ended_by_node
