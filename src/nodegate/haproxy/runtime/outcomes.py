"""Collects the guard's counts of call outcomes (`guard/failover/binding.zig`) from the running HAProxy."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from nodegate.common.model import Instant, Routing
from nodegate.common.model.call_stats import CallCount, CallOutcome
from nodegate.common.model.lanes import pool_and_lane
from nodegate.common.model.node_errors import UnmatchedError, UnmatchedErrors, with_occurrences
from nodegate.haproxy.runtime.socket import RuntimeSocket

TAKE_COUNTS = "nodegate outcomes"

_OUTCOMES = {
    prefix + outcome: (outcome, bool(prefix)) for outcome in CallOutcome for prefix in ("", "confirmed-")
}


class Collected(NamedTuple):
    """The calls at nodes, and how often quorum reads have disagreed, by pool and report (`relay.requests.quorum`)."""

    calls: tuple[CallCount, ...]
    disagreements: Mapping[tuple[str, str], int]


class OutcomeCounters:
    """`unmatched` has the errors without an entry in the error table that `take` has collected, most frequent first."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self.unmatched: UnmatchedErrors = {}

    async def take(self, routing: Routing) -> Collected:
        """What was counted since the last call, for the servers of `routing`. Raises Unavailable."""
        (reply,) = await self._runtime.send([TAKE_COUNTS])
        collected, unmatched = parse_counts(reply, routing)
        if unmatched:
            self.unmatched = with_occurrences(self.unmatched, unmatched, Instant(time.time()))
        return collected


def parse_counts(reply: str, routing: Routing) -> tuple[Collected, Counter[UnmatchedError]]:
    """Parse lines `COUNT BACKEND SERVER OUTCOME SUBJECT`. An HAProxy without the command prints its help: no counts."""
    rows = [row for line in reply.splitlines() if len(row := line.split(" ", 4)) == 5 and row[0].isdecimal()]
    servers = routing.servers.values() if rows else ()
    node_ids = {(each.backend, each.host or each.name): each.node_id for each in servers}
    calls = []
    disagreements = Counter[tuple[str, str]]()
    unmatched = Counter[UnmatchedError]()
    for count, backend, server, name, subject in rows:
        if name == "quorum":
            disagreements[pool_and_lane(backend)[0], subject] += int(count)
        elif name == "unmatched" and (node_id := node_ids.get((backend, server))):
            code, message, data = subject.split("|")
            error = UnmatchedError(
                node_id=node_id, code=int(code) if code else None, message=message, data=data
            )
            unmatched[error] += int(count)
        elif name in _OUTCOMES and (node_id := node_ids.get((backend, server))):
            outcome, confirmed = _OUTCOMES[name]
            calls.append(
                CallCount(
                    node_id=node_id, method=subject, outcome=outcome, count=int(count), confirmed=confirmed
                )
            )
    return Collected(tuple(calls), disagreements), unmatched
