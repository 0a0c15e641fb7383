"""The outcomes of clients' JSON-RPC and REST calls at nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model.times import Instant


class CallOutcome(StrEnum):
    """What a node's response says about the node. The guard classifies it (`failover/classify.zig`)."""

    OK = "ok"
    CLIENT = (
        "client"  # an error that any node would return, or that must not be repeated, such as its own timeout
    )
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
        """True for a fault that the node's configuration does not explain. Only such faults can get a node ejected."""
        return self.is_fault and self not in {CallOutcome.UNSUPPORTED, CallOutcome.PRUNED}


@dataclass(frozen=True, slots=True, kw_only=True)
class CallCount:
    """A number of calls of `method` (or `batch`) with one outcome at a node.

    An entry with `confirmed` repeats calls that were already counted: another node has since succeeded with them, which
    proves that this node was at fault."""

    node_id: str
    method: str
    outcome: CallOutcome
    count: int
    confirmed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodStats:
    """The calls of one method at one node. `outcomes` and `faults` (the confirmed ones) are totals since the daemon
    started. In the `recent_` sums, as of `at`, older calls weigh less."""

    at: Instant
    outcomes: Mapping[CallOutcome, int] = field(default_factory=dict)
    faults: int = 0
    recent_calls: float = 0.0
    recent_errors: float = 0.0
    recent_defects: float = 0.0


CallStats = Mapping[str, Mapping[str, MethodStats]]
"""Call statistics by node id and method."""


class RetryReason(StrEnum):
    """Why an attempt at a node was discarded. Members without a comment mean the same as in `CallOutcome`."""

    FAILED = "failed"  # no response, or status 502 or 503
    BROKEN = "broken"  # the response broke off
    INTERNAL = "internal"
    MISSING = "missing"
    PRUNED = "pruned"
    UNSUPPORTED = "unsupported"
    REFUSED = "refused"
    INVALID = "invalid"
    BEHIND = "behind"  # the node did not have the item yet
    OLDER = "older"  # the node may have been behind what the client has seen, or lacked a range's newest logs
    ELSEWHERE = "elsewhere"  # a status in the method's `retry_statuses`, or a message in `Responses.unready`


@dataclass(frozen=True, slots=True, kw_only=True)
class RescueCount:
    """A number of requests that succeeded after a discarded attempt, with the node (None if it is gone) and the reason
    of the first such attempt."""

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
        """Add `counts`, and forget the nodes that are not among `node_ids`."""
        by_pool = dict(self.by_pool)
        by_node = dict(self.by_node)
        for each in counts:
            added = Counter({each.reason: each.count})
            by_pool[each.pool] = Counter(by_pool.get(each.pool, {})) + added
            if each.node_id is not None:
                by_node[each.node_id] = Counter(by_node.get(each.node_id, {})) + added
        return Rescues(by_pool=by_pool, by_node={name: by_node[name] for name in by_node if name in node_ids})
