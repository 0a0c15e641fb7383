"""Finds contradictions between two results. Pure.

The cache's `is_same` asks whether one result can replace the other, and in doubt says no. Here doubt must favour the
node, so only values that both results have can differ.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from nodegate.nodes.kinds.audits import KindAudits
from nodegate.relay.audits.samples import compact

MAX_EXCERPT_CHARS = 600
MAX_VALUE_CHARS = 80


@dataclass(frozen=True, slots=True)
class Comparison:
    """Compares only `fields`. Strings that match `unknown` count as missing."""

    kind: KindAudits
    fields: frozenset[str]
    unknown: str | None = None

    def known(self, value: Any) -> Any:
        """The part of the value that can be compared; None if there is none."""
        if isinstance(value, dict):
            parts = ((name, self._known_field(value, name)) for name in value if name in self.fields)
            return {name: part for name, part in parts if part is not None} or None
        if isinstance(value, list):
            return [self.known(each) for each in value] or None
        if isinstance(value, str) and self.unknown is not None and re.fullmatch(self.unknown, value):
            return None
        return value

    def list_in(self, record: Any, name: str) -> list[Any] | None:
        """A record's list, unless it may have been pruned."""
        if not isinstance(record, dict) or not isinstance(items := record.get(name), list):
            return None
        if items or normal(record.get(self.kind.empty_if_zero.get(name))) == normal(0):
            return items
        return None

    def _known_field(self, record: dict[str, Any], name: str) -> Any:
        if record[name] == []:
            return self.list_in(record, name)
        value = self.known(record[name])
        if name in self.kind.unordered and isinstance(value, list):
            return sorted(value, key=lambda each: compact(normal(each)))
        return value


def normal(value: Any) -> Any:
    """The value in one notation: node software differs in case, in padding, and in how it writes numbers."""
    if isinstance(value, dict):
        return {name: normal(each) for name, each in value.items()}
    if isinstance(value, list):
        return [normal(each) for each in value]
    if isinstance(value, str) and re.fullmatch("-?[0-9]{1,40}", value):
        value = int(value)
    if isinstance(value, int):
        value = hex(value)
    if isinstance(value, str) and value.startswith(("0x", "0X")):
        return "0x" + value[2:].lower().lstrip("0")
    return value


def differences(claimed: Any, expected: Any, path: str = "result") -> Iterator[str]:
    """Describes each contradiction between the `known` parts of two values."""
    if claimed == expected:
        return
    if isinstance(claimed, dict) and isinstance(expected, dict):
        for name in claimed:
            yield from differences(claimed[name], expected.get(name), f"{path}.{name}")
    elif isinstance(claimed, list) and isinstance(expected, list):
        if len(claimed) != len(expected):
            yield f"{path} has {len(claimed)} items instead of {len(expected)}"
        for index, (mine, theirs) in enumerate(zip(claimed, expected, strict=False)):
            yield from differences(mine, theirs, f"{path}.{index}")
    elif (
        isinstance(claimed, str | int)
        and isinstance(expected, str | int)
        and normal(claimed) != normal(expected)
    ):
        first, second = excerpts(claimed, expected, MAX_VALUE_CHARS)
        yield f"{path} is {first} instead of {second}"


def excerpts(first: Any, second: Any, limit: int = MAX_EXCERPT_CHARS) -> tuple[str, str]:
    """Both values as JSON, around their first difference."""
    texts = [compact(first), compact(second)]
    start = 0
    if max(map(len, texts)) > limit:
        unequal = (index for index, pair in enumerate(zip_longest(*texts)) if pair[0] != pair[1])
        start = max(0, next(unequal, 0) - limit // 2)
    return excerpt(texts[0], start, limit), excerpt(texts[1], start, limit)


def excerpt(text: str, start: int = 0, limit: int = MAX_EXCERPT_CHARS) -> str:
    before = "..." if start else ""
    after = "..." if start + limit < len(text) else ""
    return before + text[start : start + limit] + after
