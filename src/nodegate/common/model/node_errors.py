"""What the errors of nodes mean. Each policy has a table that gives an error its class (`core.policy.error_table`)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from nodegate.common.model.call_stats import CallOutcome
from nodegate.common.model.times import Instant


class ErrorClass(StrEnum):
    """The meaning of a JSON-RPC error. docs/reference/node-errors.md describes each."""

    CLIENT = "client"
    TIMEOUT = "timeout"
    NOT_FOUND = "not-found"
    MISSING = "missing"
    PRUNED = "pruned"
    UNSUPPORTED = "unsupported"
    INTERNAL = "internal"
    UNAVAILABLE = "unavailable"
    RANGE_LIMIT = "range-limit"
    RESULT_LIMIT = "result-limit"
    RATE_LIMIT = "rate-limit"
    PLAN = "plan"
    KNOWN = "known"
    MAYBE_KNOWN = "maybe-known"


ACCOUNT_LIMITS = frozenset({ErrorClass.RATE_LIMIT, ErrorClass.PLAN})
"""The classes of errors that concern the account at a provider, not the call."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Classification:
    """What a node's response says, according to an error table."""

    outcome: CallOutcome
    error_class: ErrorClass | None = None
    """The error's class; None if the response is no JSON-RPC error, and its HTTP status has no class."""
    entry: int | None = None
    """The index of the entry that matches, in the policy's `errors`."""
    limit: int | None = None
    """The limit that the error states: blocks for a range limit, otherwise results."""
    suggested_blocks: int | None = None
    """The length of the block range that the error suggests."""
    is_throttling: bool = False
    """Whether the response starts a cooldown if it comes from a provider."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CodedError:
    """An entry of the common error table that matches by error code. HAProxy applies these in pools whose responses the
    guard does not read."""

    codes: tuple[int, ...]
    messages: tuple[str, ...]
    """Patterns for the error's message, whose only special character is `*`; empty for any message."""
    is_throttling: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class UnmatchedError:
    """An error that a node has returned, and that no specific entry of the error table matches. `message` and `data`
    are patterns."""

    node_id: str
    code: int | None
    message: str
    data: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Occurrences:
    count: int
    last: Instant


UnmatchedErrors = Mapping[UnmatchedError, Occurrences]

MAX_UNMATCHED_PER_NODE = 50
MAX_UNMATCHED = 2000


def with_occurrences(
    known: UnmatchedErrors, counts: Mapping[UnmatchedError, int], now: Instant
) -> UnmatchedErrors:
    """Add `counts` to the `known` errors. Over the size limits, the rarest errors are dropped, so that messages which a
    client provokes cannot displace frequent ones."""
    merged = dict(known)
    for error, count in counts.items():
        earlier = 0
        if error in known:
            earlier = known[error].count
        merged[error] = Occurrences(count=earlier + count, last=now)
    kept: dict[UnmatchedError, Occurrences] = {}
    by_node = Counter[str]()
    for error, seen in sorted(merged.items(), key=lambda each: (-each[1].count, -each[1].last)):
        if by_node[error.node_id] < MAX_UNMATCHED_PER_NODE and len(kept) < MAX_UNMATCHED:
            by_node[error.node_id] += 1
            kept[error] = seen
    return kept
