"""Memoisation by key, so that only changed inputs are recomputed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")


class Memo(Generic[Key, Value]):
    """The previous results by key. A result stays the same object while its arguments are unchanged."""

    def __init__(self) -> None:
        self._results: dict[Key, tuple[tuple[Any, ...], Value]] = {}

    def renew(self, inputs: Mapping[Key, tuple[Any, ...]], compute: Callable[..., Value]) -> dict[Key, Value]:
        """Return `compute(*arguments)` for each key of `inputs`, reusing unchanged results. Drops all other keys."""
        previous = self._results
        self._results = {}
        for key, arguments in inputs.items():
            if key in previous and previous[key][0] == arguments:
                result = previous[key][1]
            else:
                result = compute(*arguments)
            self._results[key] = (arguments, result)
        return {key: result for key, (_, result) in self._results.items()}
