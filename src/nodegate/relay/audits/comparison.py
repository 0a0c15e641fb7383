"""Compares an audited node's result with another node's result for the same call. Pure.

Doubt favours the audited node: only values that both results have can contradict each other. The persistent cache has a
stricter comparison of its own, `cache.evidence.is_same`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from itertools import zip_longest
from typing import Any, NamedTuple

from nodegate.common.placeholders import dig
from nodegate.nodes.kinds.differences import Differences, normal
from nodegate.relay.audits.samples import compact

MAX_EXCERPT_CHARS = 600
MAX_VALUE_CHARS = 80


class CheckStatus(IntEnum):
    """How far another node's result supports the audited node's, ordered from the best case to the worst."""

    CONFIRMED = 0
    PARTLY_CONFIRMED = 1
    """The results agree, but the other node's lacks some of the audited fields."""
    UNVERIFIABLE = 2
    """The other node neither confirms nor disproves the result, although it should be able to confirm an honest one."""
    CONTRADICTED = 3


class Finding(NamedTuple):
    """The status of one comparison, with a description of the difference, if any."""

    status: CheckStatus
    text: str = ""


_EQUAL = Finding(CheckStatus.CONFIRMED)


@dataclass(frozen=True, slots=True)
class Comparison:
    """Compares selected fields of two nodes' results, and tolerates the known differences between correct nodes."""

    differences: Differences
    fields: frozenset[str]

    def comparable(self, value: Any, name: str = "") -> Any:
        """Strip a JSON value of the fields that audits do not compare, and return the rest, or None if nothing is left.
        `name` is the value's field name in its parent object."""
        if isinstance(value, dict):
            names = (each for each in value if each in self.fields)
            parts = (
                (each, self.list_in(value, each) if value[each] == [] else self.comparable(value[each], each))
                for each in names
                if not self.differences.proves_nothing(name, each)
            )
            return {each: part for each, part in parts if part is not None} or None
        if isinstance(value, list):
            return [self.comparable(each, name) for each in value] or None
        placeholder = self.differences.placeholders.get(name)
        if isinstance(value, str) and placeholder is not None and re.fullmatch(placeholder, value):
            return None
        return value

    def list_in(self, record: Any, name: str) -> list[Any] | None:
        """Return the list in a JSON object's field `name`, such as a block's transactions. Return None if the list is
        missing, or is empty and may have been pruned."""
        if not isinstance(record, dict) or not isinstance(items := record.get(name), list):
            return None
        if items or name in self.differences.never_pruned:
            return items
        return items if normal(record.get(self.differences.empty_if_zero.get(name))) == normal(0) else None

    def compare(self, claimed: Any, expected: Any, path: str = "result") -> Finding:
        """Compare the audited node's value (`claimed`) with another node's recursively, and return the most serious
        difference, if any. The caller must have removed the unaudited fields from both, with `comparable`."""
        if claimed is None or claimed == expected:
            return _EQUAL
        if expected is None:
            return Finding(CheckStatus.PARTLY_CONFIRMED)
        if isinstance(claimed, dict) and isinstance(expected, dict):
            return _worst(
                self.compare(claimed[name], expected.get(name), f"{path}.{name}") for name in claimed
            )
        if isinstance(claimed, list) and isinstance(expected, list):
            return _worst(self._compare_lists(claimed, expected, path))
        if normal(claimed) == normal(expected):
            return _EQUAL
        first, second = excerpts(claimed, expected, MAX_VALUE_CHARS)
        # A different JSON type proves no lie, because versions of node software may represent one value differently.
        has_other_shape = isinstance(claimed, dict | list) or isinstance(expected, dict | list)
        status = CheckStatus.UNVERIFIABLE if has_other_shape else CheckStatus.CONTRADICTED
        return Finding(status, f"{path} is {first} instead of {second}")

    def _compare_lists(self, claimed: list[Any], expected: list[Any], path: str) -> Iterator[Finding]:
        name = path.rpartition(".")[2]
        if key := self.differences.keyed.get(name):
            by_key = {key_of(each, key): each for each in expected}
            counterparts = [by_key.get(key_of(each, key)) for each in claimed]
        elif len(claimed) != len(expected):
            yield Finding(
                CheckStatus.CONTRADICTED, f"{path} has {len(claimed)} items instead of {len(expected)}"
            )
            return
        elif name in self.differences.unordered:
            counterparts = self._in_order_of(claimed, expected)
        else:
            counterparts = expected
        for index, (mine, theirs) in enumerate(zip(claimed, counterparts, strict=False)):
            yield self.compare(mine, theirs, f"{path}.{index}")

    def _in_order_of(self, claimed: list[Any], expected: list[Any]) -> list[Any]:
        """Sort another node's list (`expected`) into the order of the audited node's (`claimed`), so that unordered
        lists can be compared item by item.

        If an item of `claimed` has no match, the returned list ends at that position, with a leftover item of
        `expected`. The caller's comparison then reports these two items as different."""
        left = list(expected)
        ordered: list[Any] = []
        for item in claimed:
            fitting = (each for each in left if self.compare(item, each).status < CheckStatus.UNVERIFIABLE)
            counterpart = item if item in left else next(fitting, None)
            if counterpart is None:
                return [*ordered, next((each for each in left if each not in claimed), left[0])]
            left.remove(counterpart)
            ordered.append(counterpart)
        return ordered


def _worst(findings: Iterable[Finding]) -> Finding:
    worst = _EQUAL
    for finding in findings:
        if finding.status is CheckStatus.CONTRADICTED:
            return finding
        if finding.status > worst.status:
            worst = finding
    return worst


def key_of(item: Any, path: str) -> str:
    return compact(normal(dig(item, path)))


def excerpts(first: Any, second: Any, limit: int = MAX_EXCERPT_CHARS) -> tuple[str, str]:
    """Return an excerpt of each value's JSON text, taken around the first difference."""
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
