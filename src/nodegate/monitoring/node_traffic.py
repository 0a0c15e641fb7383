"""Each node's recent requests and errors, as differences of counters that only ever grow."""

from __future__ import annotations

from collections import Counter, deque
from typing import NamedTuple

from nodegate.model import Snapshot


class Traffic(NamedTuple):
    """A node's requests in some period, and how many of them failed there, even if a retry succeeded elsewhere."""

    requests: int
    errors: int


class _Totals(NamedTuple):
    """Running totals of requests and errors, by node id. `http_errors` are the errors that HAProxy counts, including
    attempts that were retried or duplicated to another node. `rpc_errors` are the JSON-RPC errors that are the node's
    fault."""

    requests: Counter[str]
    http_errors: Counter[str]
    rpc_errors: Counter[str]


class NodeTraffic:
    """Computes each node's recent requests and errors from running totals. It keeps the last two samples of the totals,
    so "recent" covers between one and two sampling intervals."""

    def __init__(self) -> None:
        self._samples: deque[_Totals] = deque(maxlen=2)
        self._pid: int | None = None

    def observe(self, snapshot: Snapshot, *, sample: bool) -> None:
        """Take a sample if `sample` is set, and whenever HAProxy has a new process, whose counters start at zero."""
        if snapshot.running is None:
            return
        if snapshot.running.pid != self._pid:
            self._pid = snapshot.running.pid
            self._samples.clear()
        if sample or not self._samples:
            self._samples.append(_totals(snapshot))

    def recent(self, snapshot: Snapshot) -> dict[str, Traffic]:
        """The traffic since the older sample, by node id. Nodes without requests are left out."""
        if snapshot.running is None or snapshot.running.pid != self._pid:
            return {}
        requests, http_errors, rpc_errors = (
            now - before for now, before in zip(_totals(snapshot), self._samples[0], strict=True)
        )
        # Take the larger error count rather than the sum, because one response can be both an HTTP and an RPC error.
        # Limit the result to the number of requests, because one request can fail at several connection attempts.
        return {
            node_id: Traffic(count, min(count, max(http_errors[node_id], rpc_errors[node_id])))
            for node_id, count in requests.items()
        }


def _totals(snapshot: Snapshot) -> _Totals:
    assert snapshot.running is not None
    totals = _Totals(Counter(), Counter(), Counter())
    servers = snapshot.running.routing.servers
    for key, traffic in snapshot.running.traffic.items():
        if traffic.requests and key in servers:
            totals.requests[servers[key].node_id] += traffic.requests
            totals.http_errors[servers[key].node_id] += traffic.errors
    for node_id, methods in snapshot.calls.items():
        totals.rpc_errors[node_id] = sum(
            count
            for stats in methods.values()
            for outcome, count in stats.outcomes.items()
            if outcome.is_defect
        )
    return totals
