"""Strict JSON parsing."""

from __future__ import annotations

import json
from collections import Counter


def strict_json(text: str | bytes) -> object:
    """Parse JSON, rejecting what parsers disagree on: duplicate keys, NaN, excessive nesting. Raises ValueError."""

    def unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
        fields = dict(pairs)
        if len(fields) < len(pairs):
            counts = Counter(name for name, _ in pairs)
            duplicate = next(name for name in counts if counts[name] > 1)
            raise ValueError(f"the key {duplicate!r} appears twice")
        return fields

    def refused(word: str) -> object:
        raise ValueError(f"{word} is not JSON")

    try:
        return json.loads(text, object_pairs_hook=unique, parse_constant=refused)
    except RecursionError as error:
        raise ValueError("nested too deeply") from error
