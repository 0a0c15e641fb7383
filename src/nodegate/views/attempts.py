"""Reconstructs a request's attempts at nodes from the access log. Pure.

HAProxy's own retries share one log line. Each attempt of the relay has its own line, with the same id as the other
calls of its batch or WebSocket. The line of an attempt that the relay has discarded looks like any other. It is
recognised only because the retry's line names its node in the field `tried`.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence

from pydantic import Field

from nodegate.model.access_line import AccessLine
from nodegate.model.call_stats import RetryReason
from nodegate.views.models import View

Attempts = tuple[tuple[str, str], ...]
"""A request's discarded attempts in order, each as (node, reason for discarding it)."""

MAX_PAUSE = 5.0
"""The longest pause, in seconds, between two log lines that can still be attempts of the same call."""

MAX_CANDIDATES = 100
"""The most log lines that are searched for a discarded attempt. A WebSocket may have thousands of similar lines."""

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
    RetryReason.ELSEWHERE: "returned a status in the method's retry_statuses, or was not synchronised",
}


class Attempt(View):
    """One attempt of a request at a node."""

    node: str | None
    reason: str | None = Field(description="why it was discarded; null for the last attempt")
    text: str


def earlier_attempts(line: AccessLine) -> Attempts:
    """Return (node, reason) for each attempt that came before the one that a log line records.

    These are the attempts that the line lists as discarded. If HAProxy rejected a response but could not retry, that
    list ends with the line's own attempt. So a last entry that names the line's own node is left out. The exception is
    an entry that says the node was behind, because a lagging node may really be tried again once it has caught up.
    """
    tried = line.discarded
    if tried and tried[-1][1] in {RetryReason.BEHIND, RetryReason.OLDER}:
        return tried
    return _before_node(line)


def attempts_of(line: AccessLine, outcome: str) -> tuple[Attempt, ...]:
    """Return all attempts of a logged request, in order; none unless an attempt was discarded.

    - `outcome`: the description of the last attempt."""
    discarded = [
        Attempt(node=node, reason=reason, text=f"{node} {REASONS.get(reason, 'was tried')} ({reason})")
        for node, reason in earlier_attempts(line)
    ]
    return (*discarded, Attempt(node=line.node, reason=None, text=outcome)) if discarded else ()


def superseded(lines: Sequence[AccessLine]) -> set[int]:
    """Return the indexes of the log lines whose attempt was discarded and retried in another line. The lines may be in
    any order."""
    earlier = defaultdict[tuple[object, ...], deque[int]](lambda: deque(maxlen=MAX_CANDIDATES))
    found = set[int]()
    for position, line in sorted(enumerate(lines), key=lambda each: (each[1].at, len(_before_node(each[1])))):
        tried = earlier_attempts(line)
        # Find the log line of the attempt that this line has retried. Go through its discarded attempts from the last
        # to the first, because those that HAProxy retried by itself have no line of their own.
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
    """Return the (node, reason) pairs of a log line's discarded attempts. The last pair is left out if it names the
    node of the line's final attempt, because both may be the same attempt."""
    tried = line.discarded
    return tried[:-1] if tried and tried[-1][0] == line.node else tried


def _may_be_attempt(earlier: AccessLine, line: AccessLine, tried: Attempts) -> bool:
    """Return whether an earlier log line could record a discarded attempt of a later line.

    - `tried`: the later line's discarded attempts, beginning with the one in question."""
    if line.at - earlier.at - (earlier.total_ms or 0) / 1000 > MAX_PAUSE:
        return False
    is_failure = tried[0][1] in {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID}
    # If HAProxy's own retries in the later line can account for the discarded attempt, that attempt may have no log
    # line of its own. The earlier line would then belong to another call. So require stronger evidence: the attempt was
    # discarded as a failure, and the earlier line records a failure too.
    if len(tried) <= (line.retries or 0):
        return is_failure and _has_failed(earlier)
    return is_failure or earlier.verdict == "served"


def _has_failed(line: AccessLine) -> bool:
    ended_by_node = (line.termination or "").startswith(("S", "s"))
    return line.verdict == "failed" or (line.status or 0) >= 500 or ended_by_node
