"""The outcomes of clients' JSON-RPC and REST calls at nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.base.times import Instant


class CallOutcome(StrEnum):
    """The outcome of a call at a node: success, the client's error, or a type of failure of the node. The guard derives
    it from the response (`failover/classify.zig`)."""

    OK = "ok"
    CLIENT = "client"
    """An error that is returned to the client without a retry. Either every node would return it, or the call must not
    be repeated, for example because it is so heavy that it hit the node's own timeout."""
    UNSUPPORTED = "unsupported"  # the node does not offer the method
    PRUNED = "pruned"  # the node says that it does not keep the data
    MISSING = "missing"  # the node lacks state, a block or receipts
    INTERNAL = "internal"
    REFUSED = "refused"  # a provider refuses the key, or its plan is exhausted
    INVALID = "invalid"
    """A third party's response does not conform to its API (`config/backend/screening.py`)."""
    TIMEOUT = "timeout"  # no complete response came in time (`config/backend/timeouts.py`)

    @property
    def is_fault(self) -> bool:
        """True if another node may succeed with the same call."""
        return self not in {CallOutcome.OK, CallOutcome.CLIENT}

    @property
    def is_defect(self) -> bool:
        """True for a failure that is the node's fault, except for an unsupported method or pruned data, which result
        from its configuration. Only these failures can get a node ejected."""
        return self.is_fault and self not in {CallOutcome.UNSUPPORTED, CallOutcome.PRUNED}


@dataclass(frozen=True, slots=True, kw_only=True)
class CallCount:
    """The number of calls of one method that had the same outcome at one node. For batches, `method` is `batch`."""

    node_id: str
    method: str
    outcome: CallOutcome
    count: int
    confirmed: bool = False
    """True if another node has since succeeded with these calls, which proves that this node was at fault. The same
    calls were already reported in an entry without this flag."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodStats:
    """Statistics of the calls of one method at one node. The `recent_` fields are decaying sums, in which older calls
    weigh less; `at` is the time of their last update."""

    at: Instant
    outcomes: Mapping[CallOutcome, int] = field(default_factory=dict)
    """The number of calls with each outcome since the daemon started."""
    faults: int = 0
    """The number of failed calls that another node then served, since the daemon started."""
    recent_calls: float = 0.0
    recent_errors: float = 0.0
    recent_defects: float = 0.0


CallStats = Mapping[str, Mapping[str, MethodStats]]
"""Call statistics by node id and method."""


class RetryReason(StrEnum):
    """Why a node's response was discarded and the request retried. Members without a comment mean the same as the
    `CallOutcome` member of that name."""

    FAILED = "failed"  # no response, or status 502 or 503
    BROKEN = "broken"  # the response broke off
    INTERNAL = "internal"
    MISSING = "missing"
    PRUNED = "pruned"
    UNSUPPORTED = "unsupported"
    REFUSED = "refused"
    INVALID = "invalid"
    BEHIND = "behind"  # the node did not have the item yet
    OLDER = "older"
    """The node may not have reached a block that the client has already seen, or it lacked the newest logs of the
    requested range."""
    ELSEWHERE = "elsewhere"
    """The response has an HTTP status (`retry_statuses`) or an error message (`Responses.unready`) that is configured
    to cause a retry on another node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RescueCount:
    """The number of requests that failed at first and then succeeded on a retry. `node_id` and `reason` describe the
    first failed attempt; `node_id` is None if that node no longer exists."""

    pool: str
    node_id: str | None
    reason: RetryReason
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Rescues:
    """The requests that a retry has rescued since the daemon started. A pool's counts include those of its former
    nodes."""

    by_pool: Mapping[str, Mapping[RetryReason, int]] = field(default_factory=dict)
    by_node: Mapping[str, Mapping[RetryReason, int]] = field(default_factory=dict)

    @property
    def total(self) -> Mapping[RetryReason, int]:
        return sum(map(Counter, self.by_pool.values()), Counter[RetryReason]())

    def with_counts(self, counts: Iterable[RescueCount], node_ids: Container[str]) -> Rescues:
        """Return a copy with `counts` added. Its per-node counts are limited to the nodes in `node_ids`."""
        by_pool = dict(self.by_pool)
        by_node = dict(self.by_node)
        for each in counts:
            added = Counter({each.reason: each.count})
            by_pool[each.pool] = Counter(by_pool.get(each.pool, {})) + added
            if each.node_id is not None:
                by_node[each.node_id] = Counter(by_node.get(each.node_id, {})) + added
        return Rescues(by_pool=by_pool, by_node={name: by_node[name] for name in by_node if name in node_ids})
