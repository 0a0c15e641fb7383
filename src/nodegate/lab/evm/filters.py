"""Log filters as geth reads and applies them (`eth/filters`). Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from nodegate.lab.outcomes import rpc_rejection

_INVALID_PARAMS = -32602
_MAX_TOPICS = 4

Matcher = Callable[[Mapping[str, Any]], bool]


def matcher_of(criteria: object) -> Matcher:
    """The test of a log against a filter's `address` and `topics`. Raises Rejected."""
    if not isinstance(criteria, dict) or not isinstance(positions := criteria.get("topics") or [], list):
        raise rpc_rejection(_INVALID_PARAMS, "invalid argument 0: json: cannot unmarshal the filter")
    if "pending" in (criteria.get("fromBlock"), criteria.get("toBlock")):
        raise rpc_rejection(_INVALID_PARAMS, "pending logs are not supported")
    if len(positions) > _MAX_TOPICS:
        raise rpc_rejection(_INVALID_PARAMS, "exceed max topics")
    addresses = _one_of(criteria.get("address"), 40, "invalid argument 0: invalid address")
    topics = [_one_of(each, 64, "invalid argument 0: invalid topic(s)") for each in positions]

    def matches(log: Mapping[str, Any]) -> bool:
        pairs = [(log["address"], addresses), *zip(log["topics"], topics, strict=False)]
        return len(topics) <= len(log["topics"]) and all(
            not allowed or own in allowed for own, allowed in pairs
        )

    return matches


def _one_of(given: object, digits: int, error: str) -> set[str]:
    """The allowed values; empty for any."""
    values = given if isinstance(given, list) else [given]
    if None in values:
        return set()
    if not all(
        isinstance(each, str) and re.fullmatch(f"(?i)0x[0-9a-f]{{{digits}}}", each) for each in values
    ):
        raise rpc_rejection(_INVALID_PARAMS, error)
    return {str(each).lower() for each in values}
