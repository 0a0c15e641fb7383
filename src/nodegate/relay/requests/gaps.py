"""Finds what a result lacks, by its method's `partial` in the policy. Pure.

Most gaps show in the text. A list that begins or ends with the node's data does not show that, so it is only in doubt."""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import IntEnum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from nodegate.common.model import Heights, Retention
from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.node_errors import Classification, ErrorClass
from nodegate.haproxy.contract.result_rules import Argument, ResultRules

_MAX_HEIGHT_DIGITS = 19

_SPELLINGS = {"*": rb'[^"]*', ":": rb":\s*", ",": rb",\s*"}


class Worth(IntEnum):
    """What a response is, from best to worst."""

    RESULT = auto()
    CLIENTS_ERROR = auto()
    NOT_FOUND = auto()
    FAILURE = auto()


class Gaps(NamedTuple):
    """`missing` counts the gaps that the response shows. With a `reason`, another node may have more: one that is ahead
    (`BEHIND`), or only one with more history (`PRUNED`)."""

    worth: Worth = Worth.RESULT
    missing: int = 0
    is_in_doubt: bool = False
    reason: RetryReason | None = None

    def improves_on(self, earlier: Gaps) -> bool:
        """A result in doubt may be the shorter list, which has fewer gaps to show."""
        if earlier.is_in_doubt and self.worth is Worth.RESULT:
            return True
        return (self.worth, self.missing) < (earlier.worth, earlier.missing)


FAILURE = Gaps(Worth.FAILURE)


def argument(params: Any, path: Argument) -> Any:
    """The argument in a call's positional or named `params`; None if it is absent."""
    value = params if path else None
    for spellings in path:
        if isinstance(value, list):
            value = {str(position): item for position, item in enumerate(value)}
        if not isinstance(value, dict):
            return None
        value = next((value[name] for name in spellings if name in value), None)
    return value


def gaps_of_error(found: Classification) -> Gaps:
    if found.error_class is ErrorClass.NOT_FOUND:
        return Gaps(Worth.NOT_FOUND, reason=RetryReason.BEHIND)
    return FAILURE if found.outcome.is_fault or found.error_class is None else Gaps(Worth.CLIENTS_ERROR)


def gaps_of_result(rules: ResultRules, params: Any, text: bytes, heights: Heights, *, is_whole: bool) -> Gaps:
    has_parts = not rules.options or any(argument(params, path) is True for path in rules.options)
    new = _count(rules.new_texts, text)
    old = _count(rules.old_texts, text) if has_parts else 0
    may_lack_entry = has_parts and _differs(heights.receipts) and _count(rules.index_texts, text) > 0
    is_in_doubt = not is_whole or may_lack_entry or _is_page_in_doubt(rules, params, text, heights)
    reason = None
    if new:
        reason = RetryReason.BEHIND
    elif old or is_in_doubt:
        reason = RetryReason.PRUNED
    return Gaps(Worth.RESULT, new + old, is_in_doubt, reason)


def begins_early(rules: ResultRules, params: Any, heights: Heights) -> bool:
    """True for an ascending page that may begin before some node's data. A node that knows an id has all after it."""
    if not rules.cursor or argument(params, rules.descending) is True:
        return False
    cursor = argument(params, rules.cursor)
    if cursor is None:
        return _differs(_starts(rules, heights))
    if not rules.cursor_is_height or not _differs(heights.blocks):
        return False
    if not str(cursor).isdecimal() or len(str(cursor)) > _MAX_HEIGHT_DIGITS:
        return True  # a node may read more spellings of a number
    # Nodes go on pruning between two probes, so only the newer half of what they all had is safe.
    common = heights.blocks.old
    return int(cursor) < common + max(0, (heights.head or 0) - common) // 2


def reaches_head(rules: ResultRules, params: Any) -> bool:
    """Whether the result may change with new blocks."""
    is_older_page = argument(params, rules.descending) is True and argument(params, rules.cursor) is not None
    return rules.is_current and not is_older_page


def _is_page_in_doubt(rules: ResultRules, params: Any, text: bytes, heights: Heights) -> bool:
    if not rules.cursor:
        return False
    is_last = not rules.last_page or _count((rules.last_page,), text) > 0
    if argument(params, rules.descending) is True:
        return is_last and _differs(_starts(rules, heights))
    if not rules.cursor_is_height:
        return begins_early(rules, params, heights)
    # A page of heights that lacks any is shorter, and so is the last one.
    return is_last and (begins_early(rules, params, heights) or _ends_early(rules, params, text, heights))


def _ends_early(rules: ResultRules, params: Any, text: bytes, heights: Heights) -> bool:
    """True if an ascending page ends before the pool's head. That shows even if a node has pruned more than is known."""
    if not rules.height_field or not _differs(heights.blocks):
        return False
    cursor = int(argument(params, rules.cursor))  # any other one begins early
    return cursor + _count((f'"{rules.height_field}":',), text) < (heights.head or 0)


def _starts(rules: ResultRules, heights: Heights) -> Retention:
    """Where the nodes' copies of the list begin."""
    return heights.blocks if rules.cursor_is_height else heights.receipts


def _differs(starts: Retention) -> bool:
    return starts.old > starts.first


def _count(texts: Sequence[str], response: bytes) -> int:
    return sum(1 for text in texts for _ in _pattern(text).finditer(response))


@lru_cache(maxsize=256)
def _pattern(text: str) -> re.Pattern[bytes]:
    """A proxy in front of a node may add spaces."""
    return re.compile(b"".join(_SPELLINGS.get(char) or re.escape(char.encode()) for char in text))
