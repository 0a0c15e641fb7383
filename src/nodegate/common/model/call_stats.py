"""The outcomes of clients' JSON-RPC and REST calls at nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model.times import Instant


class CallOutcome(StrEnum):
    """What a node's response says about the node. The guard classifies it (`failover/classify.zig`)."""

    OK = "ok"
    CLIENT = "client"  # an error that any node would return, or that must not be repeated, such as a timeout
    UNSUPPORTED = "unsupported"  # the node does not offer the method
    PRUNED = "pruned"  # the node says that it does not keep the data
    MISSING = "missing"  # the node lacks state, a block or receipts
    INTERNAL = "internal"  # an internal error
    REFUSED = "refused"  # a provider refuses the key, or its plan is exhausted

    @property
    def is_fault(self) -> bool:
        """True if another node may succeed with the same call."""
        return self not in {CallOutcome.OK, CallOutcome.CLIENT}

    @property
    def is_defect(self) -> bool:
        """True for a fault that the node's configuration does not explain. Only these can get it ejected."""
        return self in {CallOutcome.MISSING, CallOutcome.INTERNAL, CallOutcome.REFUSED}


@dataclass(frozen=True, slots=True, kw_only=True)
class CallCount:
    """A number of calls of `method` (or `batch`) with one outcome at a node. With `confirmed`, they are counted a second
    time, as faults, because another node has succeeded with them."""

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
"""By node id and method."""
