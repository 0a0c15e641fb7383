"""What the errors of nodes mean. Each policy has a table that gives an error its class (`policy.error_table`)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from nodegate.base.times import Instant
from nodegate.model.call_stats import CallOutcome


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
    """The meaning of a node's response, as determined by a policy's table of known node errors."""

    outcome: CallOutcome
    error_class: ErrorClass | None = None
    """The error's class; None if the response is no JSON-RPC error, and its HTTP status has no class."""
    entry: int | None = None
    """The index of the entry that matches, in the policy's `errors`."""
    limit: int | None = None
    """The limit that the node's error message names: a number of blocks for a range limit, and otherwise a number of
    results."""
    suggested_blocks: int | None = None
    """The length of the block range that the error suggests."""
    is_throttling: bool = False
    """Whether the response starts a cooldown if it comes from a provider."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CodedError:
    """A rule that recognises a node's error by its JSON-RPC code, taken from the error table that all policies share.
    HAProxy applies these rules in pools whose responses the guard does not read."""

    codes: tuple[int, ...]
    messages: tuple[str, ...]
    """Patterns for the error's message, whose only special character is `*`; empty for any message."""
    is_throttling: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class UnmatchedError:
    """A node's error that has no specific entry in the policy's table of known errors. `message` and `data` are
    generalised into patterns that an operator could add to that table, with `{number}` in place of numbers."""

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
