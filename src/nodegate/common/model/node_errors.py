"""What the errors of nodes mean. Each policy has a table that gives an error its class (`core.policy.error_table`)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from nodegate.common.model.call_stats import CallOutcome


class ErrorClass(StrEnum):
    """The meaning of a JSON-RPC error. docs/reference/node-errors.md describes each."""

    CLIENT = "client"
    TIMEOUT = "timeout"
    NOT_FOUND = "not-found"
    MISSING = "missing"
    PRUNED = "pruned"
    UNSUPPORTED = "unsupported"
    INTERNAL = "internal"
    RANGE_LIMIT = "range-limit"
    RESULT_LIMIT = "result-limit"
    RATE_LIMIT = "rate-limit"
    PLAN = "plan"
    KNOWN = "known"
    MAYBE_KNOWN = "maybe-known"

    @property
    def is_size_limit(self) -> bool:
        """True if a call for less data may succeed."""
        return self in {ErrorClass.RANGE_LIMIT, ErrorClass.RESULT_LIMIT}


@dataclass(frozen=True, slots=True, kw_only=True)
class Classification:
    """What a node's response says, according to an error table."""

    outcome: CallOutcome
    error_class: ErrorClass | None = None
    """None if the response is no JSON-RPC error, and its status has no class."""
    entry: int | None = None
    """The index of the entry that matches, in the policy's `errors`."""
    limit: int | None = None
    """The limit that the error states: blocks for a range limit, otherwise results."""
    suggested_blocks: int | None = None
    """The length of the block range that the error suggests."""
    is_throttling: bool = False
    """From a provider, the response pauses it."""
