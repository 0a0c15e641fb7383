"""Summarises changes to private files without revealing secrets: only line counts and setting names."""

from __future__ import annotations

import re
from collections import Counter

from .facts import Item, text_of

NAME = re.compile(r"\s*(?:export\s+)?\"?([A-Za-z_][\w.-]*)\"?\s*(?:=\s*[\"'\[{\w]|:\s)")
"""The beginning of `name = value` or `"name": value`; keys and certificates have no such lines."""


def notes(items: list[Item]) -> dict[str, str]:
    """Summarise, by path, how each private file in `items` would change. New and binary files get no summary."""
    found = {}
    for item in items:
        before = text_of(item["path"])
        after = item.get("content") or item.get("text")
        private = int(item["mode"], 8) & 0o077 == 0
        if private and before and after and before != after:
            found[item["path"]] = difference(before, after)
    return found


def difference(before: str, after: str) -> str:
    old = Counter(before.splitlines())
    new = Counter(after.splitlines())
    added = new - old
    removed = old - new
    names = sorted({match[1] for line in added + removed if (match := NAME.match(line))})
    counts = f"{_lines(sum(added.values()))} added, {_lines(sum(removed.values()))} removed"
    if names:
        return f"{counts}: {', '.join(names)}"
    return counts


def _lines(count: int) -> str:
    if count == 1:
        return "1 line"
    return f"{count} lines"
